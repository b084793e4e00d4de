//! What this instance knows about the network between all instances: the results of its own probes,
//! and the latest [`PeerReport`] of every other member. From these it derives how many instances it
//! could serve as the leader. `proto-docs/internals/leadership.md` has the design.
//!
//! An instance *reaches* a peer if the peer has lately answered both a small and a large probe. Two
//! instances are *connected* if each reaches the other. A leader serves exactly the instances to
//! which it is connected: it sends them entries, and they forward their clients' requests to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use crate::base::{clock, ids::InstanceId, limits::DISK_WAIT_MAX, mutex};

/// The size of a large probe. TCP sends at least one full packet for it on an ordinary network.
pub(in crate::cluster) const LARGE_PROBE_BYTES: usize = 2048;

/// How much later than its interval the response to a probe may arrive. A slow link therefore
/// counts as working each time that a response arrives, and only a silent link stays failed.
const PROBE_LATENESS_MAX: Duration = Duration::from_secs(1);

/// A peer's new process counts as connected for this long, until the first probes have results.
const FIRST_PROBES_TIME: Duration = Duration::from_secs(3);

/// A connection counts as steady after this long. A new instance's connections open up to three
/// seconds apart, and the first voter to notice must not look better than the leader.
const STEADY_AFTER: Duration = Duration::from_secs(4);

/// Replaces [`STEADY_AFTER`] for a connection that has failed before. Even a path that loses a
/// third of its packets often works for several seconds.
const STEADY_AGAIN_AFTER: Duration = Duration::from_secs(30);

/// A fault is reported to operators after this long, which outlasts a peer's death or return.
const FAULT_REPORTED_AFTER: Duration = Duration::from_secs(5);

/// The two kinds of probe. Each kind has its own connection, because TCP delivers nothing behind a
/// packet that is lost again and again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum ProbeSize {
    /// A probe that fits into any packet, and carries the reports.
    Small,
    /// A probe that fills a packet of 1,500 bytes.
    Large,
}

impl ProbeSize {
    /// Returns the interval between two probes of this size.
    pub(in crate::cluster) fn interval(self) -> Duration {
        Duration::from_millis(match self {
            Self::Small => 500,
            Self::Large => 1000,
        })
    }

    fn is_fresh(self, at: Option<Instant>, now: Instant) -> bool {
        at.is_some_and(|at| now - at <= self.interval() + PROBE_LATENESS_MAX)
    }
}

/// A fault on the path from an instance to a peer that is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cluster) enum PeerFault {
    /// Connections to the peer fail.
    Unreachable,
    /// Small packets arrive, and large packets do not.
    LargePackets,
    /// The peer is reached, but only at a fallback address, because its DNS name fails.
    Dns,
}

/// The status that an instance sends to every other member, twice a second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cluster) struct PeerReport {
    /// The term and the id of the leader, if the instance leads or has just heard from the leader.
    pub(in crate::cluster) leader: Option<(u64, InstanceId)>,
    /// The members that the instance reaches: its connection for calls to them is open, and its
    /// small and large probes have not gone unanswered.
    pub(in crate::cluster) reaches: BTreeSet<InstanceId>,
    /// The lasting faults of its paths to other members.
    pub(in crate::cluster) faults: BTreeMap<InstanceId, PeerFault>,
    /// How many instances it could serve as the leader: itself, and the members with working paths
    /// in both directions. It is 0 if these instances are no quorum.
    pub(in crate::cluster) serves: usize,
    /// How many of the instances in `serves` have a [steady](STEADY_AFTER) connection to it.
    pub(in crate::cluster) serves_steadily: usize,
    /// Whether the instance may campaign, and its disk and its replica are intact.
    pub(in crate::cluster) is_eligible: bool,
    /// Whether the instance has lately decided to hand the leadership over, and so avoids taking it
    /// back.
    pub(in crate::cluster) is_resting: bool,
    /// How long a sync of its log takes at present.
    pub(in crate::cluster) sync_time: Duration,
    /// The sync time of the fastest quorum that it could serve.
    pub(in crate::cluster) commit_time: Duration,
    /// The round trip of a large probe to the nearest quorum that it could serve.
    #[serde(with = "crate::base::codec::Since::<13>")]
    pub(in crate::cluster) probe_time: Option<Duration>,
}

