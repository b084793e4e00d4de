//! The rule by which a leader gives way: another voter could serve more instances, or could commit
//! while this leader does not. It does no IO; `leadership` supplies the facts and acts on the
//! result.
//!
//! Every reason compares the leader with a particular voter. So the leadership stays where it is
//! when all instances are equally slow, or when no voter would do better.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::{
    base::ids::InstanceId,
    cluster::liveness::{
        connectivity::PeerReport,
        lease::{CUT_OFF_AFTER, FRESH},
        stalls::QuorumProgress,
    },
};

/// A sync of up to this length does not count against a successor.
const SLOW_SYNC: Duration = Duration::from_millis(500);

/// How many times faster than the leader's lines a successor's probes must be. On equal lines the
/// factor can reach 2 by itself, because the followers share the leader's uplink.
const FASTER_LINES: u32 = 4;

/// The initial and the maximum length of a *rest*: the backoff after a handover, during which this
/// instance avoids further handovers.
const REST: (Duration, Duration) = (Duration::from_secs(6), Duration::from_secs(600));

/// Why a leader hands the leadership to another voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HandoverReason {
    /// The leader is not connected to a quorum, and the successor is.
    NoQuorum,
    /// The leader's commits or its own disk have stalled for longer than the successor's quorum
    /// needs for a commit, or its entries wait that long for much slower lines than the
    /// successor's.
    Stalled,
    /// The successor is connected to more instances.
    FewerInstances,
}

impl HandoverReason {
    /// Returns the value of the metric's label.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::NoQuorum => "no_quorum",
            Self::Stalled => "stalled",
            Self::FewerInstances => "fewer_instances",
        }
    }
}

/// Another voter, as the leader sees it.
#[derive(Clone, Debug)]
pub(super) struct Successor {
    pub(crate) id: InstanceId,
    pub(crate) report: PeerReport,
    /// The index of the last entry that the voter has acknowledged.
    pub(crate) matched: Option<u64>,
    /// The age of the oldest committed entry that the voter lacks.
    pub(crate) delay: Duration,
}

impl Successor {
    fn keeps_up(&self) -> bool {
        self.delay <= FRESH + 2 * self.report.sync_time
    }

    /// Returns for how long the leader's entries have waited in a way that this voter would avoid.
    ///
    /// A leader whose bytes are moving has not stalled, unless this voter's lines are known to be
    /// much faster. A line carries at least one large probe in a round trip, so the probes give a
    /// lower bound for the voter's rate, even on an idle line.
    fn avoidable_wait(&self, progress: QuorumProgress) -> Duration {
        let is_faster = |probe_time| FASTER_LINES * probe_time < progress.line_time;
        match self.report.probe_time.is_some_and(is_faster) && self.keeps_up() {
            true => progress.lag.delay.max(progress.lag.stall),
            false => progress.lag.stall,
        }
    }

    /// Returns why this voter should replace a leader that has this report and this progress.
    fn reason(&self, leader: &PeerReport, progress: QuorumProgress) -> Option<HandoverReason> {
        let report = &self.report;
        if !report.can_lead() {
            None
        } else if leader.serves == 0 {
            // Without a quorum any change is an improvement, so the backoff after a recent handover
            // does not apply.
            Some(HandoverReason::NoQuorum)
        } else if leader.is_resting || report.is_resting {
            None
        } else if self.avoidable_wait(progress) > CUT_OFF_AFTER + 2 * report.commit_time {
            // An entry may wait for a sync in progress before its own sync begins.
            Some(HandoverReason::Stalled)
        } else {
            // A much slower disk would lose its election to the faster voters' timers.
            let is_fast = report.sync_time <= SLOW_SYNC.max(2 * leader.sync_time);
            let is_better = report.serves > leader.serves && is_fast && self.keeps_up();
            is_better.then_some(HandoverReason::FewerInstances)
        }
    }

    /// Returns how long a reason must hold before the leader acts. When an instance dies, the
    /// leader may notice a second before the successor's report shows it. While the leader still
    /// serves a quorum, it can afford to wait longer.
    fn confirmed_after(&self, reason: HandoverReason, leader: &PeerReport) -> Duration {
        Duration::from_millis(match reason {
            HandoverReason::NoQuorum | HandoverReason::Stalled => 1000,
            HandoverReason::FewerInstances if self.report.serves_steadily > leader.serves => 2500,
            // All paths to an instance with a lossy network fail and recover in turns, so each
            // voter looks better for some seconds. This is the longest wait that still lets all
            // instances serve within the promised 15 s: the failure of a new connection shows only
            // after 3 s, and an instance that needs a snapshot may wait 2 s before installing it.
            HandoverReason::FewerInstances => 9000,
        })
    }
}

/// A decision to hand the leadership over: the successor, and the reason.
pub(super) type Handover = (InstanceId, HandoverReason);

