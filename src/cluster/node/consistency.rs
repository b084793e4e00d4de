//! Replicas compare themselves with each other, because one that was damaged in memory or on disk,
//! or applied an entry otherwise than the rest, would tell its clients other partners than the
//! others do.
//!
//! Every replica keeps the digests of its registry at the same entries ([`Digests`]), asks the
//! voters for theirs at intervals, and judges itself: one whose digest at an entry is not that of a
//! majority of the voters leaves service, and tells no digests any more. Where no digest has a
//! majority and two contradict each other, it cannot be said which is right, so none of them
//! answers until there is a majority. Raft goes on in either case, because it replicates entries,
//! and the log is right.
//!
//! No verdict is false. At the same applied entry all replicas of one log have the same registry,
//! so two digests that differ are a fault of one; a replica that lags, was just started or has just
//! installed a snapshot has fewer entries in common with the others, and nothing follows from that.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::async_runtime::WatchReceiver;
use tokio::{sync::watch, time::sleep};

use crate::{
    base::ids::InstanceId,
    cluster::{
        Cluster,
        replication::proposer::WriteError,
        rpc::AskDigests,
        state::divergence::{Comparison, DigestsByEntry, Divergence, judge},
    },
    storage::{Digests, raft_types::Member},
};

/// Interval between comparisons.
const EVERY: Duration = Duration::from_secs(1);

/// Interval between comparisons when digests contradict each other and the answers of the others
/// may just have been on their way.
const AGAIN: Duration = Duration::from_millis(100);

/// Longest wait for the answer of a voter.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// The most attempts of a replica to find a majority to compare itself with before it begins a life
/// without: the others may run a program whose digests are of another kind.
const PROOFS_MAX: u32 = 5;

impl Cluster {
    /// Returns the agreement of this instance's registry with those of the others; it can be
    /// watched.
    pub fn accord(&self) -> watch::Receiver<Divergence> {
        self.standing.0.subscribe()
    }

    /// Compares this replica with the others before it answers clients, as far as they are there,
    /// because what was wrong when an instance stopped is wrong when it starts. If it must not
    /// answer, ends its life, so that no partner waits for its clients, and waits until it may;
    /// then it returns false.
    pub(in crate::cluster) async fn prove(&self) -> bool {
        for _ in 0..PROOFS_MAX {
            let verdict = self.compare().await;
            let suspect = matches!(*self.standing.0.borrow(), Divergence::Suspect { .. });
            if verdict != Comparison::Nothing && !suspect {
                break;
            }
            sleep(AGAIN).await;
        }
        let mut accord = self.accord();
        if accord.borrow_and_update().trouble().is_none() {
            return true;
        }
        self.end_life().await;
        // The sender is as old as this instance.
        let _ = accord.wait_for(|accord| accord.trouble().is_none()).await;
        false
    }

    /// Compares this replica with the others for as long as the instance runs, and gives the
    /// leadership away while it differs from them.
    ///
    /// # Errors
    /// Never; the type is that of the tasks beside it.
    pub(in crate::cluster) async fn keep_comparing(&self) -> Result<(), WriteError> {
        loop {
            self.compare().await;
            let accord = *self.standing.0.borrow();
            match accord {
                Divergence::Fits | Divergence::Contested { .. } => sleep(EVERY).await,
                Divergence::Suspect { .. } => sleep(AGAIN).await,
                Divergence::Differs { .. } => {
                    self.step_down().await;
                    sleep(EVERY).await;
                }
            }
        }
    }

    /// Compares once, and takes note of what follows.
    async fn compare(&self) -> Comparison {
        let installed = self.view().installed();
        let verdict = self.confer().await;
        let replaced = self.view().installed() != installed;
        self.standing.0.send_if_modified(|accord| {
            // What was found out about a registry says nothing about the one in its place.
            let next = if replaced { Divergence::default() } else { accord.after(verdict) };
            let is_new = *accord != next;
            if is_new {
                self.note_accord(*accord, next);
                if matches!(next, Divergence::Differs { .. }) {
                    // Otherwise it would raise doubts in those that are right, once some are away.
                    self.view().disown();
                }
            }
            *accord = next;
            is_new
        });
        if replaced { Comparison::Nothing } else { verdict }
    }

    fn note_accord(&self, before: Divergence, now: Divergence) {
        self.metrics.replicas_differ.set(i64::from(now.trouble().is_some()));
        match (before.trouble(), now.trouble()) {
            (_, Some(why)) => tracing::error!("leaving service: {why}"),
            (Some(_), None) => tracing::info!("the registry agrees with the others: in service"),
            (None, None) => {}
        }
    }

    /// Asks the voters, until a majority is found to agree or all have answered.
    async fn confer(&self) -> Comparison {
        let (electorate, others) = self.electorate();
        let asks = others.into_iter().map(|(id, member)| async move {
            let answer = self.network.ask(id, &member, AskDigests, ANSWER_MAX).await;
            (id, answer)
        });
        let mut asks: FuturesUnordered<_> = asks.collect();
        let mut known = BTreeMap::new();
        loop {
            // Entries come meanwhile, so ours are looked at again with every answer.
            let mine = self.view().digests();
            let kind = mine.kind;
            known.entry(self.instance).or_insert_with(DigestsByEntry::new).extend(by_entry(mine));
            let verdict = judge(self.instance, &known, &electorate);
            if verdict == Comparison::Agrees {
                return verdict;
            }
            match asks.next().await {
                Some((id, Ok(theirs))) if theirs.kind == kind => {
                    known.insert(id, by_entry(theirs).collect());
                }
                Some((_, Ok(_))) => {}
                Some((id, Err(error))) => tracing::debug!(id = id.0, %error, "not compared"),
                None => return verdict,
            }
        }
    }

    /// Returns the voters, in two sets while they change, and how the others of them are reached.
    fn electorate(&self) -> (Vec<BTreeSet<InstanceId>>, BTreeMap<InstanceId, Member>) {
        let states = self.raft.metrics();
        let now = states.borrow_watched();
        let membership = now.membership_config.membership();
        let sets = membership.get_joint_config().iter();
        let sets = sets.map(|voters| voters.iter().copied().map(InstanceId).collect()).collect();
        let others = membership.voter_ids().filter(|id| *id != self.instance.0);
        let others =
            others.filter_map(|id| Some((InstanceId(id), membership.get_node(&id)?.clone())));
        (sets, others.collect())
    }
}

fn by_entry(digests: Digests) -> impl Iterator<Item = (u64, u64)> {
    digests.points.into_iter().map(|point| (point.entry, point.digest))
}
