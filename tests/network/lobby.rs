//! Runs the example `lobby.py` on the wheel behind NATs, while players and instances fail.

use std::{
    collections::BTreeMap, fs, os::unix::fs::PermissionsExt as _, process::Command, thread::sleep,
    time::Duration,
};

use crate::{
    hosted::{Hosted, INSTANCES},
    support::{
        net::{Access, SERVICE_NAME},
        proofs::write_token,
        python::{PAGES, wheel_python},
    },
    terminal::Terminal,
};

const FIRST_SITE: u8 = 10;
const SEATS: u8 = 4;

/// The networks of the players, in the order in which they join. The third needs the relay.
const KINDS: [Access; 5] =
    [Access::Home, Access::Carrier, Access::Symmetric, Access::Masquerade, Access::Cone];

/// Starts a player, and returns it with its id once it is a member.
fn join(hosted: &Hosted, number: u8) -> (Terminal, String) {
    join_with(hosted, number, "")
}

fn join_with(hosted: &Hosted, number: u8, token: &str) -> (Terminal, String) {
    let terminal = start(hosted, number, "game", token);
    terminal.expect(": the host is");
    let id = terminal.output().split(':').next().unwrap().to_owned();
    (terminal, id)
}

fn start(hosted: &Hosted, number: u8, room: &str, token: &str) -> Terminal {
    let mut command = hosted.net.host(FIRST_SITE + number).command(wheel_python());
    command.args(["-IB", &format!("{PAGES}/examples/lobby.py")]);
    let url = format!("emnet://{SERVICE_NAME}/{room}?insecure");
    command.args([url, format!("player-{number}")]);
    command.env("ACCESS_TOKEN", token);
    Terminal::start(command)
}

fn room_of(player: &Terminal) -> String {
    player.output().split_whitespace().find(|word| word.contains('~')).unwrap().to_owned()
}

/// Returns the JSON at the end of the last line that has `marker`.
fn last_scores(player: &Terminal, marker: &str) -> BTreeMap<String, u64> {
    let output = player.output();
    let line = output.lines().rfind(|line| line.contains(marker) && line.ends_with('}'));
    let line = line.expect(&output);
    serde_json::from_str(&line[line.find('{').unwrap()..]).unwrap()
}

fn play(count: u8) {
    wheel_python();
    let mut hosted = Hosted::new(40);
    (FIRST_SITE..).zip(KINDS).for_each(|(site, kind)| hosted.add_client(site, kind));
    let mut players: Vec<_> = (0..count).map(|number| join(&hosted, number)).collect();
    let is_full = count == SEATS;
    players[0].0.expect(if is_full { "closed the room" } else { "\"player-1\"" });

    players.remove(0).0.signal("KILL");
    let heir = format!("the host is {}", players[0].1);
    players.iter().for_each(|(player, _)| _ = player.expect(&heir));

    // A late player gets the free seat only if the room is open. Then the new host is paused.
    let late = join(&hosted, count);
    assert_eq!(room_of(&late.0) == room_of(&players[0].0), !is_full);
    players.extend((!is_full).then_some(late));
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
    let has_scored = |it| scores[0].contains(&format!("player-{it}"));
    assert!((1..count).all(has_scored) && has_scored(count) != is_full, "{scores:?}");
}

#[test]
#[ignore = "needs root, nft, dnsmasq, maturin"]
fn two_players_agree_on_final_scores() {
    play(2);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, maturin"]
fn four_players_agree_on_final_scores() {
    play(4);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, maturin"]
fn a_game_with_tokens_goes_on_after_its_host_and_all_instances_are_killed() {
    wheel_python();
    let dir = tempfile::TempDir::new().unwrap();
    let (keys, private) = (dir.path().join("keys"), dir.path().join("private"));
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    write_token(&private, &pair.serialize_pem());
    fs::write(&keys, pair.public_key_pem()).unwrap();
    // The instances run as another user, who must be able to read the keys.
    for path in [dir.path(), &keys] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let keys = &*keys.to_str().unwrap().to_owned().leak();
    let flags = Box::leak(Box::new(["--access-keys-file", keys, "--access-tokens", "required"]));
    let mut hosted = Hosted::with(40, flags);
    (FIRST_SITE..).zip(KINDS).for_each(|(site, kind)| hosted.add_client(site, kind));
    let [ada, bob, cy, eve] = ["ada", "bob", "cy", "eve"].map(|user| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
        let output =
            command.args(["token", "game~4~", user, "--access-keys-file"]).arg(&private).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    });
    let (host, _) = join_with(&hosted, 0, &ada);
    let mut players = [join_with(&hosted, 1, &bob), join_with(&hosted, 2, &cy)];
    let (cheat, id) = join_with(&hosted, 3, &eve);
    ["\"bob\"", "\"cy\""].into_iter().for_each(|user| _ = host.expect(user));
    host.type_line(&id);
    cheat.expect("the host has removed this member");
    start(&hosted, 4, &room_of(&host), &eve).expect("may not return");

    host.signal("KILL");
    INSTANCES.into_iter().for_each(|id| hosted.kill(id));
    INSTANCES.into_iter().for_each(|id| hosted.start(id));
    hosted.wait_ready();
    let (saved, heir) = (last_scores(&host, "saved"), format!("the host is {}", players[0].1));
    for (player, _) in &players {
        player.expect(&heir);
        // The scores may be higher: the old host's last write may be stored but unacknowledged.
        let resumed = last_scores(player, &heir);
        assert!(
            saved.iter().all(|(user, points)| resumed[user] >= *points),
            "{saved:?} {resumed:?}"
        );
    }
    players.iter_mut().for_each(|(player, _)| _ = player.exit_status());
    let [first, second] = players.map(|(player, _)| last_scores(&player.succeed(), "scores:"));
    assert!(first == second && first["ada"] >= saved["ada"], "{first:?} {second:?}");
}
