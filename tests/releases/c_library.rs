//! The release's C and C# programs run on today's C library, and still compile with its header.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use tempfile::TempDir;

use crate::{
    Version::{Current, Released},
    support::{
        privileged::require,
        process::Terminal,
        python::{PAGES, run_build, run_build_command},
    },
};

/// The directory with today's `include` and `lib`.
static INSTALLED: LazyLock<PathBuf> =
    LazyLock::new(|| run_build(&Path::new(PAGES).join("c/build")).into());

/// Returns a command that compiles a C file with the `emnetchain.h` in `include`.
fn compile(source: &Path, include: &Path) -> Command {
    let mut compiler = Command::new("cc");
    compiler.args(["-Wall", "-Wextra", "-Werror", "-I"]).arg(include).arg(source);
    compiler
}

/// The release's `layout.c` asserts every number and offset of the release's header.
#[test]
#[ignore = "needs cc, the git history"]
fn the_header_keeps_the_released_numbers_and_fields() {
    require(&["cc"]);
    let layout = Released.file("tests/network/c_library/layout.c");
    let mut compiler = compile(&layout, &Current.file("proto-docs/clients/c"));
    run_build_command(compiler.args(["-std=c11", "-fsyntax-only"]));
}

/// Copies a game of the release into `dir`. If `is_strict`, it inserts `setter` before `join`.
fn copy_game(dir: &Path, file: &str, is_strict: bool, [setter, join]: [&str; 2]) -> PathBuf {
    let source = fs::read_to_string(Released.example(file)).unwrap();
    let (before, after) = source.split_once(join).unwrap();
    let setter = if is_strict { setter } else { "" };
    fs::write(dir.join(file), [before, setter, join, after].concat()).unwrap();
    dir.join(file)
}

/// Builds the C game with the release's header and with today's, and the C# game.
fn build_games(dir: &Path, library: &Path, is_strict: bool) -> [PathBuf; 3] {
    let setter = "check(emnet_options_set_number(options, EMNET_OPTION_STRICT, 1));";
    let c_source = copy_game(dir, "game.c", is_strict, [setter, "check(emnet_join("]);
    let setter = "options.Set(EmnetOption.Strict, true);";
    let csharp_source = copy_game(dir, "Game.cs", is_strict, [setter, "using (var node ="]);
    let [old_header, new_header, csharp] = ["old", "new", "Game.exe"].map(|it| dir.join(it));
    for (game, header) in [(&old_header, Released), (&new_header, Current)] {
        let mut compiler = compile(&c_source, &header.file("proto-docs/clients/c"));
        // Link by the soname, which is how a program built with the release loads the library.
        compiler.args(["-std=c99", "-l:libemnetchain.so.0", "-L"]).arg(library);
        run_build_command(compiler.arg("-o").arg(game));
    }
    // Compile with both wrappers. The release's wrapper comes last, so that build is run.
    for wrapper in [Current, Released].map(|it| it.file("proto-docs/clients/c/EMNetChain.cs")) {
        let out = format!("-out:{}", csharp.display());
        run_build_command(Command::new("mcs").arg(out).arg(&csharp_source).arg(wrapper));
    }
    [old_header, new_header, csharp]
}

#[test]
#[ignore = "needs cc, mono, the git history"]
fn the_released_games_play_on_the_current_library_through_either_service_and_with_strict() {
    require(&["cc", "mcs", "mono"]);
    let library = INSTALLED.join("lib");
    for (server, is_strict) in [(Current, false), (Current, true), (Released, false)] {
        let dir = TempDir::new().unwrap();
        let [old_header, new_header, csharp] = build_games(dir.path(), &library, is_strict);
        let (service, _dir) = server.serve_alone();
        let url = format!("emnet://{}/arena", service.chain());
        let mut mono = Command::new("mono");
        mono.arg(&csharp);
        let games =
            [("ada", Command::new(&old_header)), ("bob", Command::new(&new_header)), ("cy", mono)];
        let mut players = games.map(|(name, mut game)| {
            let player =
                Terminal::named(name, game.env("LD_LIBRARY_PATH", &library).args([&url, name]));
            player.expect("the host is");
            let output = player.output();
            let id = output.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" is "));
            (player, id.expect(&output).to_owned())
        });
        for (player, own_id) in &players {
            player.expect("is halfway, ping ");
            for (_, id) in players.iter().filter(|(_, id)| id != own_id) {
                player.expect(&format!("{id} has run lap"));
            }
        }
        let [(ada, ada_id), (_, bob_id), (cy, _)] = &mut players;
        ada.signal("INT");
        ada.expect_exit(0);
        cy.expect(&format!("{ada_id} has left (left)"));
        cy.expect(&format!("the host is {bob_id}"));
    }
}
