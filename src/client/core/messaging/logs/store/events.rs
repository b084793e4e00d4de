//! The events by which the log store tells the other parts what has changed. The store calls no
//! other part, so these events are the only way in which a change to a log has further effects.

use std::ops::Range;

use super::LocalTime;
use crate::{
    base::ids::{MemberId, Part},
    wire::delivery::{LogOffset, MessageLogId},
};

/// A change to a log that concerns the receiver or the exchanges with the neighbours.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LogChange {
    /// The log may have new entries to deliver or forward, or new progress to report.
    Updated,
    /// The addressed chunk at `position` has reached its recipient. `from` is the side that
    /// reported this and need not be told, or `None` if this node is the recipient.
    Receipt { position: LogOffset, from: Option<Part> },
    /// The entry at this position was evicted, or its receipt was withheld. The receipt must no
    /// longer be passed on.
    ReceiptDropped(LogOffset),
    /// The log was dormant, and is in use again.
    Woken,
    /// The whole log was removed from the store. Every part must drop its state for the log.
    /// `has_unread` if the receiver had not processed all its entries.
    Forgotten { has_unread: bool },
}

/// A change that concerns the flow control or the outcomes of this node's own messages.
#[derive(Debug)]
pub(crate) enum SenderFeedback {
    /// A neighbour has taken this node's log up to this position.
    Acked(LogOffset),
    /// An entry of this node's log has become stable, which frees `cost` bytes of the window.
    Stable {
        cost: usize,
        unmet: Option<UnmetMessage>,
    },
    /// The addressed chunk at this position of this node's log has reached its recipient.
    Receipt(LogOffset),
    Losses(LossSnapshot),
    /// The newest entry of a log leaves a message incomplete that counts as large.
    LargeInProgress {
        log: MessageLogId,
        stamp: u64,
        length: usize,
    },
    /// This log has no large message in progress.
    NoLargeInProgress(MessageLogId),
}

/// An addressed message that has become stable without a receipt from its recipient.
#[derive(Debug)]
pub(crate) struct UnmetMessage {
    pub(crate) last_chunk: LogOffset,
    pub(crate) to: MemberId,
    pub(crate) date: LocalTime,
}

/// The losses reported for this node's log at one moment. The fields are copies of the log's
/// fields of the same names, with positions converted to message numbers.
#[derive(Debug)]
pub(crate) struct LossSnapshot {
    pub(crate) lost: Range<u64>,
    pub(crate) doubt: u64,
    pub(crate) missed: Range<u64>,
    /// Both sides have confirmed that the doubted messages below this number were processed.
    pub(crate) confirmed: u64,
    pub(crate) stable: u64,
    pub(crate) end: u64,
}
