//! A cluster with clients at every instance, and the measurement of its outages during one fault.

use std::{
    collections::BTreeMap,
    fs, thread,
    time::{Duration, Instant},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use emnetchain_common::base::clock;
use serde_json::json;

use super::{
    joins::{Joins, quorum_gap},
    room::{ROOM, Room},
};
use crate::{
    faults::{
        disk::Disks,
        fleet::{Fleet, Protection},
    },
    is_soak,
    support::{backend::HttpConnection, eventually, operator::read_status, privileged::require},
};

/// How long each fault lasts in the long form.
const SOAK: Duration = Duration::from_secs(600);

/// Which instances must keep serving.
#[derive(Clone, Copy, Debug)]
pub(super) enum Serving {
    /// The same quorum throughout the fault.
    Quorum,
    /// Some quorum at every moment. Random losses hit one instance after another.
    ChangingQuorum,
    All,
}

/// A fault, and the bounds that the cluster must keep while the fault lasts.
pub(super) struct Row {
    pub(super) instances: u8,
    /// The instances' flags, beyond their addresses and the operator's access.
    pub(super) flags: &'static [&'static str],
    pub(super) begin: fn(&mut Rig),
    /// Runs in a loop while the fault lasts.
    pub(super) repeat: fn(&mut Rig),
    /// Makes further checks after the measurement, while the fault still lasts.
    pub(super) check: fn(&Rig),
    /// How long the fault lasts in the short form.
    pub(super) seconds: u64,
    pub(super) serving: Serving,
    /// The longest time for which one of the serving instances may welcome no client.
    pub(super) gap_seconds_max: u64,
    pub(super) elections_max: u64,
    /// How many times the leader may declare an instance lost.
    pub(super) losses_max: usize,
}

impl Row {
    pub(super) fn run(&self, name: &str, protection: Protection) {
        require(&["cc"]);
        let fleet = Fleet::start(self.instances, protection, Disks::Slowed, self.flags);
        // A member at each instance, so that every fault affects a session.
        let servers = Vec::from_iter(fleet.running().map(|(_, it)| it.chain().to_string()));
        let mut rig = Rig::new(fleet, &servers);
        let (term, losses) = (rig.term(), rig.losses());
        (self.begin)(&mut rig);
        let lasts = if is_soak() { SOAK } else { Duration::from_secs(self.seconds) };
        let end = clock::now() + lasts;
        while clock::now() < end {
            (self.repeat)(&mut rig);
        }
        let (gaps, elections, losses) = (rig.gaps(), rig.term() - term, rig.losses() - losses);
        let mut sorted = Vec::from_iter(gaps.values().copied());
        sorted.sort();
        let gap = match self.serving {
            Serving::Quorum => sorted[usize::from(self.instances) / 2],
            Serving::ChangingQuorum => {
                let welcomes = Vec::from_iter(rig.joins.values().map(Joins::welcomes));
                quorum_gap(&welcomes, rig.since, clock::now())
            }
            Serving::All => sorted[sorted.len() - 1],
        };
        eprintln!(
            "=> {name}: gap of {:?} {gap:.1?} in {lasts:?}; by instance {gaps:.1?}, of which {} \
             led; elections: {elections}; declared lost: {losses}",
            self.serving, rig.leader,
        );
        for (id, instance) in rig.fleet.running() {
            eprintln!("{name}: instance {id}: {}", instance.get("/readyz").1.trim_end());
        }
        assert!(gap <= Duration::from_secs(self.gap_seconds_max), "a gap of {gap:?}");
        assert!(elections <= self.elections_max, "{elections} elections");
        assert!(losses <= self.losses_max, "an instance was declared lost {losses} times");
        (self.check)(&rig);
        rig.heal();
        rig.assert_nobody_left();
    }
}

/// The cluster and its clients. The clients' fields come first, so that they are dropped first.
pub(super) struct Rig {
    joins: BTreeMap<u8, Joins>,
    pub(super) room: Room,
    /// A request that writes a large state, until its answer is read.
    state_write: Option<HttpConnection>,
    pub(super) fleet: Fleet,
    /// The leader before the fault.
    pub(super) leader: u8,
    pub(super) followers: Vec<u8>,
    /// The start of the measurement of gaps, which are periods without a successful join.
    since: Instant,
}

impl Rig {
    /// Starts the clients, with a member of the room at each of `servers`.
    pub(super) fn new(mut fleet: Fleet, servers: &[String]) -> Self {
        let room = Room::start(&mut fleet.net, servers);
        let joins = fleet.running().map(|(id, it)| (id, Joins::start(it.chain()))).collect();
        let (followers, since) = (Vec::new(), clock::now());
        let mut rig = Self { joins, room, state_write: None, fleet, leader: 0, followers, since };
        rig.settle();
        rig
    }

