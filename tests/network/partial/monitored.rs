//! Three instances under one DNS name serve legacy clients and library nodes through three partial
//! failures and a restart of all. A real Prometheus with the shipped rules names each fault.

use serde_json::json;

use super::rig::{Rig, Serving, pause};
use crate::{
    faults::{
        disk::Disks,
        fleet::{Fleet, Protection, RAFT_PORT},
        name::Name,
    },
    support::{
        Member, TestRng,
        crowd::{Crowd, UNHURRIED},
        dashboards::Prometheus,
        eventually,
        history::History,
        net::{Firewall, SERVICE_NAME},
    },
};

const LARGE_PACKETS_LOST: &str = "EMNetChainLargePacketsLost";
const PEER_UNREACHABLE: &str = "EMNetChainPeerUnreachable";
const DOWN: &str = "EMNetChainDown";
const ALERTS: [&str; 3] = [LARGE_PACKETS_LOST, PEER_UNREACHABLE, DOWN];

/// The legacy CONNECTs and repairs that must be answered during each fault.
const CONNECTS_MIN: usize = 20;
const REPAIRS_MIN: usize = 2;

struct Monitored<'a> {
    prometheus: Prometheus,
    legacy: Crowd<'a>,
    /// The last client of the legacy chain.
    tip: Option<Member>,
    chance: TestRng,
    rig: Rig,
}

pub(super) fn run() {
    // Use long timeouts, because the legacy clients' oracle does not model their expiry.
    let fleet = Fleet::start(3, Protection::Certificates, Disks::Slowed, &UNHURRIED);
    let (mut chance, history) = (TestRng::new(), History::default());
    let name = Name::new(fleet.net.dns(), chance.fork());
    let prometheus = Prometheus::start();
    let targets = fleet.running().map(|(id, instance)| {
        json!({"targets": [instance.address("HTTP")], "labels": {"instance": format!("node{id}")}})
    });
    prometheus.discover(targets.collect());
    prometheus.expect("sum(emnetchain_ready)", |ready| ready == [3.0]);
    let rig = Rig::new(fleet, &[SERVICE_NAME; 3].map(str::to_owned));
    let legacy = Crowd::new(&name, &history);
    let mut it = Monitored { prometheus, legacy, tip: None, chance, rig };

    let leader = it.rig.leader;
    it.serve_through("large packets are lost", Serving::Quorum, |rig, _| {
        rig.lose_large_packets(true);
        rig.write_large_state(leader);
    });
    let paths = it.rig.followers.iter().flat_map(|id| [(leader, *id), (*id, leader)]);
    it.expect_alert_until_healed(LARGE_PACKETS_LOST, &Vec::from_iter(paths));

    let leader = it.rig.leader;
    it.serve_through("the leader's port is closed", Serving::Quorum, |rig, _| {
        rig.fleet.net.close_port(leader, RAFT_PORT, Firewall::Drop);
    });
    let paths = it.rig.followers.iter().map(|id| (*id, leader));
    it.expect_alert_until_healed(PEER_UNREACHABLE, &Vec::from_iter(paths));

    let (leader, follower) = (it.rig.leader, it.rig.followers[0]);
    it.serve_through("the leader and a follower are separated", Serving::All, |rig, _| {
        rig.fleet.net.separate(leader, &[follower]);
    });
    it.expect_alert_until_healed(PEER_UNREACHABLE, &[(leader, follower), (follower, leader)]);

    it.serve_through("all restart", Serving::All, |Rig { fleet, .. }, prometheus| {
        fleet.ids().into_iter().for_each(|id| fleet.take(id).kill());
        expect_only(prometheus, DOWN);
        fleet.ids().into_iter().for_each(|id| fleet.start_one(id));
    });
    it.prometheus.expect_clear(&ALERTS);

    let _tip = it.legacy.resume_while(it.tip, &mut it.chance, || {});
    history.settled().into_iter().for_each(|member| it.legacy.come_back(member));
    history.assert_one_path(history.settled().len() + 1);
    it.rig.assert_nobody_left();
}

impl Monitored<'_> {
    /// Begins a fault while legacy clients work, and waits until all kinds of client are served.
    fn serve_through(
        &mut self,
        fault: &str,
        serving: Serving,
        begin: impl FnOnce(&mut Rig, &Prometheus),
    ) {
        let Self { prometheus, legacy, tip, chance, rig } = self;
        let term = rig.term();
        let (new_tip, _) = legacy.resume_while(*tip, chance, || {
            begin(rig, prometheus);
            // Requests that were already in flight prove nothing.
            pause(1000);
            rig.wait_for(serving);
            let (connects, repairs) = (legacy.connects(), legacy.history.repairs());
            eventually("legacy clients join", || {
                (legacy.connects() >= connects + CONNECTS_MIN).then_some(())
            });
            eventually("legacy clients repair their chain", || {
                (legacy.history.repairs() >= repairs + REPAIRS_MIN).then_some(())
            });
        });
        *tip = Some(new_tip);
        rig.room.converse();
        eprintln!("=> {fault}: gaps {:.1?}; elections: {}", rig.gaps(), rig.term() - term);
    }

    /// Checks that an alert fires, only for these pairs of instance and peer, and that it ends with
    /// the fault.
    fn expect_alert_until_healed(&mut self, alert: &str, paths: &[(u8, u8)]) {
        expect_only(&self.prometheus, alert);
        let firing = format!(r#"ALERTS{{alertname="{alert}",alertstate="firing""#);
        let expected = paths.iter().map(|(instance, peer)| {
            format!(r#" unless {firing},instance="node{instance}",peer="{peer}"}}"#)
        });
        let misplaced = self.prometheus.ask(&format!("{firing}}}{}", String::from_iter(expected)));
        assert!(misplaced.is_empty(), "{alert} names a path other than {paths:?}");
        self.rig.heal();
        self.prometheus.expect_clear(&ALERTS);
    }
}

/// Waits until `alert` is the only one of [`ALERTS`] that fires, and checks that this holds for 5
/// s. The test's rules fire after 2 s, not a minute, so other alerts may fire briefly at first.
fn expect_only(prometheus: &Prometheus, alert: &str) {
    prometheus.expect_firing(&[alert]);
    prometheus.expect_clear(&Vec::from_iter(ALERTS.into_iter().filter(|other| *other != alert)));
    for _ in 0..10 {
        let mut firing = prometheus.firing();
        firing.retain(|name| ALERTS.contains(&name.as_str()));
        firing.dedup();
        assert_eq!(firing, [alert]);
        pause(500);
    }
}
