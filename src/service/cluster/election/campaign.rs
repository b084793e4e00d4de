//! Decides when this instance campaigns for leadership.
//!
//! openraft would use a timer of fixed length, so a cluster whose disks need longer for two syncs
//! would never elect a leader again. That timer is off, and the timeout here adapts to the disk.
//!
//! A voter campaigns once the last leader's lease has expired and a random jitter has passed, so
//! that two voters seldom campaign together (section 5.2 of the Raft paper). Two candidates collide
//! if the second starts before it hears of the first, which takes as long as a candidate needs to
//! sync its own vote. The jitter therefore grows with this disk's sync time, and doubles with each
//! failed campaign. A voter that was asked for its vote gives that candidate time to win.
//!
//! The jitter does not include round trips. Of two candidates in one term openraft lets the higher
//! id win, so a collision in flight seldom costs a term: with round trips of 300 ms a new leader is
//! elected after about four of them (`far_apart` in `tests/sim/scenarios.rs`).
//!
//! An instance whose address differs from its address in the membership votes but does not
//! campaign: the other members would receive its heartbeats, but could not forward writes to it.
//!
//! A voter that is not connected to a quorum, or has just given way as the leader, lets the other
//! voters campaign first. It does campaign in the end, because it may have the only log that can
//! win.
//!
//! A campaign begins with a pre-vote (section 9.6 of the Raft dissertation), which changes no
//! state, so a candidate that cannot win does no harm.

use std::time::{Duration, Instant};

use openraft::{ServerState, async_runtime::AsyncRuntime, async_runtime::WatchReceiver};
use rand::RngExt as _;
use tokio::time::sleep_until;

use crate::{
    base::{backoff::Backoff, clock, ids::InstanceId, log, runtime::Runtime},
    cluster::{
        Cluster,
        liveness::{
            connectivity::PeerReport,
            lease::{LEASE, LeaderLease},
            ticker::Ticker,
            timeouts::VOTE_MAX,
        },
        membership::local_member::{LocalMember, is_leader, is_sole_voter},
        replication::proposer::WriteError,
    },
    storage::StallMonitor,
};

/// The least delay between the end of the lease and a campaign, because the other voters' leases
/// began at slightly different times.
const JITTER_MIN: Duration = Duration::from_millis(50);

/// The range of the random delay before a campaign, on a disk that syncs instantly.
const JITTER_RANGE: Duration = Duration::from_millis(250);

/// The upper limit of the random delay's range, which grows with slow syncs and failed campaigns.
const JITTER_RANGE_MAX: Duration = Duration::from_secs(4);

/// The duration of a campaign on a disk that syncs instantly: a few round trips.
const CAMPAIGN_TIME: Duration = Duration::from_millis(150);

/// The longest sync time that is taken into account. [`VOTE_MAX`] allows for several.
const SYNC_MAX: Duration = Duration::from_secs(2);

/// How long a voter lets better candidates campaign first, on a disk that syncs instantly.
const DEFERRAL: Duration = Duration::from_secs(3);

/// How long a sole voter waits for its own election before it retries.
const SOLE_VOTER_TIMEOUT: Duration = Duration::from_secs(5);

const _: () = assert!(VOTE_MAX.as_millis() > 4 * SYNC_MAX.as_millis());

/// A task that wakes this late was paused, and may have missed heartbeats.
const PAUSE_THRESHOLD: Duration = Duration::from_millis(500);

/// The campaigns of this instance since there last was a leader.
struct Campaigns {
    /// The start of the period in which this task has run without a pause. No campaign starts
    /// earlier.
    awake_since: Instant,
    /// When the last campaign of this instance began, and the term that it began in.
    last: Option<(Instant, u64)>,
    /// The number of campaigns in a row after which the term had risen, but no leader was heard.
    failed: u32,
    /// Since when this instance has let better candidates campaign first.
    deferring_since: Option<Instant>,
}

impl Campaigns {
    fn new(now: Instant) -> Self {
        Self { awake_since: now, last: None, failed: 0, deferring_since: None }
    }

    /// Records a campaign that begins now, in `term`. The leader was last heard at `heard`.
    fn begin(&mut self, now: Instant, term: u64, heard: Option<Instant>) {
        self.failed = match self.last {
            Some((began, _)) if heard > Some(began) => 0,
            // A rejected pre-vote costs nothing, so it needs no backoff.
            Some((_, asked_in)) if asked_in == term => self.failed,
            Some(_) => self.failed + 1,
            None => 0,
        };
        self.last = Some((now, term));
    }

