//! The commands and views of the `ice` capability (rules version 4).

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Serial;
use crate::base::{
    ids::{Part, SessionId},
    vicinity::Vicinity,
};

/// A SIGNAL, described from one end of a link: the sender's end in a command, and the recipient's
/// end in an effect.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkSignal {
    /// The session of that end.
    pub session: SessionId,
    /// Its socket.
    pub part: Part,
    /// The number of the link.
    pub link: Serial,
    /// Opaque to the service; at most [`crate::base::limits::SIGNAL_BYTES_MAX`] bytes.
    pub data: String,
    /// Only the recipient's instance fills this in, so it is neither stored nor sent to others.
    #[serde(skip)]
    pub(crate) vicinity: Vicinity,
}

impl LinkSignal {
    /// Creates a signal.
    pub fn new(session: SessionId, part: Part, link: Serial, data: String) -> Self {
        Self { session, part, link, data, vicinity: Vicinity::Unknown }
    }
}

/// Omits the data, which holds ICE and relay credentials.
impl fmt::Debug for LinkSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { session, part, link, data, .. } = self;
        write!(f, "Signal({session}, {part:?}, {link:?}, {} bytes)", data.len())
    }
}

/// A client's report of whether one of its links is direct or relayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PathReport {
    /// The client's session.
    pub session: SessionId,
    /// Its socket.
    pub part: Part,
    /// The number of the link.
    pub link: Serial,
    /// Whether the link runs through a relay.
    pub is_relayed: bool,
}

impl PathReport {
    /// Creates a report.
    pub fn new(session: SessionId, part: Part, link: Serial, is_relayed: bool) -> Self {
        Self { session, part, link, is_relayed }
    }
}

/// Whether a link is encrypted and relayed, as far as the service knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkTransport {
    /// Whether both ends have the `ice` capability.
    pub is_encrypted: bool,
    /// Whether an encrypted link is relayed; `None` until an end has reported its path, and for
    /// unencrypted links, which cannot be relayed.
    pub is_relayed: Option<bool>,
}
