//! Large transfers over routes with little bandwidth (*thin lines*). An instance must catch up in a
//! time that depends on the size and the bandwidth, and few bytes may be sent twice.

use std::{sync::Arc, time::Duration};

use emnetchain_common::base::ids::{ChainName, InstanceId};
use emnetchain_service::{
    cluster::membership::change::Change,
    registry::{BackEndAction, BackEndCommand, Command, StateBytes},
    storage::raft_types::Member,
};

use crate::{
    TestRng, assert_scenario_passes,
    faults::Fault,
    health::ALL_SERVE_MAX,
    network::Route,
    now,
    partial::Direction,
    pipe::Impairment,
    planted::Planted,
    run::Scenario,
    scenarios::ms,
    world::{Event, World},
};

const ROOM_STATE_BYTES_MAX: usize = 16 * 1024;

/// A transfer may use up to this percentage of the bytes and the time that it strictly needs.
const PERCENT_MAX: u64 = 130;

/// The allowance for handshakes and small entries, and for a frame that an outage has cut short.
const EXTRA_BYTES: u64 = 64 * 1024;

/// The allowance for connecting and for finding the end of the log, at first and after an outage.
const EXTRA_TIME: Duration = Duration::from_secs(5);

/// How long a cluster with a healthy quorum may take to commit a write, or to take a snapshot.
const COMMIT_MAX: Duration = Duration::from_secs(6);

/// The kind of data that has to cross the thin line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cargo {
    /// The entries that a follower has missed.
    Entries,
    /// The writes that a follower forwards to the leader, and then their entries.
    Proposals,
    /// A snapshot.
    Snapshot,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    cargo: Cargo,
    /// The number of room states, of 16 kB each.
    states: u64,
    /// The number of batches in which the states are written. The simulated log keeps 20 entries,
    /// so a follower that misses many more needs a snapshot.
    batches: u64,
    bytes_per_second: u32,
    /// The line's latency in each direction.
    delay_ms: u64,
    /// Whether a snapshot goes to a new instance, instead of a follower that was down.
    is_for_newcomer: bool,
    outage: Option<Outage>,
}

/// An interruption of the line.
#[derive(Clone, Copy, Debug)]
struct Outage {
    /// The outage begins when this percentage of the bytes has crossed the line.
    at_percent: u64,
    length: Duration,
    /// Whether the outage resets the connections, as the kernel does after 3 s without an ACK.
    resets: bool,
}

impl Transfer {
    /// A follower misses 2.4 MB, and returns on a line of 2 Mbit/s.
    pub(crate) const ENTRIES: Self = Self {
        cargo: Cargo::Entries,
        states: 150,
        batches: 10,
        bytes_per_second: 250_000,
        delay_ms: 10,
        is_for_newcomer: false,
        outage: None,
    };

    /// A new instance needs a snapshot of 1 MB over 96 kbit/s, and the line fails for 4 s.
    pub(crate) const SNAPSHOT: Self = Self {
        cargo: Cargo::Snapshot,
        states: 64,
        batches: 64,
        bytes_per_second: 12_000,
        is_for_newcomer: true,
        outage: Some(Outage { at_percent: 60, length: ms(4_000), resets: true }),
        ..Self::ENTRIES
    };

    /// Picks random parameters. The bandwidths are very low, because each byte costs CPU time while
    /// simulated seconds cost little.
    pub(crate) fn drawn(cargo: Cargo, rng: &mut TestRng) -> Self {
        let (states, bytes_per_second) = match cargo {
            Cargo::Snapshot => (rng.between(60, 72), rng.pick(&[10_000, 12_000])),
            Cargo::Entries if rng.percent(10) => (100, 250_000),
            Cargo::Entries | Cargo::Proposals => {
                (rng.between(8, 32), rng.pick(&[12_000, 32_000, 64_000]))
            }
        };
        let (at_percent, length) = (rng.between(20, 80), ms(rng.between(1_000, 6_000)));
        let outage = Outage { at_percent, length, resets: length > ms(3_000) || rng.coin() };
        Self {
            cargo,
            states,
            batches: if cargo == Cargo::Snapshot { states } else { rng.pick(&[1, 4, 10]) },
            bytes_per_second,
            delay_ms: rng.pick(&[2, 20, 75]),
            is_for_newcomer: cargo == Cargo::Snapshot && rng.coin(),
            outage: (cargo == Cargo::Snapshot && rng.percent(60)).then_some(outage),
        }
    }

    /// Returns the bytes per second that are set aside for heartbeats, probes and announcements. A
    /// new instance needs about 900, and a larger allowance would hide a snapshot that is resent.
    /// A voter also gets the large probe, which alone takes 2,048.
    fn upkeep(&self) -> u64 {
        if self.is_for_newcomer { 1_500 } else { 3_500 }
    }

