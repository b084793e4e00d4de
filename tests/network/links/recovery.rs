//! Links whose relay, NAT mapping or address goes away.

use std::time::Duration;

use emnetchain_common::base::clock;

use super::{
    Sites, add_pairs, concurrently,
    node::{Pair, converse, new_chain},
    print_times, start_service,
};
use crate::{
    hosted::{Hosted, INSTANCES},
    is_soak,
    support::{
        eventually,
        net::Access::{Carrier, Home, Ipv6Only, Masquerade, NoUdp, OpenWrt, Public, Symmetric},
    },
};

const INTERVAL: Duration = Duration::from_millis(100);

/// How many times to start a pair, at most, until its link uses the chosen instance.
const ATTEMPTS_MAX: usize = 5;

/// Returns the instance through which each node relays its messages, if any. Each node selects its
/// own path, so the two may differ if their sessions are at different instances.
fn relays_of(hosted: &Hosted, pair: &mut Pair) -> [Option<u8>; 2] {
    let captures = pair.sites.numbers.map(|site| hosted.net.capture(site));
    let (text, lines) = ("x".repeat(1000), 5);
    (0..lines).for_each(|_| _ = converse(&mut pair.nodes, &text));
    captures.map(|it| INSTANCES.into_iter().find(|id| it.bytes_to(*id) >= lines * text.len()))
}

/// Three instances with TLS, and sites that need a relay: over UDP, TCP, both families and TLS.
struct Relays {
    hosted: Hosted,
    sites: Vec<Sites>,
    authority: String,
}

impl Relays {
    fn new() -> Self {
        let mut hosted = start_service(&[]);
        let authority = hosted.enable_tls().display().to_string();
        let kinds = [[Symmetric, Symmetric], [NoUdp, Home], [Ipv6Only, Home], [NoUdp, NoUdp]];
        Self { sites: add_pairs(&mut hosted, &kinds), hosted, authority }
    }

    /// Links new pairs through one instance.
    fn link_through(&self, id: u8) -> Vec<Pair> {
        self.hosted.net.name(&[id]);
        let pairs = concurrently(self.sites.clone(), INTERVAL, |sites| {
            // On a busy machine a node may have failed over to another instance already.
            let attempt = |_| {
                let (plain, secure) = (new_chain(), new_chain().replace("emnet:", "emnets:"));
                let has_tls = sites.kinds == [NoUdp, NoUdp];
                let arguments: &[&str] =
                    if has_tls { &[&secure, "--ca", &self.authority] } else { &[&plain] };
                let mut pair = Pair::start(&self.hosted, sites, arguments);
                pair.expect_best_route();
                (relays_of(&self.hosted, &mut pair) == [Some(id); 2]).then_some(pair)
            };
            let pair = (0..ATTEMPTS_MAX).find_map(attempt);
            pair.unwrap_or_else(|| panic!("instance {id} does not relay for {:?}", sites.kinds))
        });
        self.hosted.net.name(&INSTANCES);
        pairs
    }

    /// Kills the relaying instance, and returns how long each pair takes to exchange lines again.
    fn kill(&mut self, id: u8) -> Vec<Duration> {
        let pairs = self.link_through(id);
        let killed = clock::now();
        self.hosted.kill(id);
        concurrently(pairs, Duration::ZERO, |mut pair| converse(&mut pair.nodes, "") - killed)
    }

    /// Drains the relaying instance and then kills it. Returns how long each link took to move.
    fn drain(&mut self, id: u8) -> Vec<Duration> {
        let mut pairs = self.link_through(id);
        let drained = clock::now();
        self.hosted.run(id, "EMNetChain cluster drain");
        let times = concurrently(&mut pairs, Duration::ZERO, |pair| {
            eventually("the link has moved", || {
                let time = clock::now() - drained;
                let relays = relays_of(&self.hosted, pair);
                relays.iter().all(|it| it.is_some_and(|relay| relay != id)).then_some(time)
            })
        });
        self.hosted.kill(id);
        for mut pair in pairs {
            converse(&mut pair.nodes, "");
            assert_eq!(pair.links_lost(), 0, "{:?}", pair.sites.kinds);
        }
        times
    }

    fn restart(&mut self, id: u8) {
        self.hosted.start(id);
        self.hosted.wait_ready();
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn relayed_links_move_when_their_instance_is_killed_or_drained() {
    let (mut relays, mut killed, mut drained) = (Relays::new(), Vec::new(), Vec::new());
    for id in INSTANCES.into_iter().cycle().take(if is_soak() { 6 } else { 1 }) {
        killed.extend(relays.kill(id));
        relays.restart(id);
        drained.extend(relays.drain(id));
        relays.restart(id);
    }
    print_times("the relay is killed, until lines pass both ways", &killed);
    print_times("the relay is drained, until the link has moved", &drained);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn links_recover_from_a_nat_flush_and_a_new_address() {
    let mut hosted = start_service(&[]);
    let kinds =
        [[Home, Home], [Masquerade, OpenWrt], [Carrier, Public], [Symmetric, Home], [NoUdp, Home]];
    let sites = add_pairs(&mut hosted, &kinds);
    let rounds = if is_soak() { 6 } else { 2 };
    let times = concurrently(sites, INTERVAL, |mut sites| {
        let (site, mut flushed, mut renumbered) = (sites.numbers[0], Vec::new(), Vec::new());
        for round in 0..rounds {
            let mut pair = Pair::link(&hosted, sites);
            let mut recover_from = |fault: &dyn Fn()| {
                let began = clock::now();
                fault();
                let time = converse(&mut pair.nodes, "") - began;
                pair.expect_best_route();
                time
            };
            flushed.push(recover_from(&|| hosted.net.flush_nat(site)));
            renumbered.push(recover_from(&|| _ = hosted.net.renumber(site, 10 + round)));
            // Reverse the join order, so that the next faults hit the other end of the link.
            sites.numbers.reverse();
            sites.kinds.reverse();
        }
        eprintln!("{:?}: flushed {flushed:.2?}, renumbered {renumbered:.2?}", sites.kinds);
        (flushed, renumbered)
    });
    let (flushed, renumbered): (Vec<_>, Vec<_>) = times.into_iter().unzip();
    print_times("the NAT is flushed, until lines pass both ways", &flushed.concat());
    print_times("the address changes, until lines pass both ways", &renumbered.concat());
}
