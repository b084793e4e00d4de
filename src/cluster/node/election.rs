//! The elections of this instance. openraft would start them by a timer of fixed length,
//! which also bounds how long a vote may take; a disk on which two syncs take longer would never
//! have a leader again. So openraft's timer is off, and this task decides by what it measures. It
//! sends the heartbeats as well.
//!
//! A voter stands when the lease of the last leader is over, after a random share of time on top
//! (section 5.2 of the raft paper: so that two voters seldom stand at once). Two candidates collide
//! if the second one stands before it hears of the first, and that takes as long as a candidate
//! needs to make its own vote durable. So the share follows the syncs of this instance's disk, and
//! doubles with each campaign that ended without a leader. A voter that was asked for its vote lets
//! the candidate have time to win.
//!
//! Round trips are not in the share. Of two candidates of one term, openraft lets the one with the
//! higher id win, so a collision on the way seldom costs a term: with round trips of 300 ms, the
//! next leader is there after about four of them (`far_apart` in `tests/sim/plays.rs`).
//!
//! A leader whose process has ended has no lease. Its connections end with it, and its machine
//! refuses new ones, so each voter knows at once; only a machine or a network that fails takes the
//! whole lease. If a voter alone is refused, the others hold to their leases, and nothing happens.
//!
//! One that the members look for at another address than its own does not stand: if it led, they
//! would hear it, and none could write through it. It still votes.
//!
//! A campaign begins with a round of questions ("pre-vote", section 9.6 of the raft dissertation)
//! that changes nothing anywhere, so one that cannot win does no harm.

use std::{
    io::ErrorKind,
    time::{Duration, Instant},
};

use openraft::{
    ServerState, async_runtime::AsyncRuntime, async_runtime::WatchReceiver,
    raft::TransferLeaderRequest,
};
use rand::RngExt as _;
use tokio::time::sleep_until;

use crate::{
    base::{
        clock,
        runtime::{Runtime, VOTE_MAX},
    },
    cluster::{
        Cluster,
        handshake::peers::Reachability,
        replication::{proposer::WriteError, writer::Leader},
        state::lease::LEASE,
    },
};

/// The least time between the end of the lease and a campaign: the leases of the others began a
/// little later, or earlier.
const SHARE_MIN: Duration = Duration::from_millis(50);

/// The share of time is drawn from a range of this length, on a disk that takes no time.
const SHARE_RANGE: Duration = Duration::from_millis(250);

/// The range of the share of time, at most.
const SHARE_RANGE_MAX: Duration = Duration::from_secs(4);

/// Duration of a campaign on a disk that takes no time: a few round trips.
const CAMPAIGN: Duration = Duration::from_millis(150);

/// The slowest sync that is waited for. [`VOTE_MAX`] has room for several of them.
const SYNC_MAX: Duration = Duration::from_secs(2);

/// Longest wait for an answer from where the leader was.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Time after which the only voter asks again for its own election.
const ALONE_MAX: Duration = Duration::from_secs(5);

const _: () = assert!(VOTE_MAX.as_millis() > 4 * SYNC_MAX.as_millis());

/// A task that wakes up so much later than asked for was stopped itself, and has not listened.
const OVERSLEPT: Duration = Duration::from_millis(500);

/// The record of the campaigns since there was a leader.
struct Campaigns {
    /// This task has listened since then.
    listens_since: Instant,
    /// When the last campaign of this instance began, and the term that it began in.
    last: Option<(Instant, u64)>,
    /// Campaigns that ended without a leader.
    failed: u32,
}

impl Campaigns {
    /// Another one begins now, in this term. The leader was heard last at `heard`.
    fn begin(&mut self, now: Instant, term: u64, heard: Option<Instant>) {
        self.failed = match self.last {
            Some((began, _)) if heard > Some(began) => 0,
            // Questions that were answered with no cost nothing and need no patience.
            Some((_, asked_in)) if asked_in == term => self.failed,
            Some(_) => self.failed + 1,
            None => 0,
        };
        self.last = Some((now, term));
    }

