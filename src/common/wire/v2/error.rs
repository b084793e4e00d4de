//! The errors that the service finds in a session.

use std::fmt::Display;

use crate::{
    base::limits::{MESSAGE_BYTES_MAX, MESSAGE_DEPTH_MAX},
    wire::{WireError, fields::text::named_enum},
};

/// The error code for the clients of a chain that an operator has dropped.
pub const CHAIN_DROPPED: &str = "CHAIN_DROPPED";

/// The contents of an ERROR message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorReply {
    /// The machine-readable code.
    pub code: Code,
    /// The invalid field, if any.
    pub field: Option<&'static str>,
    /// A human-readable description, with a suggested fix.
    pub text: String,
}

named_enum! {
    /// Error codes.
    Code {
        /// Another client uses the socket.
        AddressTaken = "ADDRESS_TAKEN",
        /// The socket is malformed, or head and tail are the same.
        BadAddress = "BAD_ADDRESS",
        /// The message is malformed.
        BadMessage = "BAD_MESSAGE",
        /// The instance cannot serve the request now, for example because it is full or no leader
        /// accepted the request in time. The client may retry.
        NotReady = "NOT_READY",
        /// The client has connected again, over another connection.
        TakenOver = "TAKEN_OVER",
        /// The client exceeded a limit, or was evicted.
        TooMany = "TOO_MANY",
        /// The token does not match the chain's.
        BadToken = "BAD_TOKEN",
        /// The chain has reached its size limit.
        ChainFull = "CHAIN_FULL",
        /// The message is too long.
        TooLarge = "TOO_LARGE",
        /// The CONNECT lacks the capability `ice` or `id`.
        IdentityRequired = "IDENTITY_REQUIRED",
    }
}

impl Code {
    /// Returns the seconds after which the same message may succeed; `None` if it never does.
    pub(super) fn after(self) -> Option<u64> {
        match self {
            Self::AddressTaken | Self::ChainFull => Some(10),
            Self::NotReady => Some(1),
            // An evicted client that returned at once would evict another, endlessly.
            Self::TooMany => Some(60),
            Self::BadAddress
            | Self::BadMessage
            | Self::BadToken
            | Self::IdentityRequired
            | Self::TakenOver
            | Self::TooLarge => None,
        }
    }
}

pub(super) fn bad(field: &'static str, why: impl Display) -> ErrorReply {
    ErrorReply { code: Code::BadMessage, field: Some(field), text: format!("{field} {why}") }
}

impl From<WireError> for ErrorReply {
    fn from(error: WireError) -> Self {
        let (code, text) = match error {
            WireError::TooLarge => {
                (Code::TooLarge, format!("a message may have {MESSAGE_BYTES_MAX} bytes at most"))
            }
            WireError::TooDeep => (
                Code::BadMessage,
                format!("a message may be nested {MESSAGE_DEPTH_MAX} levels deep at most"),
            ),
            WireError::Http | WireError::Junk | WireError::Malformed => {
                (Code::BadMessage, format!("{error}: each line must be one JSON object"))
            }
        };
        Self { code, field: None, text }
    }
}
