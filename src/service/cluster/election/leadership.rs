//! Keeps the leadership with a voter that can commit and serve the most instances. At each tick,
//! every instance renews its report, and the leader applies the rule of `succession` to the reports
//! of the other voters.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::{ServerState, async_runtime::WatchReceiver};
use tokio::time::timeout;

use super::{
    prober::known_peer,
    succession::{Handover, HandoverReason, Succession, Successor},
};
use crate::{
    base::{clock, ids::InstanceId, log},
    cluster::{
        Cluster,
        liveness::{connectivity::PeerReport, lease::FRESH, ticker::LOOK_EVERY},
        membership::{
            change::{is_leaving, transfer::Urgency},
            local_member::is_quorum,
        },
        replication::proposer::{EntryWriter as _, WriteError},
        status::peer_faults::FaultLog,
    },
    registry::Command,
};

/// A write to the log is unusually slow after this long, unless recent syncs were about as slow.
const SUSPICIOUS_WRITE: Duration = Duration::from_millis(300);

pub(crate) struct Leadership<'a>(&'a Cluster);

impl<'a> Leadership<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        Self(cluster)
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(self) -> Result<(), WriteError> {
        let (mut succession, mut faults) = (Succession::default(), FaultLog::default());
        // A handover runs concurrently with this loop, so that the reports stay fresh. At most one
        // handover is in progress.
        let mut handovers = FuturesUnordered::new();
        let mut was_disk_suspicious = false;
        loop {
            tokio::select! {
                biased;
                Some(()) = handovers.next() => continue,
                () = self.0.ticker.next() => {}
            }
            let own = self.renew_report(succession.is_resting(clock::now()));
            faults.update(self.0, &own);
            let may_give_way = handovers.is_empty() && self.0.network.patience().gives_way;
            let successors = if may_give_way { self.successors() } else { Vec::new() };
            let stuck = self.0.disk.log.stuck().unwrap_or_default();
            let mut progress = self.0.local.stalls().of_quorum().unwrap_or_default();
            progress.lag.stall = progress.lag.stall.max(stuck);
            let committed = self.0.raft.metrics().borrow_watched().cluster_committed;
            let committed = committed.map(|id| id.index);
            if let Some(handover) =
                succession.decide(&own, progress, committed, &successors, clock::now())
            {
                handovers.push(self.give_way(handover));
            }
            let is_disk_suspicious = self.is_disk_suspicious();
            if is_disk_suspicious && !was_disk_suspicious && !successors.is_empty() {
                // An idle disk looks healthy. This entry makes the followers' disks show whether
                // they have stalled too. Its outcome does not matter.
                drop(timeout(LOOK_EVERY / 10, self.0.local.write(None, vec![Command::Tick])).await);
            }
            was_disk_suspicious = is_disk_suspicious;
        }
    }

    fn is_disk_suspicious(&self) -> bool {
        let log = &self.0.disk.log;
        log.pending() > Some(SUSPICIOUS_WRITE.max(2 * log.recent()))
    }

    /// Samples Raft's state, and renews and returns the status report that this instance sends to
    /// the other members.
    fn renew_report(&self, is_resting: bool) -> PeerReport {
        let cluster = self.0;
        let (log, me) = (&cluster.disk.log, cluster.instance);
        let is_eligible = cluster.local_member().may_campaign()
            && log.stuck().is_none()
            && cluster.divergence.0.borrow().trouble().is_none();
        let (leader, membership) = {
            let states = cluster.raft.metrics();
            let now = states.borrow_watched();
            let commit_time = cluster.connectivity().own_report().commit_time;
            cluster.local.stalls().sample(&now, cluster.transfers(), commit_time, |ids| {
                is_quorum(&now.membership_config, |id| ids.contains(&id))
            });
            let is_heard = now.state == ServerState::Leader
                || cluster.lease.silence().is_some_and(|silence| silence <= FRESH);
            let leader = now.current_leader.filter(|_| is_heard);
            (leader.map(|id| (now.current_term, InstanceId(id))), now.membership_config.clone())
        };
        let others = membership.membership().nodes().map(|(id, _)| InstanceId(*id));
        // Until a learner's log reaches its own addition, the addresses in that log may be out of
        // date. Its failures to connect are then no faults, and must not favour any voter.
        let is_member = membership.membership().get_node(&me.0).is_some();
        let others = others.filter(|id| *id != me && is_member);
        let peers: Vec<_> = others.map(|id| known_peer(&cluster.handshaker, id)).collect();
        let sync_time = log.recent().max(log.pending().unwrap_or_default());
        let is_quorum = |ids: &BTreeSet<InstanceId>| is_quorum(&membership, |id| ids.contains(&id));
        let probe_time = cluster.connectivity().probe_time(me, is_quorum);
        let report = PeerReport {
            leader,
            is_eligible,
            is_resting,
            sync_time,
            probe_time,
            ..PeerReport::default()
        };
        cluster.connectivity().assess(me, &peers, is_quorum, report);
        cluster.connectivity().own_report()
    }

    /// Returns the other voters that are not being removed and have a recent status report; none
    /// unless this instance leads.
    fn successors(&self) -> Vec<Successor> {
        let cluster = self.0;
        let replication = cluster.raft.metrics().borrow_watched().replication.clone();
        let Some(replication) = replication else { return Vec::new() };
        let mut reports = cluster.connectivity().reports();
        let voters = cluster.raft.voter_ids().filter(|id| !is_leaving(&cluster.raft, *id));
        let successors = voters.map(InstanceId).filter(|id| *id != cluster.instance).map(|id| {
            let report = reports.remove(&id)?;
            let matched = replication.get(&id.0).copied().flatten().map(|last| last.index);
            Some(Successor {
                id,
                report,
                matched,
                delay: cluster.local.stalls().of_follower(id).delay,
            })
        });
        successors.flatten().collect()
    }

    async fn give_way(&self, (to, reason): Handover) {
        let (urgency, why) = match reason {
            HandoverReason::NoQuorum => {
                (Urgency::Forced, "this instance is not connected to a quorum in both directions")
            }
            HandoverReason::Stalled if self.0.disk.log.stuck().is_some() => {
                (Urgency::Forced, "this instance's disk has stalled")
            }
            HandoverReason::Stalled => (
                Urgency::Forced,
                "this instance's entries reach no quorum in time, although the disks work",
            ),
            HandoverReason::FewerInstances => {
                (Urgency::Orderly, "the successor is connected to more instances")
            }
        };
        log::warn!(successor = to.0, "handing the leadership to instance {}: {why}", to.0);
        self.0.metrics.raft_handovers.with_label_values(&[reason.label()]).inc();
        if let Err(error) = self.0.leading().hand_over(to, urgency).await {
            log::warn!(successor = to.0, %error, "the leadership was not handed over");
        }
    }
}