    /// Returns whether this instance may still let better candidates campaign first. The leader was
    /// last heard at `heard`.
    fn may_defer(&mut self, now: Instant, heard: Option<Instant>, sync: Duration) -> bool {
        let since = self.deferring_since.filter(|since| Some(*since) > heard).unwrap_or(now);
        self.deferring_since = Some(since);
        now - since < DEFERRAL + 4 * sync
    }

    /// Returns the earliest time for a campaign: after the leader's `lease`, and after this
    /// instance and the `candidate` last heard have had time to win, if syncing a vote takes
    /// `sync`.
    fn earliest_start(
        &self,
        lease: Option<Instant>,
        candidate: Option<Instant>,
        sync: Duration,
    ) -> Instant {
        // A winning candidate syncs its committed vote before the voters hear that it leads.
        let other = candidate.map(|heard| heard + CAMPAIGN_TIME + 2 * sync);
        // A campaign takes three syncs in a row: here, at the voters, and here again after winning.
        let own = self.last.map(|(began, _)| began + CAMPAIGN_TIME + 4 * sync);
        [lease, other, own].into_iter().flatten().fold(self.awake_since, Instant::max)
    }
}

/// Whether this instance can campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Candidacy {
    /// This instance is the leader, is not a voter, may not campaign, or has a stalled disk.
    None,
    /// This instance is the only voter, and can elect itself at any time.
    SoleVoter,
    /// This instance is one of several voters.
    Voter,
}

/// The election timer.
pub(crate) struct Election<'a> {
    member: LocalMember<'a>,
    lease: &'a LeaderLease,
    /// Times the syncs of the Raft log, and so of votes.
    log: &'a StallMonitor,
    ticker: Ticker,
}

impl<'a> Election<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        let Cluster { lease, disk, ticker, .. } = cluster;
        Self { member: cluster.local_member(), lease, log: &disk.log, ticker: *ticker }
    }

    /// Runs until Raft stops.
    pub(crate) async fn run(self) -> Result<(), WriteError> {
        let mut campaigns = Campaigns::new(clock::now());
        loop {
            match self.candidacy() {
                Candidacy::None => self.ticker.next().await,
                Candidacy::SoleVoter => self.lead_alone().await?,
                Candidacy::Voter => self.wait_and_campaign(&mut campaigns).await?,
            }
        }
    }

    /// Waits for the next tick, and elects this instance if it is still the sole voter. Skips the
    /// election while any disk operation of the Raft log is pending, because that may be the vote
    /// of an election in progress.
    async fn lead_alone(&self) -> Result<(), WriteError> {
        self.ticker.next().await;
        if self.candidacy() != Candidacy::SoleVoter || self.log.pending().is_some() {
            return Ok(());
        }
        self.elect().await?;
        // A second request while the vote is being written would begin another term.
        let raft = self.member.raft.wait(Some(SOLE_VOTER_TIMEOUT));
        drop(raft.state(ServerState::Leader, "the only voter").await);
        Ok(())
    }

    /// Waits until the leader's lease and a random delay are over, and campaigns. Returns without a
    /// campaign if the lease ends early, a leader or candidate was heard, this task was paused,
    /// this instance can no longer campaign, or it lets a better candidate go first.
    async fn wait_and_campaign(&self, campaigns: &mut Campaigns) -> Result<(), WriteError> {
        let earliest_start = self.earliest_start(campaigns);
        let due = earliest_start + jitter(self.sync_time(), campaigns.failed);
        tokio::select! {
            biased;
            () = sleep_until(due.into()) => {}
            () = self.lease.until_gone() => return Ok(()), // the lease has ended early
        }
        let now = clock::now();
        if now.saturating_duration_since(due.max(campaigns.awake_since)) > PAUSE_THRESHOLD {
            campaigns.awake_since = now;
            return Ok(());
        }
        if self.earliest_start(campaigns) > earliest_start || self.candidacy() != Candidacy::Voter {
            return Ok(());
        }
        let heard = self.lease.leader_heard();
        if self.knows_better_candidate() && campaigns.may_defer(now, heard, self.sync_time()) {
            campaigns.awake_since = now; // the next attempt follows after another jitter
            return Ok(());
        }
        let term = self.member.raft.metrics().borrow_watched().current_term;
        campaigns.begin(now, term, heard);
        log::debug!(term, failed = campaigns.failed, "starting an election");
        self.elect().await
    }

    async fn elect(&self) -> Result<(), WriteError> {
        let asked = self.member.raft.trigger().elect(true).await;
        asked.map_err(WriteError::stopped)
    }

    /// Returns the earliest time for a campaign, before jitter.
    fn earliest_start(&self, campaigns: &Campaigns) -> Instant {
        let heard = self.lease.leader_heard();
        let lease = self.lease.leader_gone().or(heard.map(|heard| heard + LEASE));
        campaigns.earliest_start(lease, self.lease.candidate_heard(), self.sync_time())
    }

    /// Estimates how long syncing a vote takes, from the slowest recent sync and the pending sync.
    fn sync_time(&self) -> Duration {
        self.log.slowest().max(self.log.pending().unwrap_or_default()).min(SYNC_MAX)
    }

    /// Returns whether another voter should campaign first: this instance is not connected to a
    /// quorum or has lately handed the leadership over, and that voter could lead.
    fn knows_better_candidate(&self) -> bool {
        let connectivity = self.member.handshaker.peers().connectivity();
        let own = connectivity.own_report();
        // Ignore a voter that reports itself as the leader: it may be dead, with its last report
        // still fresh.
        let is_better = |(id, report): (InstanceId, PeerReport)| {
            report.can_lead() && !report.is_resting && report.leader.is_none_or(|it| it.1 != id)
        };
        (own.serves == 0 || own.is_resting) && connectivity.reports().into_iter().any(is_better)
    }

    fn candidacy(&self) -> Candidacy {
        let raft = self.member.raft;
        // A vote that cannot be synced does not count, and Raft would wait for it.
        if is_leader(raft) || !self.member.may_campaign() || self.log.stuck().is_some() {
            Candidacy::None
        } else if is_sole_voter(raft) {
            Candidacy::SoleVoter
        } else {
            Candidacy::Voter
        }
    }
}