    /// From when on no candidate has a claim to be waited for, if the lease of the last leader ends
    /// at `lease`, a candidate was heard last at this time, and a sync of the vote takes `sync`.
    fn free_from(
        &self,
        lease: Option<Instant>,
        candidate: Option<Instant>,
        sync: Duration,
    ) -> Instant {
        // The candidate makes its leadership durable before others hear of it.
        let other = candidate.map(|heard| heard + CAMPAIGN + 2 * sync);
        // Votes are made durable here, there, and once more when they make a leader.
        let own = self.last.map(|(began, _)| began + CAMPAIGN + 4 * sync);
        [lease, other, own].into_iter().flatten().fold(self.listens_since, Instant::max)
    }
}

/// The next step of this instance towards a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Candidacy {
    /// Nothing: it leads, does not vote, or may not stand.
    None,
    /// It is the only voter, and leads as soon as it wants to.
    OnlyVoter,
    /// It is one of several voters.
    Voter,
}

impl Cluster {
    /// Stands for election whenever there is reason to, for as long as raft runs.
    ///
    /// # Errors
    /// If raft has stopped.
    pub(in crate::cluster) async fn stand(&self) -> Result<(), WriteError> {
        let mut campaigns = Campaigns { listens_since: clock::now(), last: None, failed: 0 };
        loop {
            match self.part() {
                Candidacy::None => self.looks.next().await,
                Candidacy::OnlyVoter => self.lead_alone().await?,
                Candidacy::Voter => self.wait_and_stand(&mut campaigns).await?,
            }
        }
    }

    /// Makes the only voter lead, unless that is under way.
    async fn lead_alone(&self) -> Result<(), WriteError> {
        self.looks.next().await;
        if self.part() != Candidacy::OnlyVoter || self.pulses.log.pending().is_some() {
            return Ok(());
        }
        self.elect().await?;
        // A second request while the vote is being written would begin another term.
        let raft = self.raft.wait(Some(ALONE_MAX));
        drop(raft.state(ServerState::Leader, "the only voter").await);
        Ok(())
    }

    /// Waits for the end of the lease and of the share, and stands if nothing came in between.
    async fn wait_and_stand(&self, campaigns: &mut Campaigns) -> Result<(), WriteError> {
        let free_from = self.free_from(campaigns);
        let due = free_from + share(self.sync_time(), campaigns.failed);
        tokio::select! {
            biased;
            () = sleep_until(due.into()) => {}
            () = self.contact.until_gone() => return Ok(()), // it is due earlier
        }
        let now = clock::now();
        if now.saturating_duration_since(due.max(campaigns.listens_since)) > OVERSLEPT {
            campaigns.listens_since = now;
            return Ok(());
        }
        if self.free_from(campaigns) > free_from || self.part() != Candidacy::Voter {
            return Ok(());
        }
        let term = self.raft.metrics().borrow_watched().current_term;
        let heard = self.contact.leader_heard();
        campaigns.begin(now, term, heard);
        tracing::debug!(term, failed = campaigns.failed, "standing for election");
        self.elect().await
    }

    async fn elect(&self) -> Result<(), WriteError> {
        let asked = self.raft.trigger().elect(true).await;
        asked.map_err(WriteError::stopped)
    }

    /// From when on no candidate has a claim to be waited for.
    fn free_from(&self, campaigns: &Campaigns) -> Instant {
        let heard = self.contact.leader_heard();
        let lease = self.contact.leader_gone().or(heard.map(|heard| heard + LEASE));
        campaigns.free_from(lease, self.contact.candidate_heard(), self.sync_time())
    }

    /// Tells the other members that this instance leads, while it does, for as long as raft runs.
    ///
    /// # Errors
    /// If raft has stopped.
    pub(in crate::cluster) async fn send_heartbeats(&self) -> Result<(), WriteError> {
        loop {
            self.looks.next().await;
            if self.leads() && self.members().len() > 1 {
                self.raft.trigger().heartbeat().await.map_err(WriteError::stopped)?;
            }
        }
    }