    /// Waits until all running instances serve, notes their roles, and restarts the measurement.
    fn settle(&mut self) {
        self.fleet.wait_ready();
        self.wait_for(Serving::All);
        self.leader = eventually("there is a leader", || self.current_leader());
        self.followers = self.fleet.others(self.leader);
        self.measure_from_now();
    }

    /// Restarts the measurement, so that earlier outages do not count as gaps.
    pub(super) fn measure_from_now(&mut self) {
        self.since = clock::now();
    }

    /// Waits until a quorum or all instances, as `serving` says, have each welcomed a new client.
    pub(super) fn wait_for(&self, serving: Serving) {
        let now = clock::now();
        let needed = match serving {
            Serving::Quorum | Serving::ChangingQuorum => self.fleet.ids().len() / 2 + 1,
            Serving::All => self.joins.len(),
        };
        eventually(&format!("these instances serve: {serving:?}"), || {
            let count = self.joins.values().filter(|it| it.has_served_since(now)).count();
            (count >= needed).then_some(())
        });
    }

    /// Returns each running instance's longest time without a successful join.
    pub(super) fn gaps(&self) -> BTreeMap<u8, Duration> {
        self.joins.iter().map(|(id, joins)| (*id, joins.gap(self.since))).collect()
    }

    /// Returns a number from an instance's `/status`.
    pub(super) fn status(&self, id: u8, key: &str) -> u64 {
        read_status(self.fleet.at(id), "/status")[key].as_u64().expect(key)
    }

    /// Returns the highest Raft term. Every election raises it by one.
    pub(super) fn term(&self) -> u64 {
        self.fleet.running().map(|(id, _)| self.status(id, "term")).max().unwrap()
    }

    /// Returns the leader of the highest term that has one. A deposed leader may not know yet.
    pub(super) fn current_leader(&self) -> Option<u8> {
        let statuses = self.fleet.running().map(|(id, it)| (id, read_status(it, "/status")));
        let leaders = statuses.filter(|(_, status)| status["role"] == "leader");
        leaders.max_by_key(|(_, status)| status["term"].as_u64()).map(|(id, _)| id)
    }

    fn losses(&self) -> usize {
        self.fleet.running().map(|(_, it)| it.metric_total("emnetchain_lives_ended_total")).sum()
    }

    /// Kills an instance for the rest of the test.
    pub(super) fn kill(&mut self, id: u8) {
        self.joins.remove(&id);
        self.fleet.take(id).kill();
    }

    /// Kills an instance, starts it again after `downtime`, and waits until all instances serve.
    pub(super) fn restart(&mut self, id: u8, downtime: Duration) {
        self.fleet.take(id).kill();
        thread::sleep(downtime);
        self.fleet.start_one(id);
        self.settle();
    }

    /// Drops the packets above 1,400 bytes from the leader, and with `both_ways` also to it.
    pub(super) fn lose_large_packets(&self, both_ways: bool) {
        for follower in &self.followers {
            self.fleet.net.lose_large(1400, self.leader, *follower);
            if both_ways {
                self.fleet.net.lose_large(1400, *follower, self.leader);
            }
        }
    }

    /// Asks an instance to set the room's state to 2 kB, without waiting for the answer.
    pub(super) fn write_large_state(&mut self, id: u8) {
        let token = fs::read_to_string(self.fleet.token()).unwrap();
        let body = json!({"chain": ROOM, "version": 0, "data": BASE64_STANDARD.encode([7; 2000])});
        let mut connection = HttpConnection::open(self.fleet.at(id).address("HTTP")).unwrap();
        connection.send("POST /api/v1/room/state", &token, &body).unwrap();
        self.state_write = Some(connection);
    }

    /// Sets the sync latency of these instances' disks.
    pub(super) fn slow_down(&self, ids: &[u8], time: Duration) {
        ids.iter().for_each(|id| self.fleet.disk(*id).take(time));
    }

    /// Ends every fault of the network.
    pub(super) fn heal_network(&self) {
        self.fleet.ids().into_iter().for_each(|id| self.fleet.net.heal(id));
    }

    /// Ends every fault, and waits until all running instances serve.
    pub(super) fn heal(&mut self) {
        self.heal_network();
        self.slow_down(&self.fleet.ids(), Duration::ZERO);
        self.settle();
        if let Some(mut connection) = self.state_write.take() {
            // The outcome may be unknown, but a refused write would have tested nothing.
            let (status, body) = connection.receive().unwrap();
            assert!([200, 504].contains(&status), "the large write got {status}: {body}");
        }
    }

    pub(super) fn assert_nobody_left(&mut self) {
        self.room.assert_nobody_left(&mut self.fleet.net);
    }
}

pub(super) fn pause(milliseconds: u64) {
    thread::sleep(Duration::from_millis(milliseconds));
}