/// Returns a random delay for a disk whose syncs take `sync`, after `failed` failed campaigns.
fn jitter(sync: Duration, failed: u32) -> Duration {
    let range = Backoff { first: JITTER_RANGE + 4 * sync, max: JITTER_RANGE_MAX }.doubled(failed);
    let range = u64::try_from(range.as_millis()).unwrap_or(u64::MAX);
    JITTER_MIN + Duration::from_millis(Runtime::thread_rng().random_range(0..=range))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_jitter_is_bounded_and_grows_with_sync_time_and_failed_campaigns() {
        let longest = |sync, failed| {
            let sync = Duration::from_millis(sync);
            (0..1000).map(|_| jitter(sync, failed)).max().expect("a thousand")
        };
        let shortest = (0..1000).map(|_| jitter(Duration::ZERO, 9)).min().expect("a thousand");
        assert!(shortest >= JITTER_MIN);
        assert!(longest(0, 0) <= JITTER_MIN + JITTER_RANGE);
        assert!(longest(150, 0) > Duration::from_millis(600), "two need not collide");
        assert!(longest(0, 3) > JITTER_MIN + 4 * JITTER_RANGE);
        assert!(longest(5000, 40) <= JITTER_MIN + JITTER_RANGE_MAX);
    }

    #[test]
    fn a_campaign_waits_for_the_lease_and_for_earlier_campaigns() {
        let (start, ms) = (clock::now(), Duration::from_millis);
        let at = |time| start + ms(time);
        for (lease, candidate, own, sync, expected) in [
            (None, None, None, 10, 1000),
            (Some(1550), None, None, 10, 1550),
            (None, Some(900), None, 10, 1070),
            (None, None, Some(900), 10, 1090),
            (Some(1550), Some(1500), Some(1490), 0, 1650),
            (Some(1650), Some(1500), Some(1450), 100, 2000),
            (Some(2650), Some(1500), Some(1450), 100, 2650),
            (Some(750), Some(100), Some(100), 10, 1000),
        ] {
            let last = own.map(|began| (at(began), 7));
            let campaigns = Campaigns { last, ..Campaigns::new(at(1000)) };
            let free = campaigns.earliest_start(lease.map(at), candidate.map(at), ms(sync));
            assert_eq!(free, at(expected), "{lease:?} {candidate:?} {own:?} {sync}");
        }
    }

    #[test]
    fn failed_campaigns_are_counted_until_a_leader_is_heard() {
        let (start, second) = (clock::now(), Duration::from_secs(1));
        let mut campaigns = Campaigns::new(start);
        // Each row has the campaign's term, the second in which a leader was last heard, and the
        // expected count of failed campaigns.
        for (number, (term, heard, failed)) in (1..).zip([
            (7, None, 0),
            (7, Some(0), 0),
            (8, Some(0), 1),
            (8, Some(0), 1),
            (9, Some(3), 2),
            (10, Some(5), 3),
            (11, Some(7), 0),
            (12, Some(7), 1),
        ]) {
            let now = start + number * second;
            campaigns.begin(now, term, heard.map(|heard| start + heard * second));
            assert_eq!((campaigns.failed, campaigns.last), (failed, Some((now, term))), "{number}");
        }
    }
}
