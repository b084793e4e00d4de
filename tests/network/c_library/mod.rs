//! The C library, used by programs that are built outside the checkout with the manual's commands.
//! These tests take a debug build; `dist::c_library` takes the released files.

mod header;
mod long;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
    thread,
    time::Duration,
};

use tempfile::TempDir;

use crate::{
    manual::{blocks, page},
    support::{
        net::Host,
        privileged::require,
        proofs::write_token,
        python::{PAGES, run_build, run_build_command},
    },
    terminal::Terminal,
    web::Desk,
};

const WARNINGS: &str = "-Wall -Wextra -Wpedantic -Werror";
const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/network/c_library");
pub(crate) const DOCS: &str = "emnetchain/share/doc/emnetchain";
const MONO: &str = "env LANG=C.UTF-8 LD_LIBRARY_PATH=emnetchain/lib mono";

/// A second Rust library. It unwinds, so it needs runtime symbols that our library has too.
const OTHER_RUST_LIBRARY: &str = r#"#[no_mangle] pub extern "C" fn other() -> i32 {
    std::panic::catch_unwind(|| std::panic::resume_unwind(Box::new(()))).unwrap_or(7)
}"#;

/// Returns the names of a C test's cases.
fn cases(source: &str) -> Vec<&str> {
    let lines = source.lines();
    let cases = Vec::from_iter(lines.filter_map(|it| it.strip_circumfix("    CASE(", ");")));
    assert!(!cases.is_empty());
    cases
}

/// A user's directory, with the package in `emnetchain/`.
pub(crate) struct CProject(TempDir);

impl CProject {
    /// Call this before creating the test network, where the build cannot reach a registry.
    pub(crate) fn with_debug_build() -> Self {
        static BUILT: LazyLock<PathBuf> =
            LazyLock::new(|| run_build(&Path::new(PAGES).join("c/build")).into());
        Self::new(&format!("cp -RP '{}' emnetchain", BUILT.display()))
    }

    pub(crate) fn new(install: &str) -> Self {
        require(&["cc", "c++", "cmake", "pkg-config"]);
        let project = Self(TempDir::new().unwrap());
        project.run(install);
        project
            .run("mkdir no-rust; for tool in cargo rustc; do ln -s /bin/false no-rust/$tool; done");
        project
    }

    pub(crate) fn run(&self, script: &str) {
        let path = format!("{}/no-rust:/usr/bin:/bin", self.0.path().display());
        let mut shell = Command::new("sh");
        shell.env_clear().env("PATH", path).current_dir(&self.0);
        run_build_command(shell.args(["-ec", script]));
    }

    /// Compiles `tests/network/c_library/{name}.c` against the shared library.
    pub(crate) fn build_test(&self, name: &str, flags: &str) {
        self.run(&format!(
            "cc -std=c99 -g -pthread {WARNINGS} {flags} '{TESTS}/{name}.c' \
             -Iemnetchain/include -Lemnetchain/lib -Wl,-rpath,$PWD/emnetchain/lib -lemnetchain \
             -o {name}"
        ));
    }

    /// Builds `guest` as a fully static program.
    pub(crate) fn build_static_guest(&self) {
        let flags = "pkg-config --static --cflags --libs emnetchain/lib/pkgconfig/emnetchain.pc";
        self.run(&format!("cc -static '{TESTS}/guest.c' $({flags}) -o guest"));
    }

    /// Builds a C# program for Mono, and returns its command.
    pub(crate) fn build_csharp(&self, directory: &str, name: &str) -> String {
        require(&["mcs", "mono"]);
        let sources = format!("'{directory}/{name}.cs' {DOCS}/EMNetChain.cs");
        self.run(&format!("mcs -warnaserror -codepage:utf8 -out:{name}.exe {sources}"));
        format!("{MONO} {name}.exe")
    }

    /// Builds the example as the manual says: `game` as C99 with pkg-config and the shared library,
    /// and `build/game` as C++17 with CMake and the static library.
    pub(crate) fn build_games(&self) {
        let manual = page("proto-docs/clients/c/README.md");
        let [_, with_pkg_config, with_cmake, _] = blocks(&manual, "shell");
        let [mut lists] = blocks(&manual, "cmake");
        lists +=
            "add_executable(shared game.cpp)\ntarget_link_libraries(shared emnetchain::shared)";
        fs::write(self.0.path().join("CMakeLists.txt"), lists).unwrap();
        self.run(&format!("cc() {{ command cc {WARNINGS} \"$@\"; }}\n{with_pkg_config}"));
        self.run(&format!("export CXXFLAGS='{WARNINGS}'\n{with_cmake}"));
        self.run("readelf -d game | grep -F '[libemnetchain.so.0]'");
        self.run("build/shared 2>&1 | grep usage; ! readelf -d build/game | grep libemnetchain");
    }

