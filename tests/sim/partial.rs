//! Partial failures: slow disks, and routes that lose large packets, have little bandwidth or can
//! be dialled only one way. Random runs mix them with the other faults. A scripted failure is not
//! healed, and is checked against the bounds in `proto-docs/internals/leadership.md`.

use std::{net::IpAddr, time::Duration};

use emnetchain_common::base::ids::InstanceId;
use emnetchain_service::{cluster::membership::change::Change, server::Protocol};

use crate::{
    assert_scenario_passes,
    faults::{Fault, both},
    network::{Firewall, Route},
    now,
    pipe::Impairment,
    planted::Planted,
    run::{Scenario, run},
    scenarios::ms,
    sim_disk::Pace,
    world::{Event, World},
};

/// How long the cluster is observed under a scripted failure.
const WATCHED: Duration = Duration::from_secs(25);

/// A tunnel with a wrong MTU, which drops packets of more than 1,400 bytes.
const TUNNEL: Impairment = Impairment { packet_bytes_max: Some(1400), bytes_per_second: None };

/// A link of 256 kbit/s.
const THIN: Impairment = Impairment { packet_bytes_max: None, bytes_per_second: Some(32_000) };

/// The directions in which a fault hits an instance's routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Direction {
    Incoming,
    Outgoing,
    Both,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PartialFailure {
    /// The leader's routes lose large packets.
    WrongMtu(Direction),
    /// The leader's routes lose only packets that are larger than the instances' probes.
    WrongJumboMtu,
    /// A firewall drops connections to the leader.
    PortClosed,
    /// A firewall rejects connections to the leader.
    PortRejected,
    /// Every sync takes 1.5 s.
    AllDisksSlow,
    /// The syncs of one follower take 1.5 s.
    OneDiskSlow,
    /// Five instances form a star around the leader, and a leadership transfer's target stalls.
    StarWithFailedTransfer,
    /// Five instances form a star around the leader, and all disks stall for 3 s.
    StarWithStalledDisks,
    /// One of five instances is down, and the leader's only link is thin and has a backlog.
    BacklogOnThinLink,
    /// The link between the leader and one follower is cut.
    OneLinkCut,
    /// Like `OneLinkCut`, just after the follower has restarted with entries that were never
    /// committed. The follower needs a snapshot, so this is the slowest way back into service.
    OneLinkCutAfterRestart,
    /// The link between the leader and one follower is cut and healed every 4 s.
    OneLinkFlaps,
}

/// The limits for one failure.
struct Bounds {
    /// The longest time in which no quorum of instances answers.
    quorum_gap: Duration,
    /// The longest wait of a client at any instance, if all instances must serve.
    any_gap: Option<Duration>,
    elections: u64,
}

impl PartialFailure {
    pub(crate) fn instances(self) -> u64 {
        match self {
            Self::StarWithFailedTransfer | Self::StarWithStalledDisks | Self::BacklogOnThinLink => {
                5
            }
            _ => 3,
        }
    }

    fn bounds(self) -> Bounds {
        let (quorum_gap, any_gap, elections) = match self {
            Self::WrongMtu(_) | Self::WrongJumboMtu => (6, None, 2),
            Self::PortClosed | Self::PortRejected | Self::BacklogOnThinLink => (6, None, 2),
            Self::AllDisksSlow => (8, Some(8), 0),
            Self::OneDiskSlow => (1, Some(8), 0),
            Self::StarWithFailedTransfer | Self::StarWithStalledDisks => (6, Some(6), 0),
            Self::OneLinkCut | Self::OneLinkFlaps => (1, Some(15), 1),
            // The follower's wait includes its downtime. The oracle checks 15 s from its restart.
            Self::OneLinkCutAfterRestart => (1, None, 2),
        };
        let any_gap = any_gap.map(Duration::from_secs);
        Bounds { quorum_gap: Duration::from_secs(quorum_gap), any_gap, elections }
    }
}

impl World {
    /// Returns the routes between an instance and all other instances.
    pub(crate) fn routes_of(&self, id: InstanceId, direction: Direction) -> Vec<Route> {
        let routes = self.ids().into_iter().filter(|other| *other != id).map(|other| (id, other));
        let is_hit = |(from, _): &Route| match direction {
            Direction::Incoming => *from != id,
            Direction::Outgoing => *from == id,
            Direction::Both => true,
        };
        routes.flat_map(both).filter(is_hit).collect()
    }

