//! The errors of sending and flushing.

use std::collections::BTreeSet;

use crate::{
    base::ids::MemberId,
    client::{SendFailed, core::messaging::LossTally, send_error::SendError},
};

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
/// several reasons, it is the first of `Lost`, `NotConfirmed`, `NotReceived` and `Alone`, and
/// `messages` counts them all. A count is an estimate if several nodes have missed different ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DeliveryError {
    /// An addressee has missed messages: it was away for too long, did not read them, or takes no
    /// such message.
    #[error("messages that have not reached every addressee: {messages}")]
    #[non_exhaustive]
    Lost {
        /// How many.
        messages: u64,
    },
    /// Messages for one member will not reach it: it has left, or never was in the chain.
    #[error("messages whose addressee is not in the chain: {messages}")]
    #[non_exhaustive]
    NotReceived {
        /// How many.
        messages: u64,
        /// See [`Self::is_expected`].
        is_expected: bool,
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
    /// Messages have not arrived, and still may: their addressee is absent or beyond an older
    /// client, or a gap in the chain has stayed open. Sending them again may double them.
    #[error("messages that are unconfirmed, and may still arrive: {messages}")]
    #[non_exhaustive]
    NotConfirmed {
        /// How many.
        messages: u64,
        /// See [`Self::is_expected`].
        is_expected: bool,
    },
}

impl DeliveryError {
    /// Returns whether no member that the program could count on has missed a message: the node was
    /// alone, an older client confirms nothing, or each addressee had just left or the program had
    /// read its [`Left`](crate::client::NodeEvent::Left). A program that ends may ignore it.
    pub fn is_expected(self) -> bool {
        match self {
            Self::NotReceived { is_expected, .. } | Self::NotConfirmed { is_expected, .. } => {
                is_expected
            }
            Self::Alone { .. } | Self::Unconfirmed => true,
            Self::Lost { .. } | Self::Aborted => false,
        }
    }

    /// `departed` are the members that the program knows to be gone.
    pub(in crate::client) fn check(
        tally: &LossTally,
        departed: &BTreeSet<MemberId>,
    ) -> Result<(), Self> {
        let unmet = tally.not_received.saturating_add(tally.not_confirmed);
        let messages = tally.lost.saturating_add(unmet).saturating_add(tally.alone);
        let known = tally.addressees.iter().filter(|(to, _)| departed.contains(to));
        let is_expected = unmet == tally.just_left + known.map(|(_, count)| count).sum::<u64>();
        match tally {
            LossTally { lost: 1.., .. } => Err(Self::Lost { messages }),
            LossTally { not_confirmed: 1.., .. } => {
                Err(Self::NotConfirmed { messages, is_expected })
            }
            LossTally { not_received: 1.., .. } => Err(Self::NotReceived { messages, is_expected }),
            LossTally { alone: 1.., .. } => Err(Self::Alone { messages }),
            LossTally { is_unconfirmed: true, .. } => Err(Self::Unconfirmed),
            LossTally { .. } => Ok(()),
        }
    }
}
