//! Detects a diverged replica by comparing digests of the registry. A replica that was damaged in
//! memory or on disk, or applied an entry differently, would give its clients other neighbours than
//! the rest do.
//!
//! Every replica keeps digests taken at the same log entries ([`Digests`]), periodically fetches
//! the voters' digests, and judges only itself. If its digest differs from that of a majority of
//! the voters, it leaves service and stops publishing digests. If two digests conflict and neither
//! has a majority, there is no telling which is right, so neither replica serves until a digest has
//! a majority. Raft continues in both cases, because it replicates entries and the log is intact.
//!
//! There are no false positives. At the same applied entry all replicas of a log hold the same
//! registry, so two different digests prove that a replica is faulty. A replica that lags, has just
//! started or has just installed a snapshot merely has fewer entries to compare.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::async_runtime::WatchReceiver;
use tokio::{sync::watch, time::sleep};

use super::divergence::{Comparison, DigestsByEntry, Divergence, judge};
use crate::{
    base::{ids::InstanceId, log},
    cluster::{
        Cluster,
        membership::{change::Leading, local_member::step_down},
        replication::proposer::WriteError,
        rpc::AskDigests,
    },
    storage::{Digests, raft_types::Member},
    telemetry::metrics::Metrics,
};

const COMPARE_INTERVAL: Duration = Duration::from_secs(1);

/// The shorter interval after a comparison that no majority has decided, because the deciding
/// responses may only have been late.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The most attempts to compare with a majority before an incarnation begins regardless. The other
/// voters may run a release whose digests are not comparable.
const ATTEMPTS_MAX: u32 = 5;

pub(crate) struct ConsistencyChecker<'a> {
    instance: InstanceId,
    /// Raft, the replica and the network. They are held as a `Leading`, which `step_down` needs.
    group: Leading<'a>,
    divergence: &'a watch::Sender<Divergence>,
    metrics: &'a Metrics,
}

impl<'a> ConsistencyChecker<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        let Cluster { instance, divergence, metrics, .. } = cluster;
        Self { instance: *instance, group: cluster.leading(), divergence: &divergence.0, metrics }
    }

    /// Runs until it is dropped. A diverged leader steps down.
    pub(crate) async fn run(self) -> Result<(), WriteError> {
        loop {
            if !self.group.state.stalls.is_catching_up() {
                self.compare().await;
            }
            let state = *self.divergence.borrow();
            match state {
                Divergence::Fits | Divergence::Contested { .. } => sleep(COMPARE_INTERVAL).await,
                Divergence::Suspect { .. } => sleep(RECHECK_INTERVAL).await,
                Divergence::Differs { .. } => {
                    step_down(&self.group).await;
                    sleep(COMPARE_INTERVAL).await;
                }
            }
        }
    }

    /// Compares this replica's digests with the voters' digests until the result is conclusive, at
    /// most [`ATTEMPTS_MAX`] times.
    pub(crate) async fn compare_until_conclusive(&self) {
        for _ in 0..ATTEMPTS_MAX {
            let verdict = self.compare().await;
            let suspect = matches!(*self.divergence.borrow(), Divergence::Suspect { .. });
            if verdict != Comparison::Nothing && !suspect {
                break;
            }
            sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Compares this replica's digests with the voters' digests once, and updates the divergence
    /// state.
    async fn compare(&self) -> Comparison {
        let installed = self.group.view.installed();
        let verdict = self.poll_voters().await;
        let replaced = self.group.view.installed() != installed;
        self.divergence.send_if_modified(|state| {
            // A result says nothing about a registry that a snapshot has replaced since.
            let next = if replaced { Divergence::default() } else { state.after(verdict) };
            let is_new = *state != next;
            if is_new {
                self.report_change(*state, next);
                if matches!(next, Divergence::Differs { .. }) {
                    // Stop publishing this replica's digests. While some voters are down, a wrong
                    // digest could take a correct replica out of service.
                    self.group.view.disown();
                }
            }
            *state = next;
            is_new
        });
        if replaced { Comparison::Nothing } else { verdict }
    }

    fn report_change(&self, before: Divergence, now: Divergence) {
        self.metrics.replicas_differ.set(i64::from(now.trouble().is_some()));
        match (before.trouble(), now.trouble()) {
            (_, Some(why)) => log::error!("leaving service: {why}"),
            (Some(_), None) => {
                log::info!("the registry agrees with the other instances again; back in service");
            }
            (None, None) => {}
        }
    }

    /// Fetches the voters' digests until a majority agrees or all have responded.
    async fn poll_voters(&self) -> Comparison {
        let (voter_sets, others) = self.voters();
        let requests = others.into_iter().map(|(id, member)| async move {
            let answer = self.group.network.ask(id, &member, AskDigests, RESPONSE_TIMEOUT).await;
            (id, answer)
        });
        let mut requests: FuturesUnordered<_> = requests.collect();
        let mut known = BTreeMap::new();
        loop {
            // Entries are applied meanwhile, so read the local digests again for each response.
            let mine = self.group.view.digests();
            let kind = mine.kind;
            known.entry(self.instance).or_insert_with(DigestsByEntry::new).extend(by_entry(mine));
            let verdict = judge(self.instance, &known, &voter_sets);
            if verdict == Comparison::Agrees {
                return verdict;
            }
            match requests.next().await {
                Some((id, Ok(theirs))) if theirs.kind == kind => {
                    known.insert(id, by_entry(theirs).collect());
                }
                Some((_, Ok(_))) => {}
                Some((id, Err(error))) => log::debug!(id = id.0, %error, "no digests"),
                None => return verdict,
            }
        }
    }

    /// Returns the voter sets (two during joint consensus), and the other voters by id.
    fn voters(&self) -> (Vec<BTreeSet<InstanceId>>, BTreeMap<InstanceId, Member>) {
        let states = self.group.raft.metrics();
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
