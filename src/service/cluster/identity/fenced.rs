//! Fencing state that this instance learns from its peers: that its data directory has lost votes
//! and must not be used again, or that it was removed from the cluster.

use crate::{
    base::ids::{HistoryId, InstanceId, StoreId},
    cluster::rpc::progress::Progress,
};

/// Why this instance cannot go on with its data directory.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FenceReason {
    /// The disk was lost or replaced: the raft id belongs to another store, or has served clients
    /// although this store is empty.
    #[error(
        "the data directory is empty or new, but instance {by} has a different store recorded \
         for node id {me}{}: the disk was lost or replaced, and its votes with it, so node id \
         {me} cannot be reused. If instance {me} is running elsewhere, only this process is at \
         fault: leave it stopped. Otherwise give it an empty data directory and an unused node \
         id: on a member, `EMNetChain cluster add` it, `EMNetChain cluster promote` it when it \
         has caught up, and `EMNetChain cluster remove {me}`; or keep its configuration, empty \
         its data directory, and run `EMNetChain cluster replace {me}` on a member",
        .recorded.map_or_default(|store| format!(" ({store})")),
        by = by.0, me = me.0
    )]
    Lost {
        /// This instance.
        me: InstanceId,
        /// The peer that reported the loss.
        by: InstanceId,
        /// The store that is recorded for the raft id.
        recorded: Option<StoreId>,
    },
    /// The data directory is a copy. If `held` is behind `remembered`, the store holds less than it
    /// has acknowledged. Otherwise the copy is up to date, but its original is still running.
    #[error("{}", copy_text(*me, *by, *store, held, remembered))]
    RolledBack {
        /// This instance.
        me: InstanceId,
        /// The peer that remembers the acknowledgement.
        by: InstanceId,
        /// The store.
        store: StoreId,
        /// The vote and the last log id that the store holds.
        held: Progress,
        /// The vote and the log id that the peer remembers this store acknowledging.
        remembered: Progress,
    },
    /// A member has a different history id, so it was bootstrapped separately.
    #[error(
        "the data directory has history {mine}, and instance {by} has history {theirs} under the \
         same cluster id: they were bootstrapped separately and must not merge; stop the one \
         whose data is not wanted, and give it an empty data directory and an unused node id"
    , by = by.0)]
    History {
        /// The peer with the different history id.
        by: InstanceId,
        /// This instance's history id.
        mine: HistoryId,
        /// The peer's history id.
        theirs: HistoryId,
    },
}

fn copy_text(
    InstanceId(me): InstanceId,
    InstanceId(by): InstanceId,
    store: StoreId,
    held: &Progress,
    remembered: &Progress,
) -> String {
    if !held.is_behind(remembered) {
        return format!(
            "the data directory is a copy of a running instance: instance {me} is running \
             elsewhere with the same store ({store}), and answers instance {by}; leave this \
             process stopped, or empty its data directory and add it under an unused node id, with \
             a certificate of its own (see deploy/instances.md)"
        );
    }
    format!(
        "the data directory is an older copy: it holds {held}, but instance {by} remembers that \
         this store ({store}) acknowledged {remembered}; it has lost acknowledged votes or \
         entries, so it cannot safely rejoin. If instance {me} is running elsewhere, only this \
         process is at fault: leave it stopped. Otherwise give it an empty data directory and an \
         unused node id: on a member, `EMNetChain cluster add` it, `EMNetChain cluster promote` \
         it when it has caught up, and `EMNetChain cluster remove {me}`; or keep its \
         configuration, empty its data directory, and run `EMNetChain cluster replace {me}` on a \
         member"
    )
}

/// The facts that this instance has learnt about itself from its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FenceState {
    /// Why this instance must not continue with its data directory; `None` if it may.
    pub turned: Option<FenceReason>,
    /// The index of the entry that removed this instance from the cluster, and the instance that
    /// reported the removal.
    pub removed: Option<(u64, InstanceId)>,
}