    fn impair(&self, routes: &[Route], impairment: Impairment) {
        routes.iter().for_each(|route| self.network.set_impairment(*route, Some(impairment)));
    }

    fn firewall(&self, routes: &[Route], firewall: Firewall) {
        routes.iter().for_each(|route| self.network.set_firewall(*route, Some(firewall)));
    }

    pub(crate) fn pace_logs(&self, ids: &[InstanceId], pace: Option<Pace>) {
        ids.iter().for_each(|id| self.instances[id].disk().set_pace("raft", pace));
    }

    /// Impairs or firewalls some or all routes of one instance, which is often the leader. Returns
    /// the affected routes.
    pub(crate) fn inject_partial_failure(&mut self) -> Vec<Route> {
        let any = self.any_instance();
        let id = self.leader().filter(|_| self.rng.percent(60)).unwrap_or(any);
        let direction = self.rng.pick(&[Direction::Incoming, Direction::Outgoing, Direction::Both]);
        let mut routes = self.routes_of(id, direction);
        if self.rng.percent(40) {
            let (a, b) = self.rng.pick(&routes);
            routes.retain(|route| both((a, b)).contains(route));
        }
        routes.retain(|route| self.is_unprotected(*route));
        if self.rng.percent(60) {
            let small_packets = Impairment { packet_bytes_max: Some(576), ..TUNNEL };
            let impairment = self.rng.pick(&[TUNNEL, small_packets, THIN]);
            self.oracle.note(format!("{impairment:?} on {routes:?}"));
            self.impair(&routes, impairment);
        } else {
            let firewall = self.rng.pick(&[Firewall::Drops, Firewall::DropsNew, Firewall::Rejects]);
            self.oracle.note(format!("a firewall {firewall:?} on {routes:?}"));
            self.firewall(&routes, firewall);
        }
        self.oracle.count(|stats| stats.partial_failures += u64::from(!routes.is_empty()));
        routes
    }