impl PeerReport {
    /// Returns whether the instance could serve a quorum as the leader.
    pub(in crate::cluster) fn can_lead(&self) -> bool {
        self.is_eligible && self.serves > 0
    }

    /// Returns whether a lasting fault keeps the instance from reaching a member.
    pub(in crate::cluster) fn is_cut_off_from(&self, id: InstanceId) -> bool {
        self.faults.contains_key(&id) && !self.reaches.contains(&id)
    }
}

/// Another member, as the handshakes describe it.
#[derive(Clone, Copy, Debug)]
pub(in crate::cluster) struct KnownPeer {
    pub(in crate::cluster) id: InstanceId,
    /// Whether this instance's connection for calls to the member is open.
    pub(in crate::cluster) has_calls: bool,
    /// The id of the member's process; `None` before its first handshake.
    pub(in crate::cluster) run: Option<u64>,
}

/// The results of probes, and the reports.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Connectivity(Mutex<ProbeResults>);

#[derive(Debug, Default)]
struct ProbeResults {
    paths: BTreeMap<InstanceId, PathState>,
    own: PeerReport,
}

/// The state of the path to one peer.
#[derive(Debug, Default)]
struct PathState {
    /// The peer's process, and when this instance first saw it.
    run: Option<(u64, Instant)>,
    small_answered: Option<Instant>,
    large_answered: Option<Instant>,
    /// The round trips of the last two large probes.
    large_times: [Option<Duration>; 2],
    report: Option<(PeerReport, Instant)>,
    /// Whether an attempt to connect has failed since the small probes' connection was opened.
    has_failed_dial: bool,
    /// Whether the last announcement, which takes the connection for calls, got no response.
    has_failed_call: bool,
    /// Whether the peer's DNS name fails, so that connections go to a fallback address.
    needs_fallback: bool,
    connected_since: Option<Instant>,
    /// Whether the peer has ever been connected and then stopped being connected.
    has_broken: bool,
    fault: Option<(PeerFault, Instant)>,
}

impl PathState {
    fn report(&self, now: Instant) -> Option<&PeerReport> {
        let (report, at) = self.report.as_ref()?;
        ProbeSize::Small.is_fresh(Some(*at), now).then_some(report)
    }

    /// Returns whether there are no probe results to judge by, because the peer's process has not
    /// been seen yet, or only just.
    fn is_untested(&self, now: Instant) -> bool {
        self.run.is_none_or(|(_, since)| now - since < FIRST_PROBES_TIME)
    }

    /// Returns the fault of the path to the peer: unanswered small or large probes, or no open
    /// connection for calls. Returns `None` if the path works.
    fn failure(&self, has_calls: bool, now: Instant) -> Option<PeerFault> {
        let is_tested = !self.is_untested(now);
        if is_tested && !ProbeSize::Small.is_fresh(self.small_answered, now) {
            Some(PeerFault::Unreachable)
        } else if is_tested && !ProbeSize::Large.is_fresh(self.large_answered, now) {
            Some(PeerFault::LargePackets)
        } else {
            (!has_calls).then_some(PeerFault::Unreachable)
        }
    }

    fn is_reached_by_peer(&self, me: InstanceId, now: Instant) -> bool {
        self.is_untested(now) || self.report(now).is_some_and(|it| it.reaches.contains(&me))
    }
}

