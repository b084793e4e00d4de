//! The release's Python examples run unchanged on today's wheel.

use std::process::Command;

use crate::{
    Version::{Current, Released},
    support::{process::Terminal, python::wheel_python, release},
};

fn example(file: &str, arguments: &[&str]) -> Terminal {
    let mut command = Command::new(wheel_python());
    Terminal::named(file, command.arg("-IBu").arg(Released.example(file)).args(arguments))
}

/// Runs a program whose nodes have the two options that have lost their effect.
const WITH_STRICT: &str = "
import emnetchain, functools, runpy, sys
emnetchain.Node = functools.partial(emnetchain.Node, strict=True, require_encryption=True)
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name='__main__')";

#[test]
#[ignore = "needs python3, maturin, the git history"]
fn the_released_greeter_talks_with_a_released_node_with_strict_set_or_not() {
    let (service, _dir) = Current.serve_alone();
    for (room, flags) in [("default", &["-IB"][..]), ("strict", &["-IBc", WITH_STRICT])] {
        let url = format!("emnet://{}/{room}", service.chain());
        let ada = Terminal::named("ada", &mut Released.chat(&url, "ada"));
        ada.expect("knows this node");
        let mut python = Command::new(wheel_python());
        python.args(flags).arg(Released.example("greet.py")).arg(&url);
        let greeter = Terminal::named("greet.py", &mut python);
        ada.expect("hello, you");
        ada.type_line("welcome");
        greeter.expect("ada: welcome");
    }
}

#[test]
#[ignore = "needs python3, maturin, the git history"]
fn the_released_ledger_commits_the_entries_of_each_node() {
    let (service, _dir) = Current.serve_alone();
    let url = format!("emnet://{}", service.chain());
    let nodes = [(); 2].map(|()| example("ledger.py", &[&url]));
    for (node, entry) in nodes.iter().zip(["first entry", "second entry"]) {
        node.type_line(entry);
        nodes.iter().for_each(|node| _ = node.expect(entry));
    }
}

/// Asks the device for its file as the example's page does, and prints the answers.
const DOWNLOAD: &str = r#"
import asyncio, sys
import emnetchain as em

async def main():
    async with em.Node(sys.argv[1], watch_members=True) as node:
        async for event in node:
            if isinstance(event, em.Joined) and event.member.name == "device":
                await node.send_to(event.member.id, b"get")
            elif isinstance(event, em.Received):
                print(event.data.decode(), flush=True)

asyncio.run(main())
"#;

#[test]
#[ignore = "needs python3, maturin, the git history"]
fn the_released_device_sends_its_file() {
    let (service, dir) = Current.serve_alone();
    let (url, file) = (format!("emnet://{}", service.chain()), dir.path().join("file"));
    std::fs::write(&file, "the readings").unwrap();
    let device = example("device.py", &[&url, file.to_str().unwrap()]);
    let page = Terminal::named("page", Command::new(wheel_python()).args(["-IBc", DOWNLOAD, &url]));
    page.expect("data the readings");
    device.expect("has 12 of 12 bytes");
}

#[test]
#[ignore = "needs python3, maturin, the git history"]
fn the_released_lobby_keeps_the_scores_of_its_players() {
    let (service, _dir) = Current.serve_alone();
    let url = format!("emnet://{}/game", service.chain());
    let mut players = ["ada", "bob"].map(|name| {
        let player = example("lobby.py", &[&url, name]);
        player.expect("the host is");
        player
    });
    players[0].expect(r#""bob": "#);
    players[1].type_line("");
    for player in &mut players {
        player.expect(r#"scores: {"ada": "#);
        player.expect_exit(0);
    }
}

#[test]
#[ignore = "needs python3, maturin, the git history"]
fn programs_on_the_released_and_on_the_current_wheel_greet_each_other() {
    let released = release::build("wheel");
    for server in [Released, Current] {
        let (service, _dir) = server.serve_alone();
        let url = format!("emnet://{}", service.chain());
        let mut old = Command::new(&released);
        let old =
            Terminal::named("old", old.arg("-IBu").arg(Released.example("greet.py")).arg(&url));
        let new = example("greet.py", &[&url]);
        old.expect("hello, you");
        new.expect("hello, you");
    }
}