    /// Finds out when the leader's process has ended, for as long as raft runs.
    ///
    /// # Errors
    /// If raft has stopped.
    pub(in crate::cluster) async fn miss_leader(&self) -> Result<(), WriteError> {
        loop {
            self.greeter.peers().any_lost().await;
            while let Some(Leader { id, member, .. }) = self.router.leader()
                && id != self.instance
                && self.greeter.peers().reach(id) != Reachability::Reached
            {
                let vote = self.raft.metrics().borrow_watched().vote;
                let looked = self.network.look_for(id, &member, ANSWER_MAX).await;
                let is_gone =
                    looked.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused);
                // Another one may lead by now, whose lease holds.
                if is_gone && self.raft.metrics().borrow_watched().vote == vote {
                    // As when a leader hands over to another one, which voids its lease everywhere
                    // (section 4.2.3 of the dissertation). Naming the one that is gone makes none.
                    let over = TransferLeaderRequest::new(vote, id.0, None);
                    let told = self.raft.handle_transfer_leader(over).await;
                    drop(told.map_err(WriteError::stopped)?);
                    self.contact.leader_is_gone();
                }
                // Its last words may be read only now, and count as a sign of life.
                self.looks.next().await;
            }
        }
    }

    /// Returns the time of a sync of the vote here: that of slow ones, or of the one under way.
    fn sync_time(&self) -> Duration {
        let log = &self.pulses.log;
        log.slowest().max(log.pending().unwrap_or_default()).min(SYNC_MAX)
    }

    fn part(&self) -> Candidacy {
        // Asked first: it looks at raft's state as well, and a second look while this one holds it
        // would wait for ever behind a change that waits for this one.
        let (may_vote, is_reachable) = (self.may_vote(), self.misplaced().is_none());
        let states = self.raft.metrics();
        let now = states.borrow_watched();
        let membership = now.membership_config.membership();
        let leads = now.state == ServerState::Leader;
        // A vote that cannot be made durable is none, and raft would wait for it.
        if leads || !may_vote || self.pulses.log.stuck().is_some() {
            Candidacy::None
        } else if membership.voter_ids().eq([self.instance.0]) {
            Candidacy::OnlyVoter
        } else if is_reachable && membership.voter_ids().any(|voter| voter == self.instance.0) {
            Candidacy::Voter
        } else {
            Candidacy::None
        }
    }
}

/// Returns a random share of time on a disk with this time of a sync, after this number of
/// campaigns in vain.
fn share(sync: Duration, failed: u32) -> Duration {
    let range = (SHARE_RANGE + 4 * sync).saturating_mul(1 << failed.min(5)).min(SHARE_RANGE_MAX);
    let range = u64::try_from(range.as_millis()).unwrap_or(u64::MAX);
    SHARE_MIN + Duration::from_millis(Runtime::thread_rng().random_range(0..=range))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_of_time_follows_the_disk_and_the_campaigns_in_vain_and_is_bounded() {
        let longest = |sync, failed| {
            let sync = Duration::from_millis(sync);
            (0..1000).map(|_| share(sync, failed)).max().expect("a thousand")
        };
        let shortest = (0..1000).map(|_| share(Duration::ZERO, 9)).min().expect("a thousand");
        assert!(shortest >= SHARE_MIN);
        assert!(longest(0, 0) <= SHARE_MIN + SHARE_RANGE);
        assert!(longest(150, 0) > Duration::from_millis(600), "two need not collide");
        assert!(longest(0, 3) > SHARE_MIN + 4 * SHARE_RANGE);
        assert!(longest(5000, 40) <= SHARE_MIN + SHARE_RANGE_MAX);
    }

    #[test]
    fn the_claims_of_others_and_the_own_campaign_are_waited_for() {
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
            let campaigns = Campaigns { listens_since: at(1000), last, failed: 0 };
            let free = campaigns.free_from(lease.map(at), candidate.map(at), ms(sync));
            assert_eq!(free, at(expected), "{lease:?} {candidate:?} {own:?} {sync}");
        }
    }

    #[test]
    fn campaigns_in_vain_are_counted_until_a_leader_is_heard() {
        let (start, second) = (clock::now(), Duration::from_secs(1));
        let mut campaigns = Campaigns { listens_since: start, last: None, failed: 0 };
        // The term in which each begins, when a leader was heard last, and how many have failed.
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