impl Connectivity {
    fn lock(&self) -> MutexGuard<'_, ProbeResults> {
        mutex::lock(&self.0)
    }

    fn with_path<T>(&self, id: InstanceId, change: impl FnOnce(&mut PathState) -> T) -> T {
        change(self.lock().paths.entry(id).or_default())
    }

    /// Records the response to a probe.
    pub(in crate::cluster) fn record_answer(&self, id: InstanceId, size: ProbeSize) {
        self.with_path(id, |path| match size {
            ProbeSize::Small => path.small_answered = Some(clock::now()),
            ProbeSize::Large => path.large_answered = Some(clock::now()),
        });
    }

    /// Records the round trip of a large probe.
    pub(in crate::cluster) fn record_probe_time(&self, id: InstanceId, time: Duration) {
        self.with_path(id, |path| path.large_times = [path.large_times[1], Some(time)]);
    }

    /// Returns the round trip of a large probe to the nearest quorum that is connected to `me`.
    pub(in crate::cluster) fn probe_time(
        &self,
        me: InstanceId,
        is_quorum: impl Fn(&BTreeSet<InstanceId>) -> bool,
    ) -> Option<Duration> {
        let results = self.lock();
        let connected = results.paths.iter().filter(|(_, path)| path.connected_since.is_some());
        let times = connected
            .filter_map(|(id, path)| Some((path.large_times[0].max(path.large_times[1])?, *id)));
        time_of_fastest_quorum(times.chain([(Duration::ZERO, me)]).collect(), is_quorum)
    }

    /// Records a peer's report, which came with its probe or with its response.
    pub(in crate::cluster) fn record_report(&self, id: InstanceId, mut report: PeerReport) {
        // Cap the reported times, so that the timeouts derived from them cannot overflow. An
        // instance with a slower disk exits anyway.
        report.sync_time = report.sync_time.min(DISK_WAIT_MAX);
        report.commit_time = report.commit_time.min(DISK_WAIT_MAX);
        report.probe_time = report.probe_time.map(|time| time.min(DISK_WAIT_MAX));
        self.with_path(id, |path| path.report = Some((report, clock::now())));
    }

    /// Records whether a peer is reached only at a fallback address.
    pub(in crate::cluster) fn record_name_check(&self, id: InstanceId, needs_fallback: bool) {
        self.with_path(id, |path| path.needs_fallback = needs_fallback);
    }

    /// Records that an attempt to connect to a peer has failed.
    pub(in crate::cluster) fn record_failed_dial(&self, id: InstanceId) {
        self.with_path(id, |path| path.has_failed_dial = true);
    }

    /// Returns whether an attempt to connect to a peer has failed since the last call.
    pub(in crate::cluster) fn take_failed_dial(&self, id: InstanceId) -> bool {
        self.with_path(id, |path| std::mem::take(&mut path.has_failed_dial))
    }

    /// Records whether a peer has responded to an announcement.
    pub(in crate::cluster) fn record_call(&self, id: InstanceId, is_answered: bool) {
        self.with_path(id, |path| path.has_failed_call = !is_answered);
    }

    /// Returns whether a peer has lately answered a small probe. Also returns true if its process
    /// has not been seen yet, or only just.
    pub(in crate::cluster) fn is_responsive(&self, id: InstanceId) -> bool {
        let now = clock::now();
        self.with_path(id, |path| {
            path.is_untested(now) || ProbeSize::Small.is_fresh(path.small_answered, now)
        })
    }

    /// Returns whether a peer cannot forward requests to `me` as its leader. A short gap in its
    /// probes, as after a pause, does not count while this instance is connected to a quorum.
    pub(in crate::cluster) fn cannot_forward(&self, id: InstanceId, me: InstanceId) -> bool {
        let (has_quorum, now) = (self.lock().own.serves > 0, clock::now());
        self.with_path(id, |path| {
            let is_lasting = path.report(now).is_some_and(|it| it.is_cut_off_from(me));
            is_lasting || (!has_quorum && path.connected_since.is_none())
        })
    }

    /// Returns whether the paths to and from a peer both work, and the last announcement to that
    /// peer has not failed.
    pub(in crate::cluster) fn is_in_contact(&self, id: InstanceId) -> bool {
        self.with_path(id, |path| path.connected_since.is_some() && !path.has_failed_call)
    }

    /// Returns whether a peer reports that it is connected to a quorum; `None` without a recent
    /// report.
    pub(in crate::cluster) fn reports_quorum(&self, id: InstanceId) -> Option<bool> {
        Some(self.lock().paths.get(&id)?.report(clock::now())?.serves > 0)
    }

    /// Returns the latest report of every peer that has lately reported.
    pub(in crate::cluster) fn reports(&self) -> BTreeMap<InstanceId, PeerReport> {
        let (results, now) = (self.lock(), clock::now());
        let paths = results.paths.iter();
        paths.filter_map(|(id, path)| Some((*id, path.report(now)?.clone()))).collect()
    }

    /// Returns this instance's latest report.
    pub(in crate::cluster) fn own_report(&self) -> PeerReport {
        self.lock().own.clone()
    }

    /// Makes `report` this instance's report, after filling in the fields that describe the
    /// network. `peers` are all the other members.
    pub(in crate::cluster) fn assess(
        &self,
        me: InstanceId,
        peers: &[KnownPeer],
        is_quorum: impl Fn(&BTreeSet<InstanceId>) -> bool,
        mut report: PeerReport,
    ) {
        let (mut results, now) = (self.lock(), clock::now());
        let paths = &mut results.paths;
        paths.retain(|id, _| peers.iter().any(|peer| peer.id == *id));
        let mut running = BTreeSet::<InstanceId>::new();
        for (id, theirs) in paths.iter().filter_map(|(id, path)| Some((id, path.report(now)?))) {
            running.extend(theirs.reaches.iter().chain([id]));
        }
        let (mut served, mut steady) = (vec![(report.sync_time, me)], 1);
        for KnownPeer { id, has_calls, run } in peers.iter().copied() {
            let path = paths.entry(id).or_default();
            if path.run.map(|(run, _)| run) != run {
                path.run = run.map(|run| (run, now));
            }
            let failure = path.failure(has_calls, now);
            report.reaches.extend(failure.is_none().then_some(id));

            let fault = failure.or(path.needs_fallback.then_some(PeerFault::Dns));
            // A peer that no instance reaches is down, which other metrics and alerts report.
            let fault = fault.filter(|_| running.contains(&id));
            if path.fault.map(|(fault, _)| fault) != fault {
                path.fault = fault.map(|fault| (fault, now));
            }
            let lasting = path.fault.filter(|(_, since)| now - *since >= FAULT_REPORTED_AFTER);
            report.faults.extend(lasting.map(|(fault, _)| (id, fault)));

            let is_connected = failure.is_none() && path.is_reached_by_peer(me, now);
            path.has_broken |= !is_connected && path.connected_since.is_some();
            path.connected_since = is_connected.then(|| path.connected_since.unwrap_or(now));
            if let Some(since) = path.connected_since {
                served.push((path.report(now).map_or_default(|it| it.sync_time), id));
                let wait = if path.has_broken { STEADY_AGAIN_AFTER } else { STEADY_AFTER };
                steady += usize::from(now - since >= wait);
            }
        }
        let serves = served.len();
        if let Some(commit_time) = time_of_fastest_quorum(served, is_quorum) {
            (report.serves, report.serves_steadily) = (serves, steady);
            report.commit_time = commit_time;
        }
        results.own = report;
    }
}