    /// Sends 120 long requests to an instance at once, so that they are batched into log entries of
    /// several kilobytes each.
    async fn write_large_entries(&mut self, at: InstanceId) {
        let mut streams = Vec::new();
        for host in 0..120 {
            let source = IpAddr::from([10, 8, 0, host]);
            let Some((number, stream)) = self.open_connection(at, Protocol::Emnet, source) else {
                continue;
            };
            stream.send(format!(r#"{{"msg":"ADD_PEER","IP_Peer":"{number:0>200}"}}"#));
            streams.push(stream);
        }
        self.run_for(ms(100)).await;
    }

    /// Cuts all links between followers, and waits 5 s for the instances to notice the cuts.
    async fn leave_only_the_leaders_links(&mut self, followers: &[InstanceId]) {
        for (n, id) in followers.iter().enumerate() {
            self.cut_pairs(&Vec::from_iter(followers[..n].iter().map(|other| (*id, *other))));
        }
        self.update_health();
        self.run_for(ms(5_000)).await;
    }

    /// Isolates the leader until the other instances have compacted their logs, restarts it, and
    /// then cuts its link to the new leader.
    async fn restart_behind_the_log(&mut self, id: InstanceId) {
        self.cut_pairs(&self.routes_of(id, Direction::Outgoing));
        self.update_health();
        self.run_for(ms(12_000)).await;
        self.crash(id);
        self.heal_routes();
        self.update_health();
        self.run_for(ms(2_000)).await;
        let (leader, _) = self.roles();
        self.start(id);
        self.update_health();
        self.run_for(ms(300)).await;
        self.cut_pairs(&[(leader, id)]);
    }

    async fn inject(&mut self, failure: PartialFailure) {
        let (leader, others) = self.roles();
        let incoming = self.routes_of(leader, Direction::Incoming);
        match failure {
            PartialFailure::WrongMtu(direction) => {
                self.impair(&self.routes_of(leader, direction), TUNNEL);
                self.write_large_entries(others[0]).await;
                self.write_large_entries(leader).await;
            }
            PartialFailure::WrongJumboMtu => {
                let jumbo = Impairment { packet_bytes_max: Some(3000), ..TUNNEL };
                self.impair(&self.routes_of(leader, Direction::Outgoing), jumbo);
                self.write_large_entries(leader).await;
            }
            PartialFailure::PortClosed => self.firewall(&incoming, Firewall::Drops),
            PartialFailure::PortRejected => self.firewall(&incoming, Firewall::Rejects),
            PartialFailure::AllDisksSlow => {
                self.pace_logs(&self.ids(), Some(Pace::Slow(1_500, 1_500)));
            }
            PartialFailure::OneDiskSlow => {
                self.pace_logs(&others[..1], Some(Pace::Slow(1_500, 1_500)));
            }
            PartialFailure::StarWithFailedTransfer => {
                self.leave_only_the_leaders_links(&others).await;
                self.pace_logs(&others[..1], Some(Pace::Hangs));
                self.schedule(3_000, 3_000, Event::Heal(Fault::SlowDisk(others[0], "raft")));
                self.request_change(Change::TransferLeader(Some(others[0])));
            }
            PartialFailure::StarWithStalledDisks => {
                self.leave_only_the_leaders_links(&others).await;
                self.pace_logs(&self.ids(), Some(Pace::Hangs));
                for id in self.ids() {
                    self.schedule(3_000, 3_000, Event::Heal(Fault::SlowDisk(id, "raft")));
                }
            }
            PartialFailure::BacklogOnThinLink => {
                self.crash(others[0]);
                self.impair(&both((leader, others[1])), THIN);
                for _ in 0..10 {
                    self.write_large_entries(leader).await;
                }
                self.cut_pairs(&[(leader, others[2]), (leader, others[3])]);
            }
            PartialFailure::OneLinkCut | PartialFailure::OneLinkFlaps => {
                self.cut_pairs(&[(leader, others[0])]);
            }
            PartialFailure::OneLinkCutAfterRestart => self.restart_behind_the_log(leader).await,
        }
        self.update_health();
    }

    /// Returns the highest term of any running instance.
    pub(crate) fn term(&self) -> u64 {
        let clusters = self.instances.values().filter_map(|it| it.cluster());
        clusters.map(|cluster| cluster.status().term).max().unwrap_or_default()
    }

    /// Returns the sum of all instances' incarnations, which rises whenever sessions are ended.
    pub(crate) fn incarnations(&self) -> Option<u64> {
        let view = self.instances[&self.leader()?].cluster()?.view();
        Some(view.read(|registry| self.ids().iter().map(|id| registry.incarnation(*id).0).sum()))
    }
}

/// Plays a scripted failure, and checks its bounds.
pub(crate) async fn play(world: &mut World, failure: PartialFailure) {
    if !world.all_serve().await {
        return;
    }
    world.start_liveness_checks();
    // Add clients, because the leader declares an instance lost only if that instance has sessions.
    (0..10).for_each(|_| world.add_client());
    world.cancel(|event| matches!(event, Event::Join));
    let settling = world.rng.between(7_000, 8_000);
    world.run_for(ms(settling)).await;
    let (term, incarnations) = (world.term(), world.incarnations());
    let first_leader = world.leader();
    world.inject(failure).await;
    let ids = world.ids();
    let pairs = ids.iter().flat_map(|from| ids.iter().map(|to| (*from, *to)));
    let cut: Vec<Route> = pairs.filter(|route| world.network.is_cut(*route)).collect();
    let (begun, mut quorum_gap, mut any_gap) = (now(), Duration::ZERO, Duration::ZERO);
    while now() - begun < WATCHED && world.oracle.failure().is_none() {
        world.run_for(ms(50)).await;
        if failure == PartialFailure::OneLinkFlaps {
            let is_cut = ((now() - begun).as_secs() / 4).is_multiple_of(2);
            cut.iter().for_each(|route| world.network.set_cut(*route, is_cut));
            world.update_health();
        }
        let mut waits: Vec<_> = ids.iter().map(|id| world.health.wait_at(*id)).collect();
        waits.sort();
        quorum_gap = quorum_gap.max(waits[waits.len() / 2]);
        any_gap = any_gap.max(waits[waits.len() - 1]);
    }
    let elections = world.term() - term;
    let lost = world.incarnations().zip(incarnations).map(|(now, before)| now - before);
    let figures = format!(
        "{failure:?}: gap of a quorum {quorum_gap:?}, of any instance {any_gap:?}, \
         {elections} elections, {lost:?} new incarnations"
    );
    eprintln!("{figures}");
    let bounds = failure.bounds();
    let is_disk = matches!(failure, PartialFailure::AllDisksSlow | PartialFailure::OneDiskSlow);
    if quorum_gap > bounds.quorum_gap || bounds.any_gap.is_some_and(|most| any_gap > most) {
        world.oracle.fail(format!("L3: the cluster serves through a partial failure: {figures}"));
    } else if elections > bounds.elections || (is_disk && lost != Some(0)) {
        world.oracle.fail(format!("L5: leadership and sessions are stable: {figures}"));
    } else if failure == PartialFailure::OneLinkCutAfterRestart {
        let restarted = first_leader.and_then(|id| world.instances[&id].cluster());
        if restarted.is_none_or(|cluster| cluster.view().installed() == 0) {
            world.oracle.fail("the scenario's restarted instance needed no snapshot".to_owned());
        }
    }
}

/// Replaces a random run's faults with up to three partial failures or cuts, which last long enough
/// for L3 to apply to every instance. Meanwhile the leader must stop changing (L5).
pub(crate) async fn random_lasting_failures(world: &mut World) {
    world.cancel(|event| {
        matches!(event, Event::Fault | Event::ChangeMembers | Event::Spare | Event::Heal(_))
    });
    world.heal_current();
    world.run_for(ms(3_000)).await;
    for _ in 0..world.rng.between(1, 3) {
        if world.rng.percent(30) {
            let link = world.any_route();
            world.oracle.note(format!("cut {link:?} for good"));
            world.cut_pairs(&[link]);
        } else {
            world.inject_partial_failure();
        }
    }
    world.update_health();
    world.run_for(ms(16_000)).await;
    let elections = world.oracle.count(|_| {}).elections;
    world.run_for(ms(6_000)).await;
    let more = world.oracle.count(|_| {}).elections - elections;
    if more > 1 {
        world.oracle.fail(format!("L5: the leadership comes to rest: {more} more leaders"));
    }
}

/// Random runs have no check but the oracle, so it must notice a single instance that cannot serve.
#[test]
#[ignore = "long"]
fn the_oracle_rejects_a_leader_that_leaves_one_instance_unserved() {
    let scenario = Scenario::Partial(PartialFailure::OneLinkCut);
    let failure = run(0, scenario, Planted::LeaderNeverYields).failure.unwrap_or_default();
    assert!(failure.starts_with("L3: all instances serve if"), "{failure}");
}

#[test]
#[ignore = "slow"]
fn a_leader_whose_routes_drop_large_packets_is_replaced() {
    assert_scenario_passes(Scenario::Partial(PartialFailure::WrongMtu(Direction::Both)), 0..1);
}

/// Declares a test for each failure.
macro_rules! survives {
    ($($test:ident: $failure:expr,)*) => {
        $(#[test]
        #[ignore = "long"]
        fn $test() {
            assert_scenario_passes(Scenario::Partial($failure), 0..4);
        })*
    };
}

survives! {
    a_leader_that_loses_large_packets_gives_way: PartialFailure::WrongMtu(Direction::Both),
    a_leader_that_cannot_send_large_packets_gives_way:
        PartialFailure::WrongMtu(Direction::Outgoing),
    a_leader_that_cannot_receive_large_packets_gives_way:
        PartialFailure::WrongMtu(Direction::Incoming),
    a_leader_that_commits_nothing_for_no_known_cause_gives_way:
        PartialFailure::WrongJumboMtu,
    a_leader_whose_port_is_closed_gives_way: PartialFailure::PortClosed,
    a_leader_whose_port_rejects_connections_gives_way: PartialFailure::PortRejected,
    equally_slow_disks_cause_no_election: PartialFailure::AllDisksSlow,
    a_slow_follower_is_not_declared_lost: PartialFailure::OneDiskSlow,
    a_failed_transfer_leaves_the_leader_in_office: PartialFailure::StarWithFailedTransfer,
    a_stall_of_all_disks_leaves_the_leader_in_office: PartialFailure::StarWithStalledDisks,
    a_backlog_on_a_thin_link_does_not_delay_the_election: PartialFailure::BacklogOnThinLink,
    the_voter_that_reaches_all_instances_takes_over: PartialFailure::OneLinkCut,
    a_restarted_instance_that_needs_a_snapshot_serves_in_time:
        PartialFailure::OneLinkCutAfterRestart,
    a_flapping_link_does_not_make_the_leadership_flap: PartialFailure::OneLinkFlaps,
}