/// Remembers since when each voter has been a better leader than this instance, and when this
/// instance last handed the leadership over.
#[derive(Debug, Default)]
pub(super) struct Succession {
    /// For each better voter: since when it has been better, and the commit index at that time.
    pending: BTreeMap<InstanceId, (Instant, Option<u64>)>,
    /// The last handover, the length of the backoff after it, and the end of that backoff.
    last: Option<(Handover, Duration, Instant)>,
}

impl Succession {
    /// Returns whether this instance has lately decided to hand the leadership over. It then
    /// neither takes the leadership back nor tries another handover, unless the leader is not
    /// connected to a quorum.
    pub(crate) fn is_resting(&self, now: Instant) -> bool {
        self.last.is_some_and(|(.., until)| now < until)
    }

    /// Decides whether to hand the leadership over now; to be called at each tick. `successors` is
    /// empty unless this instance leads.
    pub(super) fn decide(
        &mut self,
        own: &PeerReport,
        progress: QuorumProgress,
        committed: Option<u64>,
        successors: &[Successor],
        now: Instant,
    ) -> Option<Handover> {
        let better = successors.iter().filter_map(|it| Some((it, it.reason(own, progress)?)));
        let mut better: Vec<_> = better.collect();
        let pending = |id| self.pending.get(&id).copied().unwrap_or((now, committed));
        self.pending = better.iter().map(|(it, _)| (it.id, pending(it.id))).collect();
        // A voter that lacks committed entries cannot win. Its campaign is worth a term only to
        // depose a stalled leader, whose followers would otherwise keep refusing their votes.
        better.retain(|(it, reason)| {
            *reason == HandoverReason::Stalled || it.matched >= self.pending[&it.id].1
        });
        let is_confirmed = |(it, reason): &(&Successor, HandoverReason)| {
            now - self.pending[&it.id].0 >= it.confirmed_after(*reason, own)
        };
        if !better.iter().any(is_confirmed) {
            return None;
        }
        let (best, reason) = better.into_iter().max_by_key(|(it, _)| {
            let report = &it.report;
            (!report.is_resting, it.keeps_up(), report.serves, report.serves_steadily, it.matched)
        })?;
        self.pending.clear();
        self.begin_rest((best.id, reason), now);
        Some((best.id, reason))
    }

    /// Starts the rest, the backoff after a handover. If the same handover is soon needed again, it
    /// has not helped, for a cause that the probes do not show. So each repetition lengthens the
    /// rest, which limits the number of useless elections.
    fn begin_rest(&mut self, handover: Handover, now: Instant) {
        let repeated =
            self.last.filter(|(last, _, until)| *last == handover && now < *until + REST.1);
        let rest = repeated.map_or(REST.0, |(_, rest, _)| (4 * rest).min(REST.1));
        self.last = Some((handover, rest, now + rest));
    }
}

#[cfg(test)]
mod tests {
    use HandoverReason::{FewerInstances, NoQuorum, Stalled};

    use super::*;
    use crate::{base::clock, cluster::liveness::stalls::Lag};

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn stalled(time: u64) -> QuorumProgress {
        QuorumProgress { lag: Lag { delay: ms(time), stall: ms(time) }, line_time: ms(0) }
    }

    fn serving(serves: usize) -> PeerReport {
        PeerReport { serves, serves_steadily: serves, is_eligible: true, ..PeerReport::default() }
    }

    fn voter(id: u64, report: PeerReport) -> Successor {
        Successor { id: InstanceId(id), report, matched: Some(9), delay: Duration::ZERO }
    }

    #[test]
    fn a_leader_gives_way_only_to_a_voter_that_would_do_better() {
        let slow = |time| PeerReport { sync_time: ms(time), commit_time: ms(time), ..serving(3) };
        let resting = PeerReport { is_resting: true, ..serving(3) };
        for (leader, delay, successor, expected) in [
            (serving(3), 0, serving(3), None),
            (serving(2), 0, serving(3), Some(FewerInstances)),
            (serving(2), 0, PeerReport { is_eligible: false, ..serving(3) }, None),
            (serving(2), 0, slow(500), Some(FewerInstances)),
            (serving(2), 0, slow(501), None),
            (PeerReport { serves: 2, ..slow(1500) }, 0, slow(1500), Some(FewerInstances)),
            (serving(0), 0, serving(2), Some(NoQuorum)),
            (serving(0), 9000, serving(0), None),
            (serving(3), 1500, serving(3), None),
            (serving(3), 1501, serving(2), Some(Stalled)),
            (slow(1500), 4500, slow(1500), None),
            (slow(1500), 4501, slow(1500), Some(Stalled)),
            (serving(2), 9000, resting.clone(), None),
            (resting.clone(), 9000, serving(3), None),
            (serving(0), 0, resting, Some(NoQuorum)),
        ] {
            let reason = voter(2, successor.clone()).reason(&leader, stalled(delay));
            assert_eq!(reason, expected, "{leader:?} {delay} {successor:?}");
        }
        let lagging = Successor { delay: ms(501), ..voter(2, serving(3)) };
        assert_eq!(lagging.reason(&serving(2), stalled(0)), None);
    }

