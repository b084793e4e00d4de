//! A page, a Python program and the C# game meet by quick match on `EMNetChain dev`.

use std::process::Command;

use serde_json::json;
use tempfile::TempDir;

use super::browser::{Browser, SITE, build_package};
use crate::{
    c_library::{CProject, DOCS},
    program,
    support::{
        net::{Access, Net},
        python::wheel_python,
    },
    terminal::{Terminal, open_shell},
};

/// Joins with a secret file, tries to save once, and prints all messages.
const PYTHON: &str = r#"
import sys, emnetchain as em
token = sys.argv[2]
with em.BlockingNode(["emnet://127.0.0.1:9", "emnet://127.0.0.1"], room="arena", seats=3,
        quick_match=True, name="py", secret_file=sys.argv[1], access_token=token,
        strict=bool(token), watch_room=True) as node:
    print("joined as", node.joined(), "in", node.room, "with host", node.host().id)
    try:
        node.set_state(b"saved by " + node.id.encode(), epoch=0, version=node.state().version)
        print("saved")
    except em.RoomError as error:
        print("refused:", error.reason)
    for event in node:
        if isinstance(event, em.Received):
            print(event.data)
"#;

fn meet(has_tokens: bool) {
    build_package();
    let (python, project) = (wheel_python(), CProject::with_debug_build());
    if has_tokens {
        // The example has no arguments for these options.
        let token = r#"Environment.GetEnvironmentVariable("TOKEN")"#;
        let options =
            format!("Set(EmnetOption.Strict, true).Set(EmnetOption.AccessToken, {token})");
        project.run(&format!(
            "sed -i 's/Set(EmnetOption.GraceMs, 10000)/&.{options}/' {DOCS}/Game.cs"
        ));
    }
    let game = project.build_csharp(DOCS, "Game");
    let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
    let host = net.add(1, Access::Home);
    let dev = open_shell(host, dir.path(), "EMNetChain dev");
    dev.expect("EMNetChain token chat ada --access-keys-file ./emnetchain-dev/access.keys");
    let token = |words: &str| {
        let mut command = Command::new(program());
        command.current_dir(&dir).args(["token", "arena~3~"]).args(words.split(' '));
        let output = command.args(["--access-keys-file", "emnetchain-dev/access.keys"]).output();
        let token = String::from_utf8(output.unwrap().stdout).unwrap().trim().to_owned();
        assert!(!token.is_empty());
        if has_tokens { token } else { String::new() }
    };
    let start_python = |words| {
        let mut command = host.command(python);
        command.args(["-Iuc", PYTHON]).arg(dir.path().join("secret")).arg(token(words));
        let program = Terminal::start(command);
        program.expect("with host");
        program
    };

    let first = start_python("server --write");
    let browser = Browser::start(host);
    let mut tab = browser.open(&format!("{SITE}/test/"));
    let mut options =
        json!({"room": "arena", "seats": 3, "quickMatch": true, "strict": has_tokens});
    if has_tokens {
        options["accessToken"] = json!(token("ada"));
    }
    let urls = json!(["ws://127.0.0.1:9/", "ws://127.0.0.1:8081/"]);
    let id = tab.join_with(urls.clone(), options.clone());
    let room = tab.run("node.room").as_str().unwrap().to_owned();
    first.expect(&format!(" in {room} "));
    let game = format!("env TOKEN={} {game}", token("bob"));
    let (csharp, _) = project.play(host, &game, "127.0.0.1:9/arena~3~,127.0.0.1/arena~3~", "bob");
    csharp.expect(&format!(", in {room}\n"));
    first.expect(&tab.say());
    first.expect("b'L\\x");

    // Another player opens a second room, which must not attract the returning players.
    let mut stranger = browser.open(&format!("{SITE}/test/"));
    stranger.join_with(urls.clone(), options.clone());
    assert_ne!(stranger.run("node.room"), room);
    tab.ask("reload", ());
    assert_eq!((tab.join_with(urls, options), tab.run("node.room")), (id, json!(room)));

    // The page becomes the host, because the program restarts and the game ends.
    first.signal("KILL");
    csharp.type_line("");
    csharp.succeed();
    tab.expect("node.host.id === node.id");
    let host_id = tab.run("node.id").as_str().unwrap().to_owned();
    let without = start_python("server");
    without.expect(&format!(" in {room} with host {host_id}\n"));
    without.expect("refused: not_host");
    if has_tokens {
        let version = tab.run("node.state.version");
        without.signal("KILL");
        start_python("server --write").expect(&format!("with host {host_id}\nsaved"));
        tab.expect(&format!("node.state.version > {version}"));
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, g++, cmake, pkg-config, mono, chromium, npm, clang, maturin"]
fn three_languages_meet_and_return_to_their_game() {
    meet(false);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, g++, cmake, pkg-config, mono, chromium, npm, clang, maturin"]
fn three_languages_meet_with_tokens_in_strict_mode_and_a_program_saves_as_a_guest() {
    meet(true);
}
