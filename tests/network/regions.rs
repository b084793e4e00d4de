//! A cluster whose instances are far apart.

use std::{thread, time::Duration};

use crate::{
    hosted::{Hosted, INSTANCES},
    is_soak,
    support::{
        eventually,
        net::{Access, SERVICE_NAME},
    },
    terminal::{LINKED, Terminal, WELCOMED},
};

/// Asserts that an idle cluster holds no election, and that no instance drops its client.
fn assert_stable(hosted: &mut Hosted) {
    hosted.add_client(10, Access::Home);
    let _clients = INSTANCES.map(|id| {
        let url = format!("emnet://{}/room{id}", hosted.net.ip(id));
        let client = hosted.chat(10, &url, "idle");
        client.expect(WELCOMED);
        client
    });
    let counters =
        || INSTANCES.map(|id| ["raft_term", "lives_total"].map(|it| hosted.metric(id, it)));
    let before = counters();
    assert!(before.as_flattened().iter().all(|count| *count > 0.0), "{before:?}");
    for _ in 0..if is_soak() { 300 } else { 15 } {
        thread::sleep(Duration::from_secs(1));
        assert_eq!(counters(), before, "terms and incarnations");
        assert_eq!(INSTANCES.map(|id| hosted.metric(id, "ready")), [1.0; 3]);
    }
}

fn find(hosted: &Hosted, is_leader: bool) -> u8 {
    let has_role = |id: &u8| hosted.metric(*id, "raft_is_leader") == f64::from(is_leader);
    eventually("an instance has the role", || INSTANCES.into_iter().find(has_role))
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn an_idle_cluster_is_stable_at_100_ms() {
    assert_stable(&mut Hosted::new(100));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn an_idle_cluster_is_stable_at_300_ms_and_fails_over() {
    let mut hosted = Hosted::new(300);
    assert_stable(&mut hosted);
    hosted.kill(find(&hosted, true));
    hosted.chat(10, SERVICE_NAME, "late").expect(WELCOMED);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn one_far_follower_keeps_its_clients() {
    let mut hosted = Hosted::new(0);
    let follower = find(&hosted, false);
    hosted.net.delay(follower, Duration::from_millis(150));
    assert_stable(&mut hosted);
}

/// Returns the numbers that a chat has received from a sender, in order.
fn numbers_from(chat: &Terminal, sender: &str) -> Vec<u32> {
    let number = |line: &str| {
        // With `--details`, a line begins with its sender's verification in brackets.
        let message = line.split_once("] ").map_or(line, |(_, message)| message);
        message.strip_prefix(sender)?.split_once(": ")?.1.parse().ok()
    };
    chat.output().lines().filter_map(number).collect()
}

/// The main use case: nodes behind NATs pipe lines to each other while instances fail.
#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn nodes_behind_nats_pipe_lines_while_instances_are_killed_in_turn() {
    let mut hosted = Hosted::new(100);
    let all: Vec<u32> = (1..=1000).collect();
    let homes = [(11, "ada"), (12, "bob"), (13, "cy")];
    let mut chats = homes.map(|(site, name)| {
        hosted.add_client(site, Access::Home);
        let chat = hosted.chat(site, SERVICE_NAME, name);
        chat.expect(if site == 11 { WELCOMED } else { LINKED });
        (name, chat)
    });
    let mut parts = all.chunks(all.len().div_ceil(2 * INSTANCES.len()));
    let mut type_part = |chats: &mut [(&str, Terminal)]| {
        for number in parts.next().unwrap() {
            chats.iter_mut().for_each(|(_, chat)| chat.type_line(&number.to_string()));
            thread::sleep(Duration::from_millis(10));
        }
    };
    for id in INSTANCES {
        hosted.kill(id);
        type_part(&mut chats);
        // Established links need no service, so also test a new sender that joins, sends and exits.
        let (site, name) = (20 + id, format!("visitor{id}"));
        hosted.add_client(site, Access::Home);
        let visitor = hosted.chat(site, SERVICE_NAME, &name);
        all.iter().for_each(|number| visitor.type_line(&number.to_string()));
        visitor.succeed();
        hosted.start(id);
        type_part(&mut chats);
        hosted.wait_ready();
    }
    hosted.pipe_into_chat(21, "seq 1000").succeed();
    for (receiver, chat) in &chats {
        let senders = ["ada", "bob", "cy", "visitor1", "visitor2", "visitor3", "node-"];
        for sender in senders.into_iter().filter(|sender| sender != receiver) {
            let has_last = || numbers_from(chat, sender).contains(&1000).then_some(());
            eventually(&format!("{receiver} has the last line of {sender}"), has_last);
            assert_eq!(numbers_from(chat, sender), all, "from {sender} to {receiver}");
        }
    }
    chats.into_iter().for_each(|(_, chat)| _ = chat.succeed());
}
