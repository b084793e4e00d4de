//! Why a connection or a request was rejected: its label in metrics, and its cause for an operator.

use std::fmt;

use super::{
    access_token::AccessRefusal,
    counters::error_reason,
    web::{FrameFault, WebRefusal},
};
use crate::{
    registry::RefusalCause,
    wire::{Ignored, WireError, v2::ErrorReply},
};

/// Why a connection or a request was rejected.
#[derive(Clone, Debug)]
pub(super) enum Rejection {
    /// The access token is missing or invalid.
    Access(AccessRefusal),
    /// A session or a pending request was evicted, by the limit of its source, its /48 or the
    /// instance.
    Displaced,
    /// Too many bytes that are not a request, before or after the request.
    Flood,
    /// The frames of a WebSocket are invalid.
    Frame(FrameFault),
    /// Turned away because the instance, or the quota of its source or /48, has no free slot.
    Full,
    /// A message that is not a request for this server.
    Ignored(Ignored),
    /// A protocol 2 client has stopped pinging.
    MissedPings,
    /// A legacy request to an instance that has not been able to start serving.
    NotReady,
    /// A relay connection between members that are not neighbours was refused or evicted, because
    /// of a connection limit.
    OptionalLink,
    /// The client sent no request within the deadline.
    Overdue,
    /// A legacy request to an instance that requires access tokens.
    PlainWithoutToken,
    /// The registry refused the request, or would refuse it.
    Refused(RefusalCause),
    /// Evicted while it had neither a session nor a pending request.
    Silent,
    /// The client leaves its answers unread.
    SlowReader,
    /// Invalid TLS after the first byte of a handshake.
    Tls,
    /// A TLS handshake at an instance without a certificate.
    TlsOff,
    /// A protocol 2 error that no other variant covers.
    V2(ErrorReply),
    /// A page's origin or proxy is not admitted.
    Web(WebRefusal),
    /// Bytes that do not parse as a message.
    Wire(WireError),
}

impl Rejection {
    /// Returns its label in metrics.
    pub(super) fn as_str(&self) -> &'static str {
        match self {
            Self::Access(AccessRefusal::Expired) => "token_expired",
            Self::Access(_) => "bad_access_token",
            Self::Displaced => "displaced",
            Self::Flood | Self::Frame(FrameFault::Flood) => "flood",
            Self::Frame(FrameFault::Invalid) => "websocket",
            Self::Frame(FrameFault::TooLarge) => "too_large",
            Self::Full => "full",
            Self::Ignored(ignored) => ignored.reason(),
            Self::MissedPings | Self::Overdue => "overdue",
            Self::NotReady => "not_ready",
            Self::OptionalLink => "optional_link",
            Self::PlainWithoutToken => "bad_token",
            Self::Refused(cause) => cause.as_str(),
            Self::Silent => "silent",
            Self::SlowReader => "slow_reader",
            Self::Tls => "tls",
            Self::TlsOff => "tls_off",
            Self::V2(error) => error_reason(error.code),
            Self::Web(WebRefusal::Origin | WebRefusal::NoOrigin) => "origin",
            Self::Web(WebRefusal::Proxy(_) | WebRefusal::Unforwarded) => "proxy",
            Self::Wire(error) => error.reason(),
        }
    }

    /// Returns the reason that was given for a removal or a ban.
    pub(super) fn message(&self) -> Option<&str> {
        if let Self::Refused(cause) = self { cause.message() } else { None }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Access(why) => return why.fmt(f),
            Self::Displaced => "its connection was evicted to make room for another",
            Self::Flood => "it sent too many bytes that are not a request",
            Self::Frame(fault) => return write!(f, "its WebSocket broke the rules ({fault})"),
            Self::Full => {
                "the instance has no free connection for its address; see --connections-max and \
                 --connections-per-address-max"
            }
            Self::Ignored(why) => return write!(f, "its plain JSON request is invalid ({why})"),
            Self::MissedPings => "it stopped sending pings, so its connection was closed",
            Self::NotReady => "the instance is starting, and has reached no leader",
            Self::OptionalLink => "the instance has no connection to spare for an optional link",
            Self::Overdue => "it sent no complete request in time",
            Self::PlainWithoutToken => {
                "the service requires an access token, which a plain JSON client cannot send"
            }
            Self::Refused(cause) => return cause.fmt(f),
            Self::Silent => "its connection was evicted before it had sent a request",
            Self::SlowReader => "it did not read its responses",
            Self::Tls => {
                "its TLS handshake failed; check that it trusts the instance's certificate"
            }
            Self::TlsOff => {
                "it spoke TLS, and the instance has no certificate; set --client-tls-cert, or use \
                 a URL with emnet:// or ws://"
            }
            Self::V2(error) => &error.text,
            Self::Web(why) => return why.fmt(f),
            Self::Wire(WireError::Http) => "it sent an HTTP request that is no WebSocket upgrade",
            Self::Wire(error) => return write!(f, "its input is invalid ({error})"),
        };
        f.write_str(text)
    }
}
