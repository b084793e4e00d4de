//! The example `lobby.py` on the native wheel, behind NATs, through all that happens to a game.

use std::{thread::sleep, time::Duration};

use crate::{
    hosted::{Hosted, INSTANCES},
    support::{
        net::{Access, SERVICE_NAME},
        python::{PAGES, wheel_python},
    },
    terminal::Terminal,
};

const FIRST_SITE: u8 = 10;

/// The networks of the players, in the order in which they join. The third needs the relay.
const KINDS: [Access; 5] =
    [Access::Home, Access::Carrier, Access::Symmetric, Access::Masquerade, Access::Cone];

/// Starts a player, and returns it with its id once it is a member.
fn join(hosted: &Hosted, number: u8) -> (Terminal, String) {
    let mut command = hosted.net.host(FIRST_SITE + number).command(wheel_python());
    command.args(["-IB", &format!("{PAGES}/examples/lobby.py")]);
    command.args([format!("emnet://{SERVICE_NAME}/game"), format!("player-{number}")]);
    let terminal = Terminal::start(command);
    terminal.expect(": the host is");
    let id = terminal.output().split(':').next().unwrap().to_owned();
    (terminal, id)
}

fn play(count: u8) {
    wheel_python();
    let mut hosted = Hosted::shared(40);
    (FIRST_SITE..).zip(KINDS).for_each(|(site, kind)| hosted.add_client(site, kind));
    let mut players: Vec<_> = (0..count).map(|number| join(&hosted, number)).collect();
    sleep(Duration::from_secs(2));

    players.remove(0).0.signal("KILL");
    let heir = format!("the host is {}", players[0].1);
    players.iter().for_each(|(player, _)| _ = player.expect(&heir));

    // One joins late, and the new host sleeps.
    players.push(join(&hosted, count));
    sleep(Duration::from_secs(2));
    players[0].0.signal("STOP");
    sleep(Duration::from_secs(20));
    players[0].0.signal("CONT");
    let heir = format!("the host is {}", players[1].1);
    players.iter().for_each(|(player, _)| _ = player.expect(&heir));
    sleep(Duration::from_secs(2));

    INSTANCES.into_iter().for_each(|id| hosted.kill(id));
    INSTANCES.into_iter().for_each(|id| hosted.start(id));
    hosted.wait_ready();

    players.iter_mut().for_each(|(player, _)| _ = player.exit_status());
    let scores = players.into_iter().map(|(player, _)| {
        let output = player.succeed().output();
        assert!(!output.contains("missed") && !output.contains("Traceback"), "{output}");
        output.lines().find(|line| line.starts_with("scores:")).expect(&output).to_owned()
    });
    let scores: Vec<_> = scores.collect();
    assert!(scores.iter().all(|it| *it == scores[0]), "{scores:?}");
    assert!((1..=count).all(|it| scores[0].contains(&format!("player-{it}"))), "{scores:?}");
}

#[test]
#[ignore = "needs root, nft, dnsmasq, maturin"]
fn two_players_end_with_equal_scores() {
    play(2);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, maturin"]
fn four_players_end_with_equal_scores() {
    play(4);
}
