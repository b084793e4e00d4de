//! Rust and Python nodes in all kinds of network broadcast while nodes and instances are killed.
//! With `EMNETCHAIN_TEST_NO_DIRECT_LINKS=1` they have only the chain.

use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

use emnetchain::clock;

use super::{
    FIRST_SITE, KINDS,
    node::{Node, new_chain},
    poll, print_times, start_service,
};
use crate::{
    hosted::{Hosted, INSTANCES},
    is_soak,
    manual::ROOT,
    support::{Chance, python::wheel_python},
};

/// One broadcast is sent in each tick.
const TICK: Duration = Duration::from_millis(10);
const NODE_LIFE_TICKS: u32 = 500;
const INSTANCE_LIFE_TICKS: u32 = 2000;
const INSTANCE_DOWN_TICKS: u32 = 300;

/// Two nodes that both live this long after a message count as survivors for it.
const SURVIVAL: Duration = Duration::from_secs(20);

/// One process, from its start to its death.
struct Member {
    node: Node,
    /// The lines that it was given, with their times.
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
            Node::start_as(|name| {
                let mut command = host.command(wheel_python());
                command.args(["-I", &format!("{ROOT}/tests/network/links/member.py"), url, name]);
                command.args(flags);
                command
            })
        };
        Self { node, sent: Vec::new(), killed_at: None }
    }

    fn hosts(&mut self) -> Vec<(u64, String)> {
        let hosts = self.node.events().iter().filter(|(_, event)| event["event"] == "host");
        hosts.map(|(_, it)| (it["epoch"].as_u64().unwrap(), it["id"].to_string())).collect()
    }
}

/// Returns all processes that have run.
fn run(hosted: &mut Hosted, nodes: usize, ticks: u32) -> Vec<Member> {
    let (url, mut chance) = (new_chain(), Chance::new());
    let mut living = Vec::from_iter((0..nodes).map(|slot| Member::start(hosted, &url, slot)));
    living.iter_mut().for_each(|member| _ = member.node.wait_joined().expect("it joins"));
    // The oldest node is the host, and every third kill takes it.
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
        let mut last = living.iter_mut().map(|member| member.hosts().pop());
        last.next().flatten().filter(|first| last.all(|it| it.as_ref() == Some(first)))
    };
    poll(agree).expect("all nodes have the same host in the end");
    dead.into_iter().chain(living).collect()
}

/// Checks that each node has a run of each sender's lines, without a hole or a duplicate, from its
/// join until one of the two was about to die. Returns the time that each line took.
fn check_delivery(members: &mut [Member]) -> Vec<Duration> {
    let mut times = Vec::new();
    for receiver in 0..members.len() {
        let (node, mut joined_at) = (&mut members[receiver].node, None);
        let mut heard = BTreeMap::<_, Vec<_>>::new();
        for (at, event) in node.events() {
            assert_ne!(event["event"], "missed");
            joined_at = joined_at
                .or((event["event"] == "service" && event["id"].is_string()).then_some(*at));
            if let Some((name, _)) = event["text"].as_str().and_then(|it| it.split_once(':')) {
                heard.entry(name.to_owned()).or_default().push((*at, event["text"].clone()));
            }
        }
        let (Some(joined_at), receiver) = (joined_at, &members[receiver]) else { continue };
        for sender in members.iter().filter(|sender| sender.node.name != receiver.node.name) {
            let pair = format!("from {} to {}", sender.node.name, receiver.node.name);
            let heard = heard.remove(&sender.node.name).unwrap_or_default();
            let end = sender.killed_at.into_iter().chain(receiver.killed_at).min();
            let due_from = sender.sent.partition_point(|(at, _)| *at < joined_at);
            let due_until =
                sender.sent.partition_point(|(at, _)| end.is_none_or(|end| *at + SURVIVAL < end));
            let first =
                heard.first().and_then(|it| sender.sent.iter().position(|sent| it.1 == sent.1));
            let first = first.unwrap_or(due_from);
            assert!(first <= due_from && first + heard.len() >= due_until, "lines are lost {pair}");
            for ((heard_at, line), (sent_at, expected)) in heard.iter().zip(&sender.sent[first..]) {
                assert_eq!(line, expected, "{pair}");
                times.push(*heard_at - *sent_at);
            }
            assert!(first + heard.len() <= sender.sent.len(), "a line is repeated {pair}");
        }
    }
    times
}

#[test]
#[ignore = "needs root, nft, dnsmasq, python3, maturin"]
fn survivors_lose_no_message_and_agree_on_the_host() {
    wheel_python();
    let (nodes, ticks) = if is_soak() { (20, 30_000) } else { (6, 1600) };
    let mut hosted = start_service(&[]);
    let offset = Chance::new().below(KINDS.len());
    for slot in 0..nodes {
        // 5 and 12 have no common factor, so this passes through all kinds.
        hosted.add_client(FIRST_SITE + slot as u8, KINDS[(offset + 5 * slot) % KINDS.len()].0);
    }
    let mut members = run(&mut hosted, nodes, ticks);
    let mut epochs = BTreeMap::new();
    for hosts in members.iter_mut().map(Member::hosts) {
        assert!(hosts.is_sorted_by(|one, next| one.0 < next.0), "{hosts:?}");
        for (epoch, id) in hosts {
            assert_eq!(*epochs.entry(epoch).or_insert_with(|| id.clone()), id, "epoch {epoch}");
        }
    }
    let times = check_delivery(&mut members);
    assert!(times.len() > ticks as usize * nodes / 2, "only {} deliveries", times.len());
    eprintln!("{} processes, {} epochs, no loss", members.len(), epochs.len());
    print_times("from a broadcast to its delivery", &times);
}