    #[test]
    fn a_leader_whose_bytes_move_gives_way_only_to_much_faster_lines() {
        for (delay, line_time, probe_time, voter_delay, expected) in [
            (60_000, 100, Some(25), 0, None),
            (60_000, 101, Some(25), 0, Some(Stalled)),
            (60_000, 101, Some(25), 501, None),
            (60_000, 101, None, 0, None),
            (60_000, 0, Some(0), 0, None),
            (1500, 101, Some(25), 0, None),
        ] {
            let lag = Lag { delay: ms(delay), stall: ms(200) };
            let progress = QuorumProgress { lag, line_time: ms(line_time) };
            let report = PeerReport { probe_time: probe_time.map(ms), ..serving(3) };
            let successor = Successor { delay: ms(voter_delay), ..voter(2, report) };
            assert_eq!(successor.reason(&serving(3), progress), expected, "{successor:?}");
        }
    }

    #[test]
    fn a_reason_must_hold_without_a_break_and_the_best_voter_is_chosen() {
        let (mut succession, start) = (Succession::default(), clock::now());
        let (equal, better) = ([voter(2, serving(3))], [voter(2, serving(4))]);
        let both = [voter(3, serving(5)), voter(2, serving(4))];
        for (at, successors, expected) in [
            (0, &better[..], None),
            (2400, &equal, None),
            (2500, &better, None),
            (4999, &both, None),
            (5000, &both, Some((InstanceId(3), FewerInstances))),
            (5100, &both, None),
        ] {
            let decided =
                succession.decide(&serving(3), stalled(0), Some(9), successors, start + ms(at));
            assert_eq!(decided, expected, "at {at} ms");
        }
    }

    #[test]
    fn a_voter_whose_extra_connection_is_not_steady_must_stay_better_for_longer() {
        let (mut succession, start) = (Succession::default(), clock::now());
        let equal = [voter(2, serving(2))];
        let better = [voter(2, PeerReport { serves_steadily: 2, ..serving(3) })];
        for (at, successors, expected) in [
            (0, &better, None),
            (8999, &better, None),
            (9000, &equal, None),
            (11_000, &better, None),
            (20_000, &better, Some((InstanceId(2), FewerInstances))),
        ] {
            let decided =
                succession.decide(&serving(2), stalled(0), Some(9), successors, start + ms(at));
            assert_eq!(decided, expected, "at {at} ms");
        }
    }

    #[test]
    fn the_longer_wait_ends_as_soon_as_the_extra_connection_is_steady() {
        let (mut succession, start) = (Succession::default(), clock::now());
        let mut decide = |at, serves_steadily| {
            let better = [voter(2, PeerReport { serves_steadily, ..serving(3) })];
            succession.decide(&serving(2), stalled(0), Some(9), &better, start + ms(at))
        };
        assert_eq!((decide(0, 2), decide(3900, 2)), (None, None));
        assert_eq!(decide(4000, 3), Some((InstanceId(2), FewerInstances)));
    }

    #[test]
    fn a_voter_that_lacks_committed_entries_is_chosen_only_to_depose_a_stalled_leader() {
        let (start, successors) = (clock::now(), [voter(2, serving(3))]);
        for (serves, delay, committed, expected) in [
            (0, 0, 9, Some(NoQuorum)),
            (0, 0, 10, None),
            (2, 0, 10, None),
            (3, 2000, 10, Some(Stalled)),
        ] {
            let (mut succession, own) = (Succession::default(), serving(serves));
            let mut decide = |at| {
                succession.decide(
                    &own,
                    stalled(delay),
                    Some(committed),
                    &successors,
                    start + ms(at),
                )
            };
            assert_eq!((decide(0), decide(3000).map(|it| it.1)), (None, expected));
        }
    }

    #[test]
    fn the_rest_grows_while_the_same_handover_is_repeated() {
        let (mut succession, mut now) = (Succession::default(), clock::now());
        // Each row has the seconds since the last rest (the backoff after a handover) ended, the
        // successor, and the seconds of the next rest.
        for (pause, to, rest) in
            [(0, 2, 6), (0, 2, 24), (599, 2, 96), (0, 2, 384), (0, 2, 600), (600, 2, 6), (0, 3, 6)]
        {
            now += Duration::from_secs(pause);
            succession.begin_rest((InstanceId(to), Stalled), now);
            now += Duration::from_secs(rest);
            assert!(succession.is_resting(now - ms(1)) && !succession.is_resting(now), "{rest}");
        }
    }
}
