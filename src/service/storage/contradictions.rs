//! Cross-checks the log, snapshot and image of a data directory. Applied entries are never revoked
//! and votes never decrease, so parts that disagree come from different clusters, directories or
//! points in time.

use super::Identity;
use crate::{
    base::ids::StoreId,
    storage::raft_types::{LogId, SnapshotMeta},
};

/// Returns an error message if `at`, the last entry of an image or a snapshot, differs from `own`,
/// the log's entry at the same index.
pub(super) fn contradiction(at: LogId, own: Option<LogId>) -> Option<String> {
    let own = own.filter(|own| *own != at)?;
    Some(format!(
        "it was written after entry {at}, and the raft log has {own} there: they come from \
         different histories"
    ))
}

/// Returns an error message if the log's vote was rolled back. `vote` is the term of that vote, and
/// `newest` is the last entry in the log, image or snapshot. A vote is saved before the first entry
/// of its term, so no entry can have a later term.
pub(super) fn older_vote(vote: u64, newest: Option<LogId>) -> Option<String> {
    let newest = newest.filter(|newest| newest.committed_leader_id().term > vote)?;
    let term = newest.committed_leader_id().term;
    Some(format!(
        "the last vote in it is of term {vote}, and entry {newest} is here, which came after a \
         vote of term {term}: the raft log, or its file `state`, is an older copy"
    ))
}

/// Returns an error message if the log's store id `own` differs from the id in the identity file,
/// or in the membership of the image or snapshot. The store id of a raft member never changes.
pub(super) fn other_store<'a>(
    identity: Identity,
    known: impl IntoIterator<Item = &'a SnapshotMeta>,
    own: Option<StoreId>,
) -> Option<String> {
    let own = own?;
    let member = |at: &SnapshotMeta| {
        at.last_membership.membership().get_node(&identity.node.0).and_then(|member| member.store)
    };
    let mut stores = identity.store.into_iter().chain(known.into_iter().filter_map(member));
    stores.find(|known| *known != own).map(|known| {
        format!(
            "the raft log is of store {own}, and this instance is store {known}: `raft` belongs \
             to another data directory. If the original still exists, put it back"
        )
    })
}
