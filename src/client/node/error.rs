//! The errors of sending and flushing.

use std::collections::BTreeSet;

use crate::{
    base::ids::MemberId,
    client::{core::messaging::LossTally, send_error::SendError},
};

impl SendError {
    pub(super) fn check_size<T: AsRef<[u8]>>(bytes: T, limit: usize) -> Result<T, Self> {
        let size = bytes.as_ref().len();
        if size > limit { Err(Self::TooLarge { size, limit }) } else { Ok(bytes) }
    }
}

/// Why a flush cannot confirm that all messages since the previous flush were delivered.
///
/// If several errors apply, the flush returns the first of `Lost`, `NotConfirmed`, `NotReceived`
/// and `Alone`, and its `messages` counts the messages of all four kinds. The count is an estimate
/// if several nodes have missed different messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DeliveryError {
    /// A recipient has missed messages. It was unreachable for too long, did not read its events,
    /// or takes no messages, or its key was not available.
    #[error("messages that have not reached every recipient: {messages}")]
    #[non_exhaustive]
    Lost {
        /// The number of messages.
        messages: u64,
    },
    /// Messages to one member cannot be delivered, because that member has left or never was in the
    /// room. A retry cannot succeed.
    #[error("messages whose recipient is not in the room: {messages}")]
    #[non_exhaustive]
    NotReceived {
        /// The number of messages.
        messages: u64,
        /// See [`Self::is_expected`].
        is_expected: bool,
    },
    /// The messages were dropped, because there was no other node in the room.
    #[error("messages that were dropped because the node was alone: {messages}")]
    #[non_exhaustive]
    Alone {
        /// The number of messages.
        messages: u64,
    },
    /// Never returned: every recipient confirms its messages.
    #[error("delivery is unconfirmed")]
    Unconfirmed,
    /// The node's runtime was shut down, so it is unknown whether its messages arrived.
    #[error("the node's runtime was shut down")]
    Aborted,
    /// Messages are not confirmed, but may have arrived or may still arrive. Their recipient is
    /// absent, or the chain is broken and has not been repaired. If
    /// you send the messages again, the recipient may get them twice.
    #[error("messages that are unconfirmed, and may still arrive: {messages}")]
    #[non_exhaustive]
    NotConfirmed {
        /// The number of messages.
        messages: u64,
        /// See [`Self::is_expected`].
        is_expected: bool,
    },
    /// The node's task has panicked, so it is unknown whether its messages arrived.
    #[error("the node has crashed")]
    Crashed,
}

impl DeliveryError {
    /// Returns whether this error is normal for a program that is ending, which may then ignore it.
    /// For example, all players say goodbye and quit at the same time.
    ///
    /// It is always true for `Alone`, and never for `Lost`, `Aborted` or
    /// `Crashed`. For `NotReceived` and `NotConfirmed`, it is true if every recipient concerned had
    /// either only just left, or was known to be gone because the program had read its
    /// [`Left`](crate::client::NodeEvent::Left).
    pub fn is_expected(self) -> bool {
        match self {
            Self::NotReceived { is_expected, .. } | Self::NotConfirmed { is_expected, .. } => {
                is_expected
            }
            Self::Alone { .. } | Self::Unconfirmed => true,
            Self::Lost { .. } | Self::Aborted | Self::Crashed => false,
        }
    }

    /// Turns a tally of losses into the result of a flush. `departed` holds the members that the
    /// program knows to be gone.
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
            LossTally { .. } => Ok(()),
        }
    }
}
