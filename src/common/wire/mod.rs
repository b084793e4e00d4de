//! Codecs for the client-facing protocols, in both directions. This module does no IO and reads no
//! clock.
//!
//! | module | protocol |
//! |---|---|
//! | [`v2`] | protocol 2 |
//! | [`chain`], [`repair`], [`emnet`] | the legacy protocol's three TCP servers |
//! | [`stun`], [`reflector`] | address discovery over UDP |
//! | `frames` | the QUIC streams and datagrams of a link |
//!
//! # Framing
//!
//! A TCP message is a bare JSON object, without a length prefix or a required delimiter. A
//! [`Decoder`] finds the boundaries however the stream is segmented; the original implementation
//! treated each `read` as one message. Whitespace between messages is ignored. Other bytes there
//! are *junk*, and are skipped up to the next `{`, so that they do not affect a valid message that
//! follows.
//!
//! The exception is a connection that starts with an HTTP request line, which is ignored from then
//! on. Any web page can make a browser POST a body of its choice, and that body must not be
//! accepted as a request from the browser's user.
//!
//! # Dialect
//!
//! Valid JSON is always parsed as JSON. Other input is parsed as leniently as by the original chain
//! and repair servers ([`Dialect::Seed`]), which accept unquoted keys and values, trailing commas,
//! and raw control characters in strings. In both cases the last duplicate key wins, and invalid
//! UTF-8 becomes U+FFFD. Protocol 2 and the EMNet port accept only JSON
//! ([`Dialect::Json`]).
//!
//! # Limits
//!
//! A message has at most [`MESSAGE_BYTES_MAX`](crate::base::limits::MESSAGE_BYTES_MAX) bytes, and a
//! nesting depth of at most [`MESSAGE_DEPTH_MAX`](crate::base::limits::MESSAGE_DEPTH_MAX). A
//! message that exceeds a limit is reported once and not buffered. Where possible it is skipped to
//! its end, so that nested objects are not mistaken for messages and the next message is still
//! decoded. Only an [awaited ACCESS](Decoder::await_access) may be longer.
//!
//! # Errors
//!
//! The legacy protocol has no error replies: an invalid request is ignored, and the connection
//! stays open. [`WireError`] and [`Ignored`] go to metrics and logs.
//! `proto-docs/protocol/messages.md` describes this for client authors.

mod address;
#[cfg(feature = "client")]
pub mod call;
#[cfg(feature = "client")]
pub mod certificate;
pub mod chain;
pub mod decoder;
#[cfg(feature = "client")]
pub mod delivery;
#[cfg(feature = "client")]
pub mod description;
#[cfg(feature = "client")]
pub mod direct;
pub mod emnet;
#[cfg(feature = "client")]
pub mod entry_stream;
#[cfg(feature = "client")]
pub mod farewell;
#[cfg(feature = "client")]
mod fields;
#[cfg(feature = "client")]
pub mod frames;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod golden;
#[cfg(feature = "client")]
pub mod identity;
#[cfg(feature = "client")]
pub mod members;
#[cfg(feature = "client")]
pub mod mesh;
mod object;
#[cfg(feature = "client")]
pub mod parcel;
#[cfg(feature = "client")]
pub mod pipe;
#[cfg(feature = "client")]
pub mod presence;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod ranges;
#[cfg(feature = "client")]
pub mod reflector;
#[cfg(feature = "client")]
pub mod relay;
pub mod repair;
#[cfg(feature = "client")]
pub mod room;
#[cfg(feature = "client")]
pub mod routed;
mod scanner;
#[cfg(feature = "client")]
pub mod signed;
#[cfg(feature = "client")]
pub mod stun;
#[cfg(feature = "client")]
pub mod tree;
#[cfg(feature = "client")]
pub mod v2;
mod version;

pub use address::{AddressPolicy, Forbidden, UnknownPolicy, allow};
pub use decoder::Decoder;
#[cfg(feature = "test-util")]
pub use fields::LINES_ENCODED;
pub use object::{Dialect, Object, Value};

/// A framing or syntax error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum WireError {
    /// The connection started with an HTTP request line; all further input is ignored.
    #[error("the peer speaks HTTP")]
    Http,
    /// Bytes other than whitespace between messages.
    #[error("junk between messages")]
    Junk,
    /// A truncated message, or invalid JSON where JSON is required.
    #[error("malformed message")]
    Malformed,
    /// A message that nests deeper than [`crate::base::limits::MESSAGE_DEPTH_MAX`].
    #[error("message nests too deep")]
    TooDeep,
    /// A message of more than [`crate::base::limits::MESSAGE_BYTES_MAX`] bytes.
    #[error("message too large")]
    TooLarge,
}

impl WireError {
    /// Returns the label of the counter of rejected requests.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Junk => "junk",
            Self::Malformed => "malformed",
            Self::TooDeep => "too_deep",
            Self::TooLarge => "too_large",
        }
    }
}

/// Why a well-formed message is not a valid legacy request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Ignored {
    /// The client may not announce this socket.
    #[error("forbidden socket: {0}")]
    Forbidden(Forbidden),
    /// Head and tail are the same socket.
    #[error("head and tail are one socket")]
    HeadIsTail,
    /// The repair id is longer than [`crate::base::limits::REPAIR_ID_BYTES_MAX`].
    #[error("id too long")]
    IdTooLong,
    /// A required field is missing or is not a string.
    #[error("missing field")]
    MissingField,
    /// A field that must be an `ip:port` is not.
    #[error("not a socket")]
    NotASocket,
    /// `msg` is missing, or names a request that this server does not handle.
    #[error("unknown message")]
    UnknownMessage,
}

impl Ignored {
    /// Returns the label of the counter of rejected requests.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Forbidden(forbidden) => forbidden.reason(),
            Self::HeadIsTail => "head_is_tail",
            Self::IdTooLong => "id_too_long",
            Self::MissingField => "missing_field",
            Self::NotASocket => "not_a_socket",
            Self::UnknownMessage => "unknown_message",
        }
    }
}