    pub(crate) fn start(&self, host: &Host, command: &str) -> Terminal {
        let mut shell = host.command("env");
        shell.arg("-C").arg(self.0.path()).args(["sh", "-ec", &format!("exec {command}")]);
        Terminal::start(shell)
    }

    /// Starts the example game, and returns its process and its member id.
    pub(crate) fn play(
        &self,
        host: &Host,
        game: &str,
        url: &str,
        name: &str,
    ) -> (Terminal, String) {
        let player = self.start(host, &format!("{game} {url} {name}"));
        player.expect("the host is");
        let output = player.output();
        let id = output.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" is "));
        (player, id.expect(&output).to_owned())
    }

    /// Runs every case of `interface.c`. AddressSanitizer sees the library's allocations too, so it
    /// finds a leak, or a pointer that does not last as long as the header says.
    pub(crate) fn check_interface(&self) {
        self.build_test("interface", "-fsanitize=address");
        let keys = self.0.path().join("keys");
        write_token(&keys, &"k".repeat(32));
        let keys = format!("--access-keys-file {}", keys.display());
        let claims = "tokens_admit lovelace --moderate yes --exclusive";
        self.run(&format!("'{}' token {claims} {keys} >token", crate::program()));
        self.run(&format!("'{}' token tokens_admit bob --size 1 {keys} >solo", crate::program()));
        let desk = Desk::new(&format!("{keys} --access-tokens optional"));
        for case in cases(include_str!("interface.c")) {
            let tokens = "ACCESS_TOKEN=$(cat token) SOLO_TOKEN=$(cat solo)";
            let command = format!("env {tokens} ./interface {case}");
            assert_eq!(self.start(desk.net.host(1), &command).succeed().output(), "");
        }
    }

    /// Runs every case of `guest.c`, which the caller has built.
    pub(crate) fn check_guest(&self) {
        let desk = Desk::new("");
        for case in cases(include_str!("guest.c")) {
            let program = self.start(desk.net.host(1), &format!("./guest {case}"));
            assert_eq!(program.succeed().output(), "", "{case}");
        }
    }

    pub(crate) fn check_linking(&self) {
        fs::write(self.0.path().join("other.rs"), OTHER_RUST_LIBRARY).unwrap();
        // With LTO the library has its own copy of Rust's runtime, as from another compiler.
        let arguments = ["--crate-type=staticlib", "-Clto", "other.rs"];
        run_build_command(Command::new("rustc").args(arguments).current_dir(&self.0));
        self.run(&format!("'{TESTS}/linking'"));
        self.run(&format!("cc '{TESTS}/unloading.c' -Iemnetchain/include -ldl -o unloading"));
        self.build_static_guest();
        let desk = Desk::new("");
        for command in [
            "./unloading",
            "./guest a_child_gets_errors_from_an_inherited_node",
            "./guest a_lack_of_threads_is_a_system_error",
        ] {
            assert_eq!(self.start(desk.net.host(1), command).succeed().output(), "");
        }
    }

    /// Has the C and C++ games play with the C# game, which the command `csharp` starts.
    fn check_games(&self, host: &Host, csharp: &str) {
        self.build_games();
        let players = [("./game", "ada"), ("build/game", "bob"), (csharp, "zoë")]
            .map(|(game, name)| self.play(host, game, "emnet://127.0.0.1/arena", name));
        for (player, own_id) in &players {
            player.expect("zoë is n");
            player.expect("is halfway, ping ");
            for (_, id) in players.iter().filter(|(_, id)| id != own_id) {
                player.expect(&format!("{id} has run lap"));
            }
        }
        let [(ada, ada_id), (bob, bob_id), (zoe, zoe_id)] = players;
        ada.signal("INT");
        ada.succeed();
        zoe.expect(&format!("{ada_id} has left (left)"));
        zoe.expect(&format!("the host is {bob_id}"));
        zoe.succeed();
        bob.expect(&format!("{zoe_id} has left (left)"));

        // A game that waited for its undelivered lap would exit with 1, after 15 seconds.
        let offline = ["./game", csharp]
            .map(|game| self.start(host, &format!("{game} emnet://127.0.0.1:8099 ada")));
        offline.iter().for_each(|game| _ = game.expect("Connecting..."));
        // Wait for the first lap, which ends after a second. A game does not print its own laps.
        thread::sleep(Duration::from_millis(1500));
        // The C# game quits at the end of its input.
        offline[0].signal("INT");
        offline.into_iter().for_each(|game| _ = game.succeed());
    }

    pub(crate) fn check_empty_polls(&self) {
        require(&["strace"]);
        self.build_test("polling", "");
        let desk = Desk::new("");
        // Without -f, strace follows the polling thread alone.
        self.start(desk.net.host(1), "strace -o trace ./polling").succeed();
        let trace = fs::read_to_string(self.0.path().join("trace")).unwrap();
        let next = trace.lines().skip_while(|line| !line.contains("\"begin\"")).nth(1).unwrap();
        assert!(next.contains("\"end\""), "{next}");
    }

    /// Checks that a process can exit while its nodes run, at every `step_ms` of the first 300 ms.
    pub(crate) fn check_exits(&self, step_ms: usize) {
        self.build_test("exiting", "");
        let desk = Desk::new("");
        for milliseconds in (0..300).step_by(step_ms) {
            let program = self.start(desk.net.host(1), &format!("./exiting {milliseconds}"));
            assert_eq!(program.succeed().output(), "");
        }
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, g++, cmake, pkg-config"]
fn the_interface_does_what_its_header_says() {
    CProject::with_debug_build().check_interface();
}

#[test]
#[ignore = "needs g++, cmake, pkg-config"]
fn a_rust_panic_is_an_internal_error() {
    let project = CProject::with_debug_build();
    project.build_test("crash", "");
    project.run("./crash");
}

#[test]
#[ignore = "needs g++, cmake, pkg-config"]
fn constants_and_struct_layouts_keep_their_abi() {
    CProject::with_debug_build().build_test("layout", "-std=c11 -fsyntax-only");
}

#[test]
#[ignore = "needs root, nft, dnsmasq, g++, cmake, pkg-config, strace"]
fn an_empty_poll_makes_no_system_call() {
    CProject::with_debug_build().check_empty_polls();
}

#[test]
#[ignore = "needs root, nft, dnsmasq, g++, cmake, pkg-config"]
fn a_process_may_exit_while_nodes_run() {
    CProject::with_debug_build().check_exits(31);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, g++, cmake, pkg-config, mono"]
fn c_cpp_and_csharp_games_play_together_and_offline_games_can_quit() {
    let project = CProject::with_debug_build();
    let game = project.build_csharp(DOCS, "Game");
    project.check_games(Desk::new("").net.host(1), &game);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, g++, cmake, pkg-config"]
fn the_library_does_not_disturb_its_host_process() {
    let project = CProject::with_debug_build();
    project.build_test("guest", "");
    project.check_guest();
}

#[test]
#[ignore = "needs root, nft, dnsmasq, g++, cmake, pkg-config"]
fn the_libraries_export_only_the_header_and_link_into_any_program() {
    CProject::with_debug_build().check_linking();
}

#[test]
#[ignore = "needs g++, cmake, pkg-config"]
fn the_package_has_the_docs_that_its_manual_cites() {
    let pages = "build/messages.md build/tokens.md clients/README.md reference/c-library.md";
    CProject::with_debug_build().run(&format!("cd {DOCS}/proto-docs; ls {pages}"));
}

#[test]
#[ignore = "needs root, nft, dnsmasq, g++, cmake, pkg-config, mono"]
fn the_csharp_file_does_what_the_manual_says() {
    let project = CProject::with_debug_build();
    let (command, desk) = (project.build_csharp(TESTS, "Interface"), Desk::new(""));
    assert_eq!(project.start(desk.net.host(1), &command).succeed().output(), "");
}

#[test]
#[ignore = "needs root, nft, dnsmasq, g++, cmake, pkg-config, mono"]
fn ten_reloads_of_a_mono_domain_leave_no_member_thread_or_descriptor() {
    let project = CProject::with_debug_build();
    let (command, desk) = (project.build_csharp(TESTS, "Reloads"), Desk::new(""));
    let program = project.start(desk.net.host(1), &command);
    (1..=10).for_each(|count| _ = program.expect_times("reloaded", count));
    program.succeed();
}