    /// Returns the time within which `bytes` must have arrived.
    fn time_max(&self, bytes: u64) -> Duration {
        let crossings = if self.cargo == Cargo::Proposals { 2 } else { 1 };
        let rate = u64::from(self.bytes_per_second) - self.upkeep();
        let necessary_ms = crossings * bytes * 1000 / rate;
        let outage = self.outage.map_or_default(|it| it.length + EXTRA_TIME);
        ms(necessary_ms * PERCENT_MAX / 100) + EXTRA_TIME + outage
    }
}

fn room(number: u64) -> ChainName {
    ChainName::parse(&format!("stored-{number}")).expect("it is a valid name")
}

impl World {
    /// Makes a back end write the largest state into these rooms, through an instance's proposer.
    fn write_states(&mut self, at: InstanceId, rooms: impl Iterator<Item = u64>) {
        for chain in rooms.map(room) {
            let version =
                self.oracle.read(|it| it.room(&chain).map_or_default(|it| it.state.version));
            self.events += 1;
            let data = StateBytes(Arc::from([self.events.to_le_bytes()[0]; ROOM_STATE_BYTES_MAX]));
            let order =
                BackEndCommand::new(chain, self.events, BackEndAction::SetState { version, data });
            self.instances[&at].propose(Command::BackEnd(Box::new(order)));
        }
    }

    /// Writes a few large states at a random instance, and schedules the next writes. Amid random
    /// faults, that puts large entries and snapshots on routes that are thin or fail.
    pub(crate) fn write_some_states(&mut self) {
        if !self.injects_faults {
            return;
        }
        self.schedule(1_000, 6_000, Event::WriteStates);
        let (at, count) = (self.any_instance(), self.rng.between(1, 6));
        self.write_states(at, 0..count);
        self.oracle.count(|stats| stats.states_amid_faults += count);
    }

    /// Whether an instance has applied the writes of these rooms.
    fn has_states(&self, id: InstanceId, mut rooms: impl Iterator<Item = u64>) -> bool {
        self.instances[&id].cluster().is_some_and(|cluster| {
            cluster.view().read(|registry| rooms.all(|it| registry.room(&room(it)).is_some()))
        })
    }

    /// Commits the states of `rooms`, about `batch` in each entry. Returns false if the run fails.
    async fn commit_states(&mut self, leader: InstanceId, rooms: &[u64], batch: usize) -> bool {
        for rooms in rooms.chunks(batch) {
            self.write_states(leader, rooms.iter().copied());
            let is_done = |world: &Self| world.has_states(leader, rooms.iter().copied());
            if !self.wait_for(COMMIT_MAX, is_done).await {
                self.oracle.fail(format!("L3: a majority that is well commits: {rooms:?}"));
                return false;
            }
        }
        true
    }

    /// Writes empty entries until the leader has a snapshot of at least `bytes`. Returns its size.
    async fn await_snapshot(&mut self, leader: InstanceId, bytes: u64) -> Option<u64> {
        let deadline = now() + 2 * COMMIT_MAX;
        while now() < deadline && self.oracle.failure().is_none() {
            let size = self.instances[&leader].metrics()?.snapshot_bytes.get().unsigned_abs();
            if size >= bytes {
                // Wait for the log to be purged, or a follower would get entries, not the snapshot.
                self.run_for(ms(1_500)).await;
                return Some(size);
            }
            self.instances[&leader].propose(Command::Tick);
            self.run_for(ms(100)).await;
        }
        self.oracle.fail("the scenario's leader takes no snapshot".to_owned());
        None
    }

    /// Limits the bandwidth, and sets the latency, of all routes to and from an instance.
    fn put_behind_thin_lines(&mut self, id: InstanceId, transfer: &Transfer) {
        let bytes_per_second = Some(transfer.bytes_per_second);
        for route in self.routes_of(id, Direction::Both) {
            let impairment = Impairment { bytes_per_second, ..Impairment::default() };
            self.network.set_impairment(route, Some(impairment));
            self.network.set_delay(route, transfer.delay_ms, transfer.delay_ms);
        }
    }

    /// Returns the bytes that these routes have carried, minus `upkeep` for each route.
    fn payload(&self, routes: &[Route], upkeep: u64) -> u64 {
        routes.iter().map(|route| self.network.carried(*route).saturating_sub(upkeep)).sum()
    }

    async fn interrupt(&mut self, id: InstanceId, outage: Outage) {
        self.oracle.note(format!("{outage:?} at {id:?}"));
        let routes = self.routes_of(id, Direction::Outgoing);
        self.cut_pairs(&routes);
        self.run_for(outage.length).await;
        routes.iter().filter(|_| outage.resets).for_each(|route| self.network.reset(*route));
        if self.shared.planted == Planted::DraftsForgotten {
            self.crash(id);
            self.start(id);
        }
        self.heal(Fault::Cut(self.routes_of(id, Direction::Both)));
        self.oracle.count(|stats| stats.interrupted_snapshots += 1);
    }

