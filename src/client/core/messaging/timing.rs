//! The timeouts and intervals of messaging. They are chosen to fit two promises of the manual: a
//! member may be absent for 30 s without missing messages, and a link may take 15 s to come up.

use std::time::Duration;

use crate::base::limits::LINK_DELIVERY_TIMEOUT;

/// How long a member that has fallen silent is still owed messages. It is also how long a node
/// waits for a peer that shows no progress.
pub(super) const ABSENCE_MAX: Duration = Duration::from_secs(30);
/// The time within which a broken chain is usually repaired, or a new link usually comes up.
pub(super) const REPAIR_TIME: Duration = Duration::from_secs(5);
/// How long stable entries are kept in the history. It exceeds [`ABSENCE_MAX`], because a member
/// that returns at the last moment still needs time to link.
pub(super) const HISTORY_TIME: Duration = ABSENCE_MAX.saturating_add(REPAIR_TIME.saturating_mul(2));
/// The longest wait for the remainder of a message. It is the time that the largest message, 16
/// MiB, takes at 224 kbit/s.
pub(super) const TRANSFER_TIME_MAX: Duration = Duration::from_secs(600);
/// The time within which a frame is assumed to cross a chain that has no broken link.
pub(super) const TRANSIT_TIME: Duration = Duration::from_secs(1);
/// A node that has or expects a neighbour wakes up at least this often. If twice this time passes
/// between two turns, the node concludes that its process was paused.
pub(super) const TICK_INTERVAL: Duration = Duration::from_secs(2);
/// The least time between two batches of acknowledgements on a link.
pub(super) const ACK_INTERVAL: Duration = Duration::from_millis(10);
/// How often a lasting condition is announced or checked again: for example, that the application
/// reads slowly, or which key a member has.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum time between two presence queries, or between two key requests. The service allows a
/// session ten messages a second.
pub(super) const REQUEST_INTERVAL: Duration = Duration::from_millis(125);
/// The polling interval while messages are waiting, for example for the service to give a different
/// answer to a request.
pub(super) const RETRY_INTERVAL: Duration = REQUEST_INTERVAL.saturating_mul(2);
/// How long an addressed message waits for the best path, such as a link to its recipient, before
/// it takes a worse path.
pub(super) const DETOUR_WAIT: Duration = Duration::from_secs(2);
/// How long the service may take to answer before a flush stops waiting for news of a recipient, or
/// an unreliable message stops waiting for its recipient's key.
pub(super) const ANSWER_WAIT: Duration = DETOUR_WAIT.saturating_add(TRANSIT_TIME);
/// An unanswered presence query is sent again after this time, because a congested connection to
/// the service may have dropped it.
pub(super) const QUESTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The tolerance for timestamps in signatures, which is needed because the service's clock advances
/// in steps.
pub(super) const SIGNED_TIME_MARGIN: Duration = Duration::from_secs(1);

// The timeouts must nest. A sender must not give up while the chain is being repaired and a slow
// reader's `Busy` frame is still on its way. A side must not count as broken before a dropped
// presence query has been repeated and answered.
const _: () = {
    assert!(
        LINK_DELIVERY_TIMEOUT.as_secs() + 2 * REFRESH_INTERVAL.as_secs() < ABSENCE_MAX.as_secs()
    );
    assert!(QUESTION_TIMEOUT.as_secs() + ANSWER_WAIT.as_secs() < LINK_DELIVERY_TIMEOUT.as_secs());
};
