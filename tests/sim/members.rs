//! The cluster's membership: tracks it from the log entries, and simulates an operator who changes
//! it during faults.

use std::collections::{BTreeMap, BTreeSet};

use emnetchain_common::base::ids::InstanceId;
use emnetchain_service::{
    cluster::membership::change::Change,
    storage::raft_types::{LogId, Member},
};
use openraft::Membership;

use crate::world::{Event, World};

/// The limit on instances in one run, removed instances included.
const INSTANCES_MAX: usize = 7;

/// No instance is added while the cluster has this many members.
const VOTERS_MAX: usize = 5;

/// How many initial members must stay, because a new instance finds the cluster through them.
const INITIAL_MEMBERS_MIN: usize = 2;

/// The membership in one log entry.
#[derive(Clone, Debug, Default)]
struct Config {
    /// One set of voters, or two during a change. A quorum needs a majority of each set.
    voters: Vec<BTreeSet<u64>>,
    all: BTreeSet<u64>,
}

impl Config {
    fn is_majority(&self, of: &BTreeSet<u64>) -> bool {
        let majority = |set: &BTreeSet<u64>| 2 * set.intersection(of).count() > set.len();
        !self.voters.is_empty() && self.voters.iter().all(majority)
    }
}

/// The committed membership, and the changes that have been proposed since.
#[derive(Clone, Debug, Default)]
pub(crate) struct Members {
    /// The uncommitted memberships, by log index. Different leaders may have used the same index.
    configs: BTreeMap<u64, BTreeMap<LogId, Config>>,
    committed: Config,
}

impl Members {
    /// Records a membership that a leader has written. In Raft it takes effect at once, before it
    /// is committed.
    pub(crate) fn on_propose(&mut self, id: LogId, members: &Membership<u64, Member>) {
        let voters = members.get_joint_config().clone();
        let config = Config { voters, all: members.nodes().map(|(id, _)| *id).collect() };
        self.configs.entry(id.index).or_default().insert(id, config);
    }

    /// Records that a membership entry is committed.
    pub(crate) fn on_commit(&mut self, id: LogId) {
        let known = self.configs.get(&id.index).and_then(|configs| configs.get(&id));
        self.committed = known.expect("it was written before").clone();
        self.configs = self.configs.split_off(&(id.index + 1));
    }

    /// Whether these instances are a quorum of any membership that a leader may be using. A leader
    /// uses the last membership in its log, committed or not.
    pub(crate) fn is_majority(&self, of: &BTreeSet<u64>) -> bool {
        let proposed = self.configs.values().flat_map(BTreeMap::values);
        proposed.chain([&self.committed]).any(|config| config.is_majority(of))
    }

    /// Whether these instances are a quorum of every membership that a leader may be using.
    pub(crate) fn is_sure_majority(&self, of: &BTreeSet<u64>) -> bool {
        let mut proposed = self.configs.values().flat_map(BTreeMap::values);
        self.committed.is_majority(of) && proposed.all(|config| config.is_majority(of))
    }

    /// Whether these instances are a quorum of the committed membership.
    pub(crate) fn is_committed_majority(&self, of: &BTreeSet<u64>) -> bool {
        self.committed.is_majority(of)
    }

    /// Returns the committed members, learners included.
    pub(crate) fn all(&self) -> BTreeSet<InstanceId> {
        self.committed.all.iter().map(|id| InstanceId(*id)).collect()
    }

    /// Returns the committed voters.
    pub(crate) fn voters(&self) -> BTreeSet<InstanceId> {
        self.committed.voters.iter().flatten().map(|id| InstanceId(*id)).collect()
    }
}

impl World {
    /// Requests a random membership change: to add a learner, promote it, or remove a member.
    pub(crate) fn change_members(&mut self) {
        if !self.injects_faults {
            return;
        }
        self.schedule(1_000, 6_000, Event::ChangeMembers);
        let members = self.oracle.members();
        let (all, voters) = (members.all(), members.voters());
        let learners: Vec<_> = all.difference(&voters).copied().collect();
        let initial_members = all.iter().filter(|id| self.initial_members.contains(id)).count();
        let dispensable = |id: &&InstanceId| {
            initial_members > INITIAL_MEMBERS_MIN || !self.initial_members.contains(id)
        };
        let removable: Vec<_> = all.iter().filter(dispensable).copied().collect();
        match self.rng.below(3) {
            0 if self.instances.len() < INSTANCES_MAX && all.len() < VOTERS_MAX => {
                let instance = self.add_instance();
                let member = Member::at(format!("instance-{}:1", instance.0));
                self.request_change(Change::Add { instance, member });
            }
            1 if !learners.is_empty() => {
                let learner = self.rng.pick(&learners);
                self.request_change(Change::Promote(learner));
            }
            2 if voters.len() > 3 && !removable.is_empty() => {
                let leaves = self.rng.pick(&removable);
                self.request_change(Change::Remove(leaves));
            }
            _ => {}
        }
    }

    /// Requests a change at a random instance. The request may fail; its result only goes into the
    /// trace.
    pub(crate) fn request_change(&mut self, change: Change) {
        let at = self.any_instance();
        let oracle = self.oracle.clone();
        self.instances[&at].spawn(|cluster| async move {
            let changed = cluster.change(change.clone()).await;
            oracle.note(format!("{change:?}: {changed:?}"));
        });
    }

    /// Handles instances that were just removed from the cluster. Half of them are stopped. The
    /// rest keep running, as when an operator is late.
    pub(crate) fn retire(&mut self) {
        self.schedule(500, 3_000, Event::Retire);
        let members = self.oracle.members().all();
        for (id, instance) in &mut self.instances {
            if instance.set_member(members.contains(id)) && instance.is_running() {
                let runs_on = self.rng.percent(50);
                let what = if runs_on { "runs on" } else { "is stopped" };
                self.oracle.note(format!("{id:?} is removed, and {what}"));
                if !runs_on {
                    instance.crash();
                }
            }
        }
    }
}
