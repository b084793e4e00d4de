//! The errors of sending and flushing.

use crate::client::{SendFailed, core::multicast::LossTally};

/// Why a message was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The message is too large for this way of sending.
    #[error("the message has {size} bytes, over the limit of {limit}")]
    #[non_exhaustive]
    TooLarge {
        /// Its size in bytes.
        size: usize,
        /// The limit.
        limit: usize,
    },
    /// The send buffer is full, and the call may not wait. Try again later.
    #[error("the send buffer is full")]
    Full,
    /// The node has stopped: it was closed or refused, or its runtime shut down.
    #[error("the node has ended")]
    Ended,
}

impl SendError {
    pub(super) fn check_size(bytes: Vec<u8>, limit: usize) -> Result<Vec<u8>, Self> {
        let size = bytes.len();
        if size > limit { Err(Self::TooLarge { size, limit }) } else { Ok(bytes) }
    }

    pub(super) fn of_link(error: SendFailed) -> Self {
        match error {
            SendFailed::TooLarge(size) => {
                Self::TooLarge { size, limit: crate::base::limits::LINK_MESSAGE_BYTES_MAX }
            }
            SendFailed::NoNeighbour | SendFailed::Ended => Self::Ended,
        }
    }
}

/// Why a flush cannot confirm that all messages since the last flush were delivered. If there are
/// several reasons, it is the first of these, and `messages` counts them all. A count is an
/// estimate if several nodes have missed different messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DeliveryError {
    /// An addressee has missed messages, or may have: it did not read them, it was cut off for too
    /// long, a gap in the chain stayed open, or it uses the earlier API, which takes 1,200 bytes.
    #[error("messages that have not reached every addressee: {messages}")]
    #[non_exhaustive]
    Lost {
        /// How many.
        messages: u64,
    },
    /// Messages for one member have not met it: it is not in the chain, or cannot be reached
    /// because an older client or an open gap is in between.
    #[error("messages whose addressee is absent, or beyond an older client: {messages}")]
    #[non_exhaustive]
    NotReceived {
        /// How many.
        messages: u64,
    },
    /// There was no other node.
    #[error("messages that were dropped because the node was alone: {messages}")]
    #[non_exhaustive]
    Alone {
        /// How many.
        messages: u64,
    },
    /// No loss is known, but the chain has an older client, beyond which messages travel hop by hop
    /// and are not confirmed.
    #[error("delivery is unconfirmed beyond an older client in the chain")]
    Unconfirmed,
    /// The node's runtime was shut down, so the fate of its messages is unknown.
    #[error("the node's runtime was shut down")]
    Aborted,
}

impl DeliveryError {
    pub(super) fn check(tally: LossTally) -> Result<(), Self> {
        let messages = tally.lost.saturating_add(tally.not_received + tally.alone);
        match tally {
            LossTally { lost: 1.., .. } => Err(Self::Lost { messages }),
            LossTally { not_received: 1.., .. } => Err(Self::NotReceived { messages }),
            LossTally { alone: 1.., .. } => Err(Self::Alone { messages }),
            LossTally { is_unconfirmed: true, .. } => Err(Self::Unconfirmed),
            LossTally { .. } => Ok(()),
        }
    }
}
