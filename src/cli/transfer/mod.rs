//! `EMNetChain send` and `EMNetChain receive`, on the public API of [`emnetchain_client::client`].
//! `src/cli/transfer/protocol.md` has the protocol.
//!
//! The sender broadcasts an offer, and then the blocks that receivers ask for. Both sides repeat
//! their state every second, so the first pass, a late start and a resumption are the same case.
//!
//! - Both sides: the messages (`message`), the files in a transfer (`list`), their digests
//!   (`content`), which of them are private (`access`), sets of blocks (`blocks`), safe names
//!   (`name`), the room (`room`), and the output (`screen`).
//! - `send` lists its arguments (`walk`), reads them (`gather`), serves them as blocks (`source`),
//!   and follows its receivers (`upload`).
//! - `receive` follows its senders. An offer (`incoming`) has files (`batch`), each of which
//!   arrives (`download`) under a temporary name (`draft`), and gets its place in `inbox` once it
//!   is synced (`saving`).

mod access;
mod batch;
mod blocks;
mod content;
mod download;
mod draft;
mod gather;
mod inbox;
mod incoming;
mod list;
mod message;
mod name;
pub(super) mod receive;
mod room;
mod saving;
mod screen;
pub(super) mod send;
mod source;
mod upload;
mod walk;

use std::time::Duration;

use emnetchain_client::client::{MemberId, MemberKey, NodeEvent, Status, Trouble};
use emnetchain_common::base::sanitise::plain;
use tokio::time::{Interval, MissedTickBehavior};

use self::{message::TransferMessage, screen::TransferScreen};
use super::failure::Failure;

/// The interval of offers and reports.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// What waits in memory while the command waits for its disk. The default is sized for messages
/// that are much larger than a block.
const EVENT_QUEUE_BYTES: usize = 8 << 20;

/// Returns a timer that skips missed ticks. Silence is counted in its ticks, so a process that was
/// suspended does not take its peers for dead.
fn heartbeats() -> Interval {
    let mut interval = tokio::time::interval(HEARTBEAT);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

/// Returns the transfer message in an event, with its sender and, if that is verified, its key.
/// Reports trouble with the service.
///
/// # Errors
/// If the node has ended.
fn message_of<'a>(
    event: Option<&'a NodeEvent>,
    screen: &TransferScreen,
) -> Result<Option<(MemberId, MemberKey, TransferMessage<'a>)>, Failure> {
    match event {
        Some(NodeEvent::Message { from: Some(from), key: Some(key), bytes, .. }) => {
            Ok(TransferMessage::decode(bytes).map(|message| (*from, *key, message)))
        }
        Some(NodeEvent::Status(Status { trouble: Some(trouble), .. })) => {
            screen.warn(&plain(&format!("{trouble}; retrying")));
            Ok(None)
        }
        Some(NodeEvent::Refused(trouble)) if trouble.code == Trouble::CRASHED => {
            Err(Failure::internal(trouble))
        }
        Some(NodeEvent::Refused(trouble)) => {
            Err(Failure::unavailable(format!("the service refuses this node: {trouble}")))
        }
        // A gap needs no action: the next report asks for whatever is missing.
        Some(_) => Ok(None),
        None => Err(Failure::internal("the node has ended")),
    }
}
