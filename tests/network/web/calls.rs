//! Calls in JavaScript, and between the languages.

use super::{
    Desk,
    browser::{Browser, SITE, build_package},
    nodejs::run_test_file,
};
use crate::{
    c_library::CProject,
    manual::{blocks, page},
    support::python::wheel_python,
    terminal::Terminal,
};

#[test]
#[ignore = "needs openssl, npm, clang"]
fn calls_work_in_nodejs() {
    run_test_file("test/calls.test.ts");
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, maturin, g++, cmake, pkg-config"]
fn a_page_a_python_program_and_the_c_game_call_each_other() {
    build_package();
    let (python, project) = (wheel_python(), CProject::with_debug_build());
    project.build_games();
    let manual = page("proto-docs/build/calls.md");
    let ([program], [script]) = (blocks(&manual, "python"), blocks(&manual, "js"));
    assert!(program.lines().count() <= 15);

    let desk = Desk::new("");
    let (host, url) = (desk.net.host(1), "emnet://127.0.0.1/ask");
    let (game, game_id) = project.play(host, "./game", url, "ada");
    let program = Terminal::spawn(host.command(python).args(["-IBuc", &program, url]));
    program.expect(&format!("{game_id} replies b'ada'"));
    game.expect("answers with 4 bytes");

    let browser = Browser::start(host);
    let tab = browser.open(&format!("{SITE}/test/"));
    // The test page has `join` as a global.
    let script = script.strip_prefix(r#"import { join } from "emnetchain";"#).unwrap();
    tab.run(&format!("void (async () => {{ {script} }})()"));
    tab.expect_log(&format!("{game_id} replies ada"));
    tab.expect_log("replies HELLO");
    program.expect("replies b'HELLO'");
    game.expect_times("answers with 4 bytes", 2);
}
