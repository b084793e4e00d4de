//! [`ClusterStatus`]: roles, log positions and members as this instance sees them, for the operator
//! API and the metrics.

use std::{collections::BTreeMap, time::Duration};

use openraft::{ServerState, async_runtime::WatchReceiver};

use crate::{
    base::ids::InstanceId,
    cluster::{
        Cluster,
        liveness::lease::{CUT_OFF_AFTER, LOST_AFTER, silence_of},
    },
    registry::{Registry, Rules},
    storage::{ClusterId, raft_types::Member},
};

/// One instance's view of the cluster.
#[derive(Clone, Debug)]
pub struct ClusterStatus {
    /// The cluster.
    pub cluster: ClusterId,
    /// This instance.
    pub node: InstanceId,
    /// "leader", "follower", "candidate", "learner" or "shutdown".
    pub role: &'static str,
    /// The leader; `None` if this instance neither leads nor has heard from a leader recently.
    pub leader: Option<InstanceId>,
    /// The raft term.
    pub term: u64,
    /// The last entry in this instance's log.
    pub last_log_index: u64,
    /// The last entry applied to this instance's registry.
    pub applied_index: u64,
    /// The rules in force here.
    pub rules: Rules,
    /// The newest rules that this instance supports.
    pub newest_rules: Rules,
    /// The members by id.
    pub members: BTreeMap<InstanceId, ClusterMember>,
}

/// A member as this instance knows it.
#[derive(Clone, Debug)]
pub struct ClusterMember {
    /// Its address and store.
    pub member: Member,
    /// Whether it votes.
    pub voter: bool,
    /// How many entries the member lags behind. Only the leader knows, once the member has
    /// responded.
    pub lag: Option<u64>,
    /// The time since the member's last heartbeat or heartbeat response. Between followers, it is
    /// the time since the last announcement, which is sent every second. If a lagging follower has
    /// received nothing for seconds, the leader gives that time instead.
    pub silence: Option<Duration>,
    /// The newest rules that it last reported to support; `None` before its first handshake.
    pub newest_rules: Option<Rules>,
}

impl ClusterStatus {
    /// Returns how many more voters may fail without losing the quorum, counting silent voters as
    /// failed; `None` unless this instance is the leader.
    pub fn failure_tolerance(&self) -> Option<i64> {
        self.failure_tolerance_without(|_| false)
    }

    /// Like [`Self::failure_tolerance`], but also counts the voters that match as failed.
    pub(super) fn failure_tolerance_without(
        &self,
        is_failed: impl Fn(InstanceId) -> bool,
    ) -> Option<i64> {
        if self.leader != Some(self.node) || self.role != "leader" {
            return None;
        }
        let voters = self.members.iter().filter(|(_, member)| member.voter);
        let (all, heard) = voters.fold((0, 0), |(all, heard), (id, member)| {
            let is_heard = member.silence.is_some_and(|it| it <= CUT_OFF_AFTER);
            (all + 1, heard + i64::from(is_heard && !is_failed(*id)))
        });
        Some(heard - (all / 2 + 1))
    }
}

