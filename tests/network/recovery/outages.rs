//! Instances are killed under nodes that stay alive: every chain keeps its order and its host, and
//! no member leaves.

use std::{net::SocketAddr, thread, time::Duration};

use super::{
    room::{Node, Room, SITES},
    start_service,
};
use crate::{
    hosted::{Hosted, INSTANCES},
    is_soak,
    support::{
        TestRng,
        dashboards::Prometheus,
        eventually,
        net::{
            Access::{self, Home, NoUdp, Symmetric},
            SERVICE_NAME,
        },
    },
};

/// Three chains. Six nodes need the relay, and some of their neighbours also have a direct link.
const CHAINS: [[Access; 4]; 3] =
    [[NoUdp, Symmetric, NoUdp, Home], [Home, NoUdp, Home, Home], [Home, Home, Symmetric, NoUdp]];

/// Kills the service for 6 s under a relayed chain, one of whose nodes returns 4 s late.
fn assert_outlasts_a_restart(nodes: usize, late: usize) {
    let (mut hosted, mut sites) = (start_service(), SITES);
    let mut room = Room::start(&mut hosted, &mut sites, &vec![NoUdp; nodes], &[SERVICE_NAME]);
    INSTANCES.into_iter().for_each(|id| hosted.kill(id));
    thread::sleep(Duration::from_secs(6));
    for node in &room.nodes {
        eventually("its links are down", || node.events("down").pop());
    }
    room.nodes[late].terminal.signal("STOP");
    INSTANCES.into_iter().for_each(|id| hosted.start(id));
    eventually("the others are back, and have reported it", || {
        let reports: f64 = INSTANCES.into_iter().map(|id| hosted.metric(id, "v2_lost_total")).sum();
        (reports >= (nodes - 1) as f64).then_some(())
    });
    thread::sleep(Duration::from_secs(4));
    room.nodes[late].terminal.signal("CONT");
    room.wait_until_whole();
    room.assert_unchanged("a restart");
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn the_host_of_two_nodes_keeps_its_role_if_it_reconnects_late() {
    assert_outlasts_a_restart(2, 0);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_node_that_returns_late_stays_between_its_neighbours() {
    assert_outlasts_a_restart(3, 1);
}

/// Which instances are killed, and for how long.
#[derive(Debug)]
struct Outage {
    victims: Vec<u8>,
    duration: Duration,
}

impl Outage {
    /// Returns outages of one, two and all instances in turn. In the short form, an outage is just
    /// long enough to break the relayed links.
    fn schedule(chance: &mut TestRng) -> Vec<Self> {
        let (count, [shortest, longest]) = if is_soak() { (20, [2, 25]) } else { (3, [5, 6]) };
        let outages = (0..count).map(|round| {
            let mut victims = INSTANCES.to_vec();
            chance.shuffle(&mut victims);
            victims.truncate(1 + round % INSTANCES.len());
            let duration = Duration::from_millis(chance.between(shortest * 1000, longest * 1000));
            Self { victims, duration }
        });
        outages.collect()
    }
}

/// The hosting guide's cluster with TLS and monitoring, and twelve nodes in three chains.
struct Deployment {
    prometheus: Prometheus,
    rooms: Vec<Room>,
    hosted: Hosted,
}

impl Deployment {
    fn start() -> Self {
        // The stops before a restore would otherwise wait for clients that cannot move anywhere.
        let flags = &["--http-addr", "[::]:9180", "--shutdown-deadline", "1s"];
        let (mut hosted, mut sites) = (Hosted::with(20, flags), SITES);
        let targets = INSTANCES.map(|id| {
            hosted.net.host(id).nft("add rule inet firewall in tcp dport 9180 accept");
            SocketAddr::new(hosted.net.ip(id), 9180)
        });
        let monitor = hosted.net.add(sites.next().unwrap(), Access::Public);
        let prometheus = Prometheus::start_on(monitor, &targets);
        let authority = hosted.enable_tls().display().to_string();
        let rooms = CHAINS.iter().enumerate().map(|(number, kinds)| {
            let url = format!("emnets://{SERVICE_NAME}/room{number}");
            Room::start(&mut hosted, &mut sites, kinds, &[&url, "--ca", &authority])
        });
        let rooms: Vec<_> = rooms.collect();
        let nodes = rooms.iter().flat_map(|room| &room.nodes).zip(CHAINS.as_flattened());
        assert!(nodes.filter(|(_, kind)| **kind != Home).map(|it| it.0).all(Node::is_relayed));
        Self { prometheus, rooms, hosted }
    }

    /// Kills the victims, and sleeps for the outage's duration.
    fn begin(&mut self, outage: &Outage) {
        outage.victims.iter().for_each(|id| self.hosted.kill(*id));
        thread::sleep(outage.duration);
    }

    /// Starts the victims, and waits until every chain works again.
    fn end(&mut self, outage: &Outage) {
        outage.victims.iter().for_each(|id| self.hosted.start(*id));
        self.hosted.wait_ready();
        self.rooms.iter_mut().for_each(Room::wait_until_whole);
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, prometheus"]
fn chains_keep_their_order_and_host_while_instances_are_killed() {
    let (mut deployment, mut kills) = (Deployment::start(), 0);
    for outage in Outage::schedule(&mut TestRng::new()) {
        eprintln!("{outage:?}");
        deployment.begin(&outage);
        deployment.end(&outage);
        deployment.rooms.iter().for_each(|room| room.assert_unchanged(&format!("{outage:?}")));
        kills += outage.victims.len();
        let prometheus = &deployment.prometheus;
        prometheus.expect_panel("overview: Restarts", |shown| shown == [kills as f64]);
        prometheus.expect_panel("overview: Ready instances", |shown| shown == [3.0]);
    }
    // A restore ends all memberships, so the host may change.
    deployment.hosted.restore_from_backup();
    for room in &mut deployment.rooms {
        room.wait_until_whole();
        room.assert_same_neighbours("a restore");
    }
}