    /// Prepares the data, and starts its transfer. Returns the instance behind the thin lines, and
    /// the number of bytes that the instance needs.
    async fn begin_transfer(
        &mut self,
        transfer: &Transfer,
        rooms: &[u64],
    ) -> Option<(InstanceId, u64)> {
        let (leader, mut id) = self.leader_and_follower()?;
        let mut bytes = transfer.states * ROOM_STATE_BYTES_MAX as u64;
        if transfer.cargo == Cargo::Proposals {
            self.put_behind_thin_lines(id, transfer);
            self.write_states(id, rooms.iter().copied());
            return Some((id, bytes));
        }
        if !transfer.is_for_newcomer {
            self.crash(id);
        }
        let batch =
            usize::try_from(transfer.states.div_ceil(transfer.batches)).expect("few states");
        self.commit_states(leader, rooms, batch).await.then_some(())?;
        if transfer.cargo == Cargo::Snapshot {
            bytes = self.await_snapshot(leader, bytes).await?;
        }
        if transfer.is_for_newcomer {
            id = self.add_instance();
            let member = Member::at(format!("instance-{}:1", id.0));
            let change = Change::Add { instance: id, member };
            self.instances[&leader].spawn(|it| async move { drop(it.change(change).await) });
        }
        self.put_behind_thin_lines(id, transfer);
        self.heal(Fault::Down(id));
        Some((id, bytes))
    }
}

/// Runs a transfer in a cluster without other faults, and checks its limits on bytes and time. The
/// other instances must keep serving meanwhile (L3).
pub(crate) async fn play(world: &mut World, transfer: Transfer) {
    world.oracle.note(format!("{transfer:?}"));
    // Start at 100, to avoid the rooms that `write_some_states` has written.
    let rooms = Vec::from_iter(100..100 + transfer.states);
    let Some((id, bytes)) = world.begin_transfer(&transfer, &rooms).await else { return };
    let (begun, time_max, mut outage) = (now(), transfer.time_max(bytes), transfer.outage);
    // The simulated log is compacted 300 times as often as a real log, so the probers must write
    // much more rarely. Otherwise every snapshot would be outdated before it arrives.
    world.health.slow_down_probers(time_max / 5);
    world.start_liveness_checks();
    let [incoming, outgoing] =
        [Direction::Incoming, Direction::Outgoing].map(|it| world.routes_of(id, it));
    let sent = |world: &World| {
        let upkeep = transfer.upkeep() * (now() - begun).as_secs();
        world.payload(&incoming, upkeep).max(world.payload(&outgoing, upkeep))
    };
    let figures = |world: &World| {
        let (sent, time) = (sent(world), now() - begun);
        format!("{id:?} needs {bytes} bytes, and {sent} were sent in {time:?}: {transfer:?}")
    };
    while !world.has_states(id, rooms.iter().copied()) {
        world.run_for(ms(200)).await;
        if let Some(outage) = outage.take_if(|it| sent(world) >= bytes * it.at_percent / 100) {
            world.interrupt(id, outage).await;
        }
        if now() - begun > time_max {
            world.oracle.fail(format!("catch-up: a working line suffices: {}", figures(world)));
        } else if sent(world) > bytes * PERCENT_MAX / 100 + EXTRA_BYTES {
            world.oracle.fail(format!("resend: little is sent twice: {}", figures(world)));
        }
        if world.oracle.failure().is_some() {
            return;
        }
    }
    world.oracle.note(figures(world));
    let installed = world.instances[&id].cluster().map_or_default(|it| it.view().installed());
    let seconds = (now() - begun).as_secs();
    if (installed > 0) != (transfer.cargo == Cargo::Snapshot) {
        world.oracle.fail(format!("the scenario has installed {installed} snapshots"));
    }
    if !world.wait_for(ALL_SERVE_MAX, |world| world.instances[&id].is_serving()).await {
        let says = world.instances[&id].status_text();
        world.oracle.fail(format!("catch-up: an instance serves over a thin line: {id:?}: {says}"));
    }
    world.oracle.count(|stats| match transfer.cargo {
        Cargo::Entries => stats.thin_backlogs += 1,
        Cargo::Proposals => stats.thin_proposals += 1,
        Cargo::Snapshot => {
            stats.slow_snapshots += 1;
            stats.slow_snapshot_seconds += seconds;
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_follower_catches_up_on_large_entries_with_little_bandwidth() {
    assert_scenario_passes(Scenario::ThinLine, 0..1);
}

#[test]
#[ignore = "slow"]
fn a_slow_snapshot_transfer_resumes_after_an_outage() {
    assert_scenario_passes(Scenario::SlowSnapshot, 0..1);
}
