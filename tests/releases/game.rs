//! Nodes of a release play in a room of today's nodes. From 0.5.0 on they take part in a small
//! room's mesh. An earlier node does not know the mesh, and only 0.6.0 and later know a large
//! room's trees.

use std::{collections::BTreeSet, process::Command};

use crate::{
    Version::{self, Current, Released},
    support::{Service, build_example, process::Terminal},
};

/// Starts the players in order, and waits until their chain is connected. The players at the
/// positions in `released` run the version `old`.
fn players(
    service: &Service,
    count: usize,
    (old, released): (Version, &[usize]),
    has_links: bool,
) -> Vec<Terminal> {
    let old = old.prepared("target/debug/examples/player").unwrap();
    let new = build_example("player");
    let url = format!("emnet://{}/game{count}-{}", service.chain(), released[0]);
    let players = Vec::from_iter((0..count).map(|place| {
        let mut command = Command::new(if released.contains(&place) { &old } else { &new });
        command.arg(&url).arg(place.to_string()).arg(has_links.to_string());
        let player = Terminal::named(&format!("player {place}"), &mut command);
        player.expect("joined");
        player
    }));
    players[0].type_line("ready");
    players[1..].iter().for_each(|player| _ = player.expect("ready"));
    players
}

/// Returns the frames of a sender that a player has got, in the order of their arrival.
fn frames(player: &Terminal, kind: &str, sender: usize) -> Vec<u32> {
    let prefix = format!("verified {kind} {sender} ");
    let frame = |line: &str| line.strip_prefix(&prefix)?.strip_suffix(';')?.parse().ok();
    player.output().lines().filter_map(frame).collect()
}

#[test]
#[ignore = "needs the released binary: tests/releases/run"]
fn a_released_node_plays_in_any_position() {
    play_in_any_position(Released);
}

pub(crate) fn play_in_any_position(old: Version) {
    let (service, _dir) = Current.serve_alone();
    for released in 0..4 {
        play(&players(&service, 4, (old, &[released]), true), &[0, 1, 2, 3]);
    }
    play(&players(&service, 17, (old, &[0, 7, 8, 16]), true), &[0, 3, 8]);
    play(&players(&service, 17, (old, &[9]), true), &[0, 16]);
}

fn play(players: &[Terminal], senders: &[usize]) {
    senders.iter().for_each(|sender| players[*sender].type_line("20"));
    for &sender in senders {
        players[sender].expect_times("flushed", if sender == 0 { 2 } else { 1 });
        // Only nodes of 0.6.0 and later get a broadcast this long over the mesh or the tree.
        players[sender].type_line(&format!("{:5000}", format!("long {sender}")));
    }
    for (place, player) in players.iter().enumerate() {
        for &sender in senders.iter().filter(|sender| **sender != place) {
            player.expect(&format!("verified long {sender};"));
            assert_eq!(frames(player, "reliable", sender), Vec::from_iter(0..20));
            // A busy machine may drop a few frames. The mesh or tree has formed by frame 10.
            let unreliable = frames(player, "unreliable", sender);
            let distinct = BTreeSet::from_iter(&unreliable);
            assert_eq!(distinct.len(), unreliable.len(), "{unreliable:?}");
            assert!(unreliable.iter().filter(|frame| **frame >= 10).count() >= 5, "{unreliable:?}");
        }
        assert!(!player.output().contains("unverified") && !player.output().contains("gap"));
    }
}

/// Without a member link, the sender first probes whether the chain reaches the recipient.
#[test]
#[ignore = "needs the released binary: tests/releases/run"]
fn a_backlog_travels_along_the_chain_to_and_through_a_released_node() {
    send_a_backlog_over_the_chain(Released);
}

pub(crate) fn send_a_backlog_over_the_chain(old: Version) {
    let (service, _dir) = Current.serve_alone();
    for released in [1, 2] {
        let players = players(&service, 3, (old, &[released]), false);
        players[0].type_line("file");
        players[0].type_line("end");
        players[0].expect_times("flushed", 3);
        players[2].expect("end;\n");
        assert_eq!(players[2].output(), "joined\nverified ready;\nverified file;\nverified end;\n");
    }
}
