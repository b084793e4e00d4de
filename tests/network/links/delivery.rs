//! End-to-end delivery over slow lines, and how long a broadcast takes.

use std::time::Duration;

use emnetchain_common::base::clock;

use super::{
    FIRST_SITE, ROUND_TRIP_MS,
    chains::wait_until_whole,
    node::{Node, converse, new_chain},
    percentile, print_times, start_service,
};
use crate::{
    checks_speed,
    hosted::Hosted,
    is_soak,
    support::net::{Access, Bottleneck},
};

/// The latency allowed for each forwarding hop, and for the sender's stdin and receiver's stdout.
const HOP_MS_MAX: f64 = 4.0;
const ENDS_MS_MAX: f64 = 20.0;

/// Starts `count` nodes, each behind its own home router, and returns them in chain order.
fn start_chain(hosted: &mut Hosted, first_site: u8, count: u8) -> Vec<Node> {
    let url = new_chain();
    let nodes = (first_site..first_site + count).map(|site| {
        hosted.add_client(site, Access::Home);
        let mut node = Node::start(hosted.net.host(site), &[&url]);
        node.wait_joined().expect("it joins");
        node
    });
    let mut nodes: Vec<_> = nodes.collect();
    wait_until_whole(&mut nodes);
    nodes
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn no_message_is_lost_when_a_forwarder_leaves_with_a_backlog_for_a_slow_node() {
    let mut hosted = start_service(&[]);
    let [mut a, mut b, mut c] = start_chain(&mut hosted, FIRST_SITE, 3).try_into().ok().unwrap();
    let queue = Duration::from_millis(100);
    hosted
        .net
        .throttle(FIRST_SITE + 2, Bottleneck { bits_per_second: 2_000_000, queue, loss: 0.0 });
    let lines = Vec::from_iter((0..2000).map(|_| a.say(&"x".repeat(1000))));
    c.hear(&lines[100]).unwrap();
    assert!(b.terminal.close().success());
    lines.iter().step_by(500).chain(lines.last()).for_each(|line| _ = c.hear(line).unwrap());
    assert!(c.events().iter().filter_map(|(_, event)| event["text"].as_str()).eq(&lines));
    assert!(a.terminal.close().success(), "the sender reports no loss");
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn broadcast_latency_is_bounded_by_the_sum_of_the_link_latencies() {
    let (mut hosted, mut first_site) = (start_service(&[]), FIRST_SITE);
    for count in if is_soak() { &[10, 100][..] } else { &[4] } {
        let mut nodes = start_chain(&mut hosted, first_site, *count);
        first_site += count;
        converse(&mut nodes, "");
        for (place, sender) in [("first", 0), ("middle", nodes.len() / 2)] {
            let times = (0..if is_soak() { 20 } else { 2 }).map(|_| {
                let (sent, line) = (clock::now(), nodes[sender].say(""));
                let others = (0..nodes.len()).filter(|other| *other != sender);
                others.map(|other| nodes[other].hear(&line).unwrap() - sent).max().unwrap()
            });
            let what = format!("{count} nodes, from the {place} until all have it");
            let times = Vec::from_iter(times);
            print_times(&what, &times);
            // The manual promises the sum of the links' latencies, plus about 1 ms for each hop.
            let hops = sender.max(nodes.len() - 1 - sender) as f64;
            let limit = (hops * (ROUND_TRIP_MS as f64 / 2.0 + HOP_MS_MAX) + ENDS_MS_MAX) / 1e3;
            assert!(
                !checks_speed() || percentile(&times, 50) <= limit,
                "{what}: over {limit:.2} s"
            );
        }
    }
}
