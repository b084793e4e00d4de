//! The oracle's checks of bootstrap and lost disks. A cluster is bootstrapped only once, and an
//! instance whose disk was lost or rolled back must never vote again under its id.

use std::collections::{BTreeMap, BTreeSet};

use emnetchain_common::base::ids::InstanceId;

/// How a disk lost its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// The disk was replaced with an empty disk.
    Lost,
    /// The disk was replaced with an older copy, which lacks data that the instance acknowledged.
    Older,
}

/// Tracks which disks hold the bootstrap entry (log index 0), and which instances have lost their
/// disks.
#[derive(Debug, Default)]
pub(crate) struct BootstrapCheck {
    /// The digest of the bootstrap entry on each disk that holds it.
    holders: BTreeMap<InstanceId, u64>,
    /// The instances whose logs were empty when they were last opened.
    empty: BTreeSet<InstanceId>,
    /// The instances that must not vote, with the reason.
    banned: BTreeMap<InstanceId, Loss>,
}

impl BootstrapCheck {
    /// Returns the instances whose disks hold the bootstrap entry.
    pub(crate) fn holders(&self) -> BTreeSet<InstanceId> {
        self.holders.keys().copied().collect()
    }

    /// Whether the log of an instance was empty when it was last opened.
    pub(crate) fn was_empty(&self, who: InstanceId) -> bool {
        self.empty.contains(&who)
    }

    /// Checks a bootstrap entry that an instance writes. Returns true if no disk held such an entry
    /// before, so that a new cluster begins.
    pub(crate) fn on_write(&mut self, who: InstanceId, entry: u64) -> Result<bool, String> {
        if let Some((other, _)) = self.holders.iter().find(|(_, known)| **known != entry) {
            return Err(format!("bootstrap: a cluster is founded once: {who:?} and {other:?}"));
        }
        let is_new = self.holders.is_empty();
        if is_new {
            self.banned.clear();
        }
        self.holders.insert(who, entry);
        Ok(is_new)
    }

    /// Records that an instance has opened its log. A crash may have lost its bootstrap entry.
    pub(crate) fn on_log_opened(&mut self, who: InstanceId, is_empty: bool) {
        self.empty.remove(&who);
        if is_empty {
            self.empty.insert(who);
            self.holders.remove(&who);
        }
        if self.holders.is_empty() {
            self.banned.clear(); // no disk remembers a cluster, so any instance may vote
        }
    }

    /// Records the loss of a disk. The instance must not vote again while any disk still holds the
    /// bootstrap entry, which names the lost store.
    pub(crate) fn on_disk_lost(&mut self, who: InstanceId, loss: Loss) {
        if loss == Loss::Lost {
            self.holders.remove(&who);
        }
        if !self.holders.is_empty() {
            self.banned.insert(who, loss);
        }
    }

    /// Checks that an instance is allowed to vote.
    pub(crate) fn on_vote(&self, who: InstanceId) -> Result<(), String> {
        match self.banned.get(&who) {
            Some(Loss::Lost) => Err(format!(
                "lost-disk: a store that was lost votes no more: it was that of {who:?}"
            )),
            Some(Loss::Older) => Err(format!(
                "rollback: a store that went back votes no more: it was that of {who:?}"
            )),
            None => Ok(()),
        }
    }
}
