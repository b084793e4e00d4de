//! The events by which an application follows its place in the chain.

use std::{fmt, net::SocketAddr, sync::Arc, time::Duration};

use crate::{base::ids::Part, wire::v2::Secret};

/// Something that happened to this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// One of the two sides has a neighbour, and it answers.
    Up {
        /// This node's side: the head faces the later neighbour, the tail the earlier one.
        part: Part,
        /// The neighbour.
        peer: Arc<PeerInfo>,
    },
    /// A side has lost its neighbour. The node asks the service for the next one by itself.
    Down {
        /// This node's side.
        part: Part,
        /// The reason.
        why: Loss,
    },
    /// A neighbour sent a message to this node.
    Message {
        /// The side that it came in by; answer with [`Chain::send`](super::Chain::send).
        part: Part,
        /// The message.
        bytes: Vec<u8>,
    },
    /// A node of the chain sent a message to all others. It has been passed on already.
    Broadcast {
        /// The side that it came in by.
        part: Part,
        /// The message.
        bytes: Vec<u8>,
    },
    /// The service refuses this node for good: the last event. Correct what it names, and join
    /// again.
    Refused(Arc<Trouble>),
    /// The service has taken the node in, or cannot: [`Status::id`] or [`Status::trouble`] has
    /// changed. Links stay as they are.
    Status(Status),
    /// The application was too slow: the oldest events in its queue have made room.
    /// [`Chain::status`](super::Chain::status) tells how things stand now.
    Missed {
        /// The number of them.
        count: u64,
    },
}

/// The state of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The later neighbour.
    pub head: Neighbour,
    /// The earlier neighbour. The first node of a chain has none.
    pub tail: Neighbour,
    /// The id of this node at the service, such as `n17`. It stays the same as long as the node has
    /// its secret. Without protocol 2 there is none.
    pub id: Option<Arc<str>>,
    /// Why there is no service for this node now, or else why a neighbour is unreachable.
    pub trouble: Option<Arc<Trouble>>,
}

/// A problem with the service or a neighbour, with the way out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// The service's word for it, such as `ADDRESS_TAKEN` (the page of protocol 2 has them all).
    /// It is empty if the service was not reached. [`Self::UNREACHABLE`] and
    /// [`Self::UNDELIVERED`] come from the node itself.
    pub code: String,
    /// The field of the request that is at fault, or nothing.
    pub field: String,
    /// A sentence for people.
    pub text: String,
}

impl Trouble {
    /// The code for a neighbour that was introduced and does not answer. `field` names the side.
    pub const UNREACHABLE: &str = "UNREACHABLE";

    /// The code for reliable messages that were dropped. `field` names the side. It appears in one
    /// [`Event::Status`] only; the next one has the lasting state again.
    pub const UNDELIVERED: &str = "UNDELIVERED";

    pub(super) fn of_side(code: &str, part: Part, text: String) -> Self {
        Self { code: code.to_owned(), field: part.to_string(), text }
    }

    /// Stands for one that the service has not said itself.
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

/// A neighbour. Of one that speaks the legacy protocol only the socket is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    /// The socket that this side is linked with.
    pub socket: SocketAddr,
    /// Its id at the service. A neighbour that moves, or starts again with its secret, keeps it.
    pub id: String,
    /// Its name, for people. Any node may have any name.
    pub name: String,
    /// Any text that it has for its neighbours.
    pub data: String,
    /// The key that its datagrams are proven with.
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
        let Self { socket, name, .. } = self;
        if name.is_empty() { write!(f, "{socket}") } else { write!(f, "{name} ({socket})") }
    }
}

/// The neighbour on one side of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Neighbour {
    /// The service named it, and it has not answered yet.
    Greeted {
        /// The neighbour to be.
        peer: Arc<PeerInfo>,
    },
    /// There is none; the node has asked the service for one, or is about to.
    #[default]
    Missing,
    /// It answers.
    Up {
        /// The neighbour.
        peer: Arc<PeerInfo>,
        /// The time of its last answer to a hello.
        round_trip: Duration,
    },
}

/// Why a neighbour is no longer one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// It said that it leaves, or that it has given this node up.
    Left,
    /// This node's own public address changed, so it joins the chain again.
    Moved,
    /// The service named another one.
    Replaced,
    /// It began the link from its start.
    Restarted,
    /// It does not answer.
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
