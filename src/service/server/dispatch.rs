//! Passes the outcome of an applied entry to this instance's sessions.

use super::{members::MemberLists, outbox::Outbox};
use crate::registry::Applied;

/// Dispatches all effects of an entry. The order matters: a signal must not reach a client before
/// the update that announces its link.
pub(crate) fn dispatch_outcome(outcome: &Applied, outbox: &Outbox, members: &MemberLists) {
    outbox.record_refusals(&outcome.refusals);
    outbox.dispatch_with_keys(&outcome.effects, &outcome.certifications, &outcome.introduced_keys);
    outbox.dispatch(&outcome.deferred);
    members.publish(&outcome.member_changes, &outcome.room_changes);
}
