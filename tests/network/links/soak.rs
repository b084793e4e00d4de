//! Rust and Python nodes in all kinds of network broadcast while nodes and instances are killed.
//! With `EMNETCHAIN_TEST_NO_DIRECT_LINKS=1` they open no member links, and use only the chain.

use std::{
    thread,
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;

use super::{
    FIRST_SITE, KINDS,
    node::{Node, new_chain},
    poll, start_service,
};
use crate::{
    hosted::{Hosted, INSTANCES},
    is_soak,
    soak_oracle::{check_lives, hosts},
    support::{TestRng, python::wheel_python},
};

/// One broadcast is sent in each tick.
const TICK: Duration = Duration::from_millis(10);
const NODE_LIFE_TICKS: u32 = 500;
const INSTANCE_LIFE_TICKS: u32 = 2000;
const INSTANCE_DOWN_TICKS: u32 = 300;

/// One process, from its start to its death.
struct Member {
    node: Node,
    /// The lines that the node was told to broadcast, with their times.
    sent: Vec<(Instant, String)>,
    killed_at: Option<Instant>,
}

impl Member {
    fn start(hosted: &Hosted, url: &str, slot: usize) -> Self {
        let host = hosted.net.host(FIRST_SITE + slot as u8);
        let has_only_chain = std::env::var_os("EMNETCHAIN_TEST_NO_DIRECT_LINKS").is_some();
        let flags: &[&str] = if has_only_chain { &["--no-direct-links"] } else { &[] };
        let node = if slot.is_multiple_of(2) {
            Node::start(host, &[&[url, "--members"], flags].concat())
        } else {
            Node::start_python(host, url, flags)
        };
        Self { node, sent: Vec::new(), killed_at: None }
    }
}

/// Runs the scenario, and returns all processes, including the killed processes.
fn run(hosted: &mut Hosted, nodes: usize, ticks: u32) -> Vec<Member> {
    let (url, mut chance) = (new_chain(), TestRng::new());
    let mut living = Vec::from_iter((0..nodes).map(|slot| Member::start(hosted, &url, slot)));
    living.iter_mut().for_each(|member| _ = member.node.wait_joined().expect("it joins"));
    // The oldest node is the host, and it is the victim of every third kill.
    let (mut dead, mut ages) = (Vec::new(), Vec::from_iter(0..nodes));
    let started = clock::now();
    for tick in 1..=ticks {
        thread::sleep((started + TICK * tick).saturating_duration_since(clock::now()));
        let sender = &mut living[chance.below(nodes)];
        sender.sent.push((clock::now(), sender.node.say("")));
        if tick % NODE_LIFE_TICKS == 0 {
            let slot = ages.remove(if dead.len() % 3 == 0 { 0 } else { chance.below(nodes) });
            ages.push(slot);
            living[slot].node.terminal.signal("KILL");
            living[slot].killed_at = Some(clock::now());
            dead.push(std::mem::replace(&mut living[slot], Member::start(hosted, &url, slot)));
        }
        let instance = INSTANCES[(tick / INSTANCE_LIFE_TICKS) as usize % INSTANCES.len()];
        match (tick % INSTANCE_LIFE_TICKS).checked_sub(INSTANCE_LIFE_TICKS / 3) {
            Some(0) => hosted.kill(instance),
            Some(INSTANCE_DOWN_TICKS) => hosted.start(instance),
            _ => {}
        }
    }
    living.iter_mut().for_each(|member| _ = member.node.wait_joined().expect("it joins"));
    for sender in 0..nodes {
        let (at, line) = (clock::now(), living[sender].node.say(""));
        for other in (0..nodes).filter(|other| *other != sender) {
            living[other].node.hear(&line).expect("the chain is whole in the end");
        }
        living[sender].sent.push((at, line));
    }
    let agree = || {
        let mut last = living.iter_mut().map(|member| hosts(member.node.events()).pop());
        last.next().flatten().filter(|first| last.all(|it| it.as_ref() == Some(first)))
    };
    poll(agree).expect("all nodes have the same host in the end");
    dead.into_iter().chain(living).collect()
}

#[test]
#[ignore = "needs root, nft, dnsmasq, python3, maturin"]
fn survivors_lose_no_message_and_agree_on_the_host() {
    wheel_python();
    let (nodes, ticks) = if is_soak() { (20, 30_000) } else { (6, 1600) };
    let mut hosted = start_service(&[]);
    let offset = TestRng::new().below(KINDS.len());
    for slot in 0..nodes {
        // 5 and 12 have no common factor, so this passes through all kinds.
        hosted.add_client(FIRST_SITE + slot as u8, KINDS[(offset + 5 * slot) % KINDS.len()].0);
    }
    let members = run(&mut hosted, nodes, ticks).into_iter();
    let lives = Vec::from_iter(members.map(|it| it.node.into_life(it.sent, it.killed_at)));
    check_lives(&lives, ticks as usize * nodes / 2);
}