/// Returns the longest time in the quorum whose times are shortest; `None` if the instances are no
/// quorum.
pub(super) fn time_of_fastest_quorum(
    mut times: Vec<(Duration, InstanceId)>,
    is_quorum: impl Fn(&BTreeSet<InstanceId>) -> bool,
) -> Option<Duration> {
    times.sort_unstable();
    let mut fastest = BTreeSet::new();
    let last = times.into_iter().find(|(_, id)| {
        fastest.insert(*id);
        is_quorum(&fastest)
    });
    last.map(|(time, _)| time)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const ME: InstanceId = InstanceId(1);
    const PEERS: [InstanceId; 2] = [InstanceId(2), InstanceId(3)];
    const BOTH: &[ProbeSize] = &[ProbeSize::Small, ProbeSize::Large];

    /// What a peer does: the probes that it answers, and the ids that its report says it reaches.
    type Behaviour<'a> = (&'a [ProbeSize], Option<&'a [u64]>);

    const WELL: Behaviour<'_> = (BOTH, Some(&[1, 2, 3]));
    const SILENT: Behaviour<'_> = (&[], None);

    /// Lets instances 2 and 3 behave like this for `ms`, and returns the report of instance 1.
    async fn after(it: &Connectivity, ms: u64, behaviours: [Behaviour<'_>; 2]) -> PeerReport {
        for _ in 0..ms / 100 {
            advance(Duration::from_millis(100)).await;
            for (id, (answered, reaches)) in PEERS.into_iter().zip(behaviours) {
                answered.iter().for_each(|size| it.record_answer(id, *size));
                if let Some(reaches) = reaches {
                    let reaches = reaches.iter().copied().map(InstanceId).collect();
                    let sync_time = Duration::from_millis(id.0);
                    it.record_report(id, PeerReport { reaches, sync_time, ..Default::default() });
                }
            }
            let peers = PEERS.map(|id| KnownPeer { id, has_calls: true, run: Some(7) });
            it.assess(ME, &peers, |ids| ids.len() >= 2, PeerReport::default());
        }
        it.own_report()
    }

    async fn healthy() -> Connectivity {
        let connectivity = Connectivity::default();
        let report = after(&connectivity, 5000, [WELL, WELL]).await;
        assert_eq!((report.serves, report.serves_steadily), (3, 3));
        assert_eq!(report.commit_time, Duration::from_millis(2), "the faster peer suffices");
        connectivity
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_counts_until_its_answer_is_late_and_is_steady_only_after_a_while() {
        let it = healthy().await;
        assert_eq!(after(&it, 1500, [WELL, SILENT]).await.serves, 3);
        assert_eq!(after(&it, 100, [WELL, SILENT]).await.serves, 2);
        let back = after(&it, 30_000, [WELL, WELL]).await;
        assert_eq!((back.serves, back.serves_steadily), (3, 2));
        assert_eq!(after(&it, 100, [WELL, WELL]).await.serves_steadily, 3);
        assert_eq!(after(&it, 1600, [SILENT, SILENT]).await.serves, 0, "no quorum");
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_has_never_failed_is_steady_after_four_seconds() {
        let it = Connectivity::default();
        let new = after(&it, 4000, [WELL, WELL]).await;
        assert_eq!((new.serves, new.serves_steadily), (3, 1));
        assert_eq!(after(&it, 100, [WELL, WELL]).await.serves_steadily, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_does_not_reach_this_instance_is_not_served() {
        let report = after(&healthy().await, 100, [WELL, (BOTH, Some(&[2]))]).await;
        assert_eq!((report.serves, report.reaches), (2, PEERS.into()));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_lasting_fault_of_a_running_peer_is_reported() {
        let only_small: Behaviour<'_> = (&[ProbeSize::Small], Some(&[1, 2]));
        let lost_it_too: Behaviour<'_> = (BOTH, Some(&[1]));
        for (behaviours, expected) in [
            ([WELL, SILENT], Some(PeerFault::Unreachable)),
            ([lost_it_too, only_small], Some(PeerFault::LargePackets)),
            ([lost_it_too, SILENT], None),
        ] {
            let it = healthy().await;
            assert!(after(&it, 6500, behaviours).await.faults.is_empty());
            let faults = after(&it, 600, behaviours).await.faults;
            assert_eq!(faults, expected.map(|fault| (PEERS[1], fault)).into_iter().collect());
            assert!(after(&it, 100, [WELL, WELL]).await.faults.is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_process_counts_as_connected_until_its_first_probes_are_overdue() {
        let it = Connectivity::default();
        assert_eq!(after(&it, 3000, [SILENT, SILENT]).await.serves, 3);
        assert_eq!(after(&it, 100, [SILENT, SILENT]).await.serves, 0);
    }
}
