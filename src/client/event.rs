//! The events and status that a node reports to its application.

use std::{fmt, net::SocketAddr, sync::Arc, time::Duration};

use crate::{
    base::ids::{Part, is_discard_only},
    wire::{
        room::{BAD_ACCESS_TOKEN, TOKEN_EXPIRED},
        v2::Secret,
    },
};

/// The state of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The later neighbour.
    pub head: Neighbour,
    /// The earlier neighbour. The first node of a chain has none.
    pub tail: Neighbour,
    /// The id that the service assigned, such as `n17`. It is stable as long as the node keeps its
    /// secret.
    pub id: Option<Arc<str>>,
    /// The current problem with the service or, failing that, with reaching a neighbour.
    pub trouble: Option<Arc<Trouble>>,
}

/// A problem with the service or a neighbour.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// The error code, such as `ADDRESS_TAKEN`; `proto-docs/protocol/protocol-2.md` lists them. It
    /// is empty if the service was not reached. [`Self::UNREACHABLE`], [`Self::UNDELIVERED`] and
    /// [`Self::CRASHED`] come from the node itself.
    pub code: String,
    /// The request field that caused the error, or empty.
    pub field: String,
    /// A human-readable description, usually with a suggested fix.
    pub text: String,
}

impl Trouble {
    /// The code for a neighbour that was introduced and does not answer. `field` names the side.
    pub const UNREACHABLE: &str = "UNREACHABLE";

    /// The code for reliable messages that were dropped. `field` names the side. It appears in one
    /// [`Status`](super::NodeEvent::Status) event only; the next one has the lasting state again.
    pub const UNDELIVERED: &str = "UNDELIVERED";

    /// The code of the last event of a node whose task has panicked, which is a bug in this
    /// library. That needs Cargo's default `panic = "unwind"`: with `"abort"`, the panic ends the
    /// whole process.
    pub const CRASHED: &str = "CRASHED";

    /// Returns whether the service has refused the node's access token, or misses one.
    pub fn is_about_access_token(&self) -> bool {
        [BAD_ACCESS_TOKEN, TOKEN_EXPIRED].contains(&self.code.as_str())
    }

    pub(super) fn of_side(code: &str, part: Part, text: String) -> Self {
        Self { code: code.to_owned(), field: part.to_string(), text }
    }

    /// Creates a problem without a code, for one that the node detected itself.
    pub(super) fn new(text: String) -> Self {
        Self { code: String::new(), field: String::new(), text }
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { code, text, .. } = self;
        if code.is_empty() { f.write_str(text) } else { write!(f, "{text} ({code})") }
    }
}

/// Describes a neighbour.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    /// The neighbour's UDP address, or a placeholder in `100::/64` if the service could not verify
    /// one. The link may use another address.
    pub socket: SocketAddr,
    /// The id that the service assigned to it, which survives address changes and restarts with the
    /// same secret.
    pub id: String,
    /// Its display name. Names are neither unique nor verified.
    pub name: String,
    /// The text of its [`NodeOptions::data`](super::NodeOptions::data).
    pub data: String,
    /// The public key that authenticates its datagrams.
    pub(super) key: Secret,
}

impl From<SocketAddr> for PeerInfo {
    fn from(socket: SocketAddr) -> Self {
        let none = String::new;
        Self { socket, id: none(), name: none(), data: none(), key: Secret(none()) }
    }
}

impl fmt::Display for PeerInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { socket, name, id, .. } = self;
        let address: &dyn fmt::Display = if is_discard_only(socket.ip()) { id } else { socket };
        if name.is_empty() { write!(f, "{address}") } else { write!(f, "{name} ({address})") }
    }
}

/// The neighbour on one side of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Neighbour {
    /// The service has introduced a neighbour, which has not responded yet.
    Greeted {
        /// The introduced neighbour.
        peer: Arc<PeerInfo>,
    },
    /// There is no neighbour. The node has requested one, or is about to.
    #[default]
    Missing,
    /// The link is established.
    Up {
        /// The neighbour.
        peer: Arc<PeerInfo>,
        /// The most recent round-trip time.
        round_trip: Duration,
    },
}

/// How an established link runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkInfo {
    /// The way that its packets take.
    pub path: LinkPath,
    /// Always true.
    pub is_encrypted: bool,
}

impl fmt::Display for LinkInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, encrypted", self.path)
    }
}

/// The way that a link's packets take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LinkPath {
    /// From node to node.
    Direct,
    /// Through a relay, which cannot read them and limits their rate.
    Relayed,
}

impl fmt::Display for LinkPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Direct => "direct",
            Self::Relayed => "relayed",
        })
    }
}

/// The reason why a link ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The neighbour left the room or closed the link.
    Left,
    /// Never reported: a link survives a change of address.
    Moved,
    /// The service introduced a different neighbour.
    Replaced,
    /// The neighbour restarted the link.
    Restarted,
    /// The neighbour timed out.
    Silent,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Left => "it left",
            Self::Moved => "our own address changed",
            Self::Replaced => "the service named another neighbour",
            Self::Restarted => "it started again",
            Self::Silent => "it does not answer",
        })
    }
}

/// How addressed messages travel to a member at present.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum MemberPath {
    /// On a link of their own, straight to the member.
    Direct,
    /// On a link of their own, through the relay.
    Relayed,
    /// Along the chain, because there is no such link. They are sealed for the member.
    Chain,
}

impl fmt::Display for MemberPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Direct => "direct",
            Self::Relayed => "relayed",
            Self::Chain => "chain",
        })
    }
}