impl Cluster {
    /// Returns this instance's view of the cluster.
    pub fn status(&self) -> ClusterStatus {
        let states = self.raft.metrics();
        let now = states.borrow_watched();
        let last_log_index = now.last_log_index.unwrap_or(0);
        let lag = |id: u64| {
            let reached = now.replication.as_ref()?.get(&id)?.as_ref()?.index;
            Some(last_log_index.saturating_sub(reached))
        };
        let leads = now.state == ServerState::Leader;
        let snapshots = self.transfers().snapshots();
        let silence = |id: u64| {
            if leads && id == self.instance.0 {
                Some(Duration::ZERO)
            } else if leads {
                // A follower that answers only heartbeats is of no use to the quorum.
                let stall = self.local.stalls().of_follower(InstanceId(id)).stall;
                let is_stalled = stall > LOST_AFTER && !snapshots.contains_key(&InstanceId(id));
                let silence = silence_of(&now, id).or_else(|| self.lease.silence());
                silence.max(is_stalled.then_some(stall))
            } else if now.current_leader == Some(id) {
                self.lease.silence().or_else(|| self.handshaker.peers().silence(InstanceId(id)))
            } else {
                self.handshaker.peers().silence(InstanceId(id))
            }
        };
        // The last known leader may have been replaced long ago.
        let is_heard = self.lease.silence().is_some_and(|it| it <= CUT_OFF_AFTER);
        let membership = now.membership_config.membership();
        let members = membership.nodes().map(|(id, member)| {
            let voter = membership.voter_ids().any(|voter| voter == *id);
            let (member, lag, silence) = (member.clone(), lag(*id), silence(*id));
            let id = InstanceId(*id);
            let newest_rules = self.newest_rules(id);
            (id, ClusterMember { member, voter, lag, silence, newest_rules })
        });
        ClusterStatus {
            cluster: self.cluster,
            node: self.instance,
            role: role(now.state),
            leader: now.current_leader.filter(|_| leads || is_heard).map(InstanceId),
            term: now.current_term,
            last_log_index,
            applied_index: now.last_applied.as_ref().map_or_default(|id| id.index),
            rules: self.view().read(Registry::rules),
            newest_rules: self.handshaker.newest_rules(),
            members: members.collect(),
        }
    }
}

fn role(state: ServerState) -> &'static str {
    match state {
        ServerState::Candidate => "candidate",
        ServerState::Follower => "follower",
        ServerState::Leader => "leader",
        ServerState::Learner => "learner",
        ServerState::Shutdown => "shutdown",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the leader's view of voters and learners, each with the milliseconds since it was
    /// heard.
    fn status(members: &[(bool, Option<u64>)]) -> ClusterStatus {
        let members = (1..).zip(members).map(|(id, (voter, silence))| {
            let (member, voter) = (Member::default(), *voter);
            let silence = silence.map(Duration::from_millis);
            let (lag, newest_rules) = (None, None);
            (InstanceId(id), ClusterMember { member, voter, lag, silence, newest_rules })
        });
        ClusterStatus {
            cluster: ClusterId(1),
            node: InstanceId(1),
            role: "leader",
            leader: Some(InstanceId(1)),
            term: 1,
            last_log_index: 1,
            applied_index: 1,
            rules: Rules::NEWEST,
            newest_rules: Rules::NEWEST,
            members: members.collect(),
        }
    }

    #[test]
    fn failure_tolerance_counts_responsive_voters_beyond_the_quorum() {
        let (here, late, never) = ((true, Some(1500)), (true, Some(1501)), (true, None));
        let learner = (false, Some(0));
        for (members, expected) in [
            (&[here][..], 0),
            (&[here, here], 0),
            (&[here, late], -1),
            (&[here, here, here], 1),
            (&[here, here, late, learner], 0),
            (&[here, never, late, learner], -1),
            (&[here, here, here, here], 1),
            (&[here, here, here, here, here], 2),
            (&[here, here, late, late, never], -1),
        ] {
            assert_eq!(status(members).failure_tolerance(), Some(expected), "{members:?}");
        }
        let led = ClusterStatus { leader: Some(InstanceId(2)), ..status(&[here]) };
        assert_eq!(led.failure_tolerance(), None);
        let candidate = ClusterStatus { role: "candidate", ..status(&[here]) };
        assert_eq!(candidate.failure_tolerance(), None);
    }

    #[test]
    fn every_role_has_its_name() {
        let states = [
            (ServerState::Candidate, "candidate"),
            (ServerState::Follower, "follower"),
            (ServerState::Leader, "leader"),
            (ServerState::Learner, "learner"),
            (ServerState::Shutdown, "shutdown"),
        ];
        for (state, name) in states {
            assert_eq!(role(state), name);
        }
    }
}
