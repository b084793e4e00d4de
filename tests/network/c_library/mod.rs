//! The C library, used by programs that are built outside the checkout with the manual's commands.
//! These tests take a debug build; `dist::c_library` takes the released files.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use tempfile::TempDir;

use crate::{
    manual::{ROOT, blocks, page},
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

/// A user's directory, with the package in `emnetchain/`.
pub(crate) struct CProject(TempDir);

impl CProject {
    /// It must come before the test network, which reaches no registry.
    fn with_debug_build() -> Self {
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

    fn run(&self, script: &str) {
        let path = format!("{}/no-rust:/usr/bin:/bin", self.0.path().display());
        let mut shell = Command::new("sh");
        shell.env_clear().env("PATH", path).current_dir(&self.0);
        run_build_command(shell.args(["-ec", script]));
    }

    /// Builds a C file of this directory.
    pub(crate) fn build_test(&self, name: &str, flags: &str) {
        self.run(&format!(
            "cc -std=c99 -g -pthread {WARNINGS} {flags} '{ROOT}/tests/network/c_library/{name}.c' \
             -Iemnetchain/include -Lemnetchain/lib -Wl,-rpath,$PWD/emnetchain/lib -lemnetchain \
             -o {name}"
        ));
    }

    /// Builds the example as the manual says: `game` as C99 with pkg-config and the shared library,
    /// and `build/game` as C++17 with CMake and the static library.
    pub(crate) fn build_games(&self) {
        let manual = page("proto-docs/clients/c/README.md");
        let [_, with_pkg_config, with_cmake] = blocks(&manual, "shell");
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

    /// Starts a game, and returns it with its id.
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
        let desk = Desk::new(&keys);
        let lines = include_str!("interface.c").lines();
        let cases = Vec::from_iter(lines.filter_map(|it| it.strip_prefix("    CASE(")));
        assert!(!cases.is_empty());
        for case in cases.iter().map(|case| case.trim_end_matches(");")) {
            let command = format!("env ACCESS_TOKEN=$(cat token) ./interface {case}");
            assert_eq!(self.start(desk.net.host(1), &command).succeed().output(), "");
        }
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

    /// The programs exit at different moments of their first 0.3 seconds.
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
fn numbers_and_fields_stay_where_compiled_programs_expect_them() {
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
fn the_games_in_c_cpp_and_csharp_play_together() {
    require(&["mcs", "mono"]);
    let project = CProject::with_debug_build();
    project.build_games();
    project.run("mcs -warnaserror -out:Game.exe emnetchain/share/doc/emnetchain/Game.cs");
    let desk = Desk::new("");
    let mono = "env LANG=C.UTF-8 LD_LIBRARY_PATH=emnetchain/lib mono Game.exe";
    let players = [("./game", "ada"), ("build/game", "bob"), (mono, "zoë")]
        .map(|(game, name)| project.play(desk.net.host(1), game, "emnet://127.0.0.1/arena", name));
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
}

#[test]
fn the_header_states_ownership_and_thread_safety_for_each_function() {
    let header = page("proto-docs/clients/c/emnetchain.h");
    let items = header.split("\n\n");
    let functions = Vec::from_iter(items.filter(|item| item.ends_with(");")));
    assert!(functions.len() > 30);
    for function in functions {
        assert!(function.contains("Ownership:") && function.contains("Threads:"), "{function}");
    }
}
