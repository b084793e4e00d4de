//! The id of a request, and the error of a call.

use std::fmt;

use super::send_error::SendError;
use crate::base::{ids::MemberId, limits::REJECTION_BYTES_MAX, sanitise::plain};

pub(crate) type RequestResult = Result<Vec<u8>, RequestError>;

/// Names a [request](super::NodeEvent::Request) that this node can answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId {
    /// The caller.
    pub from: MemberId,
    /// The caller's number for the call.
    pub number: u64,
}

/// Why a call has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RequestErrorKind {
    /// The recipient has [rejected](super::NodeSender::reject) the request.
    Rejected,
    /// No answer has come in time.
    Timeout,
    /// The recipient has left or restarted, or never was in the room.
    Gone,
    /// The recipient does not [take requests](super::ChainBuilder::take_requests).
    NoHandler,
    /// Too many calls are pending, at this node or at the recipient.
    Busy,
    /// The request is over 16 MiB, or the timeout over an hour.
    TooLarge,
    /// This node does not [receive](super::ChainBuilder::receive), so it can get no answer.
    NotReceiving,
    /// This node has stopped.
    Ended,
}

impl RequestErrorKind {
    /// Returns the name that the other languages use, such as `no_handler`.
    pub fn as_str(self) -> &'static str {
        self.describe().0
    }

    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Rejected => ("rejected", "the recipient has rejected the request"),
            Self::Timeout => ("timeout", "the recipient has not answered in time"),
            Self::Gone => ("gone", "the recipient has left or restarted, or was never here"),
            Self::NoHandler => ("no_handler", "the recipient takes no requests"),
            Self::Busy => ("busy", "too many calls are pending; await some before you make more"),
            Self::TooLarge => ("too_large", "a request has 16 MiB and waits an hour, at most"),
            Self::NotReceiving => ("not_receiving", "this node receives nothing, not even answers"),
            Self::Ended => ("ended", "the node has ended"),
        }
    }
}

/// The error of [`NodeSender::request`](super::NodeSender::request). A rejection is displayed as
/// the recipient's reason, without control characters.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct RequestError {
    /// The cause.
    pub kind: RequestErrorKind,
    /// If false, the recipient's program has not got the request and never will, so a retry cannot
    /// repeat its effect.
    pub may_be_handled: bool,
    reason: Option<String>,
}

impl RequestError {
    pub(crate) fn new(kind: RequestErrorKind, may_be_handled: bool) -> Self {
        Self { kind, may_be_handled, reason: None }
    }

    pub(crate) fn rejected(reason: &[u8]) -> Self {
        let reason = String::from_utf8_lossy(&reason[..reason.len().min(REJECTION_BYTES_MAX)]);
        let reason = Some(plain(&reason)).filter(|it| !it.is_empty());
        Self { reason, ..Self::new(RequestErrorKind::Rejected, true) }
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason.as_deref().unwrap_or(self.kind.describe().1))
    }
}

impl From<SendError> for RequestError {
    fn from(error: SendError) -> Self {
        use RequestErrorKind::{Ended, TooLarge};
        Self::new(if matches!(error, SendError::TooLarge { .. }) { TooLarge } else { Ended }, false)
    }
}
