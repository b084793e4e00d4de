//! The client library: joins a chain as a *node*, and exchanges messages with the other members.
//! Start with [`Node::builder`]. The node then maintains its links in a background task.
//!
//! ```no_run
//! # use emnetchain_client as emnetchain;
//! use emnetchain::client::{Node, NodeEvent};
//!
//! # async fn chat() -> Result<(), Box<dyn std::error::Error>> {
//! let mut node = Node::builder("emnet://chain.example/blue").name("ada").join().await?;
//! node.linked().await?;
//! node.broadcast("hello, all").await?;
//! while let Some(event) = node.next().await {
//!     if let NodeEvent::Message { from: Some(id), is_broadcast: true, .. } = event {
//!         node.send_to(id, "hello, you").await?;
//!         break;
//!     }
//! }
//! node.leave().await?;
//! # Ok(())
//! # }
//! ```
//!
//! | type | purpose |
//! |---|---|
//! | [`Node`] | reads [`NodeEvent`]s and leaves the chain; also has all methods of `NodeSender` |
//! | [`NodeSender`] | sends, flushes, lists the members and changes the room, from any task |
//! | [`BlockingNode`] | a node without async, for game loops and scripts |
//! | [`Chain`] | the earlier API, whose messages hold 1,200 bytes and are delivered hop by hop |
//!
//! A *chain* is a line of nodes, in the order in which they joined. A node has two sides: its
//! *tail* faces the neighbour that joined before it, and its *head* faces the neighbour that joined
//! after it. The first node has no tail neighbour, and the newest node has no head neighbour.
//!
//! # Staying in the chain
//!
//! The service introduces the node to its neighbours. The node connects to them with ICE, directly
//! or through the service's relay, and exchanges heartbeats with them. A neighbour that leaves says
//! so. A neighbour that crashes is detected within two seconds, or five on a relayed link. In both
//! cases the node asks the service for a new neighbour.
//!
//! Direct links keep working while the service restarts or is down, even for hours. If the service
//! has several instances, the node and its relayed links fail over between them.
//!
//! With [`ChainBuilder::secret_file`], a program that crashed or called [`Node::detach`] keeps its
//! id and its key when it restarts. It keeps its position only if it returns before its neighbours
//! have linked to each other, which takes about two seconds. Otherwise it joins at the end of the
//! chain. It is not owed the messages that were sent before it restarted.
//!
//! # Two protocols
//!
//! The node prefers protocol 2, the current protocol, which adds neighbour names and error messages
//! to the legacy protocol. If no address of the service replies with the HELLO of protocol 2, the
//! service may be the original implementation or an older release. The node then falls back to the
//! legacy protocol, with the same API.
//!
//! Named chains require protocol 2, and so does `emnets://`, which is protocol 2 over TLS.
//! `emnet+seed://` forces the legacy protocol.
//!
//! # Security
//!
//! Each node has a [`MemberKey`], which the service binds to its id. Broadcasts are signed, and
//! every member can read them. A message for one member takes an encrypted link to that recipient.
//! Without such a link it travels along the chain, *sealed*: encrypted so that only the recipient
//! can read it. A node that forwards a message can still drop or delay it.
//!
//! Older nodes neither sign nor seal. So **by default an unsigned message is delivered**, without
//! `key` in [`NodeEvent::Message`], and a message travels unsealed if its recipient's key is not
//! available. [`ChainBuilder::strict`] refuses both kinds of message.
//!
//! Members that link to this node learn its public address; see [`ChainBuilder::direct_links`].
//! Over `emnet://`, an attacker on the path to the service can read the node's secret and token,
//! and replace the keys. `emnets://` prevents this. It trusts the system's certificate authorities,
//! or the certificates in [`NodeOptions::ca`].
//!
//! If the neighbour or the service is too old to support encryption, **the link is not encrypted**,
//! and cannot be relayed. [`NodeSender::link`] says whether a link is encrypted, and
//! [`ChainBuilder::require_encryption`] refuses unencrypted links. If both ends of an unencrypted
//! link use protocol 2, a MAC authenticates its datagrams.
//!
//! Datagrams to and from a legacy neighbour are not authenticated. They carry a random tag, which
//! only stops off-path attackers. An operator can exclude legacy clients from a chain.
//!
//! # Logs
//!
//! The node logs through [`tracing`], under the target `emnetchain::client`. Install any subscriber
//! to see the logs, such as `tracing_subscriber::fmt::init()`.
//!
//! | level | what is logged |
//! |---|---|
//! | `warn` | a refusal by the service, or a problem with the service that lasts five seconds |
//! | `info` | links that come up or end, and why an ICE check, a relay or a handshake failed |
//! | `debug` | each attempt to connect |
//!
//! # Other languages
//!
//! The Python package `emnetchain-native` and the npm package `emnetchain` are built on this
//! library. The Python package `emnetchain` is a separate client without dependencies. Nodes of all
//! these clients can share a chain.

// The engine of the npm package, which is built from the same checkout. Its API is not stable.
#[doc(hidden)]
pub mod browser;
mod builder;
mod chain;
mod core;
#[cfg(feature = "tools")]
pub(crate) mod doctor;
mod driver;
mod event;
// A browser has no sockets, files or threads.
#[cfg(not(target_arch = "wasm32"))]
pub(crate) mod io;
mod link_stats;
mod members;
mod node;
mod node_event;
mod options;
mod send_error;
pub(crate) mod target;
mod url;
#[cfg(feature = "webrtc")]
mod webrtc;

use std::path::PathBuf;

pub use self::{
    builder::ChainBuilder,
    chain::{Chain, ChainSender, FlushError},
    core::{CloseMode, link::quic::Congestion},
    event::{Event, LinkInfo, LinkPath, Loss, MemberPath, Neighbour, PeerInfo, Status, Trouble},
    link_stats::LinkStats,
    members::{Host, Member, MembersError, RoomState},
    node::{BlockingNode, DeliveryError, Node, NodeSender},
    node_event::NodeEvent,
    options::NodeOptions,
    send_error::SendError,
    url::{HostPort, Scheme, ServiceUrl, UrlError},
};
pub use crate::base::{
    departure::DepartureReason,
    ids::{InvalidMemberId, MemberId, Part},
    keys::{InvalidMemberKey, MemberKey},
    limits::GRACE_MAX,
    network::{IpNetwork, IpNetworkError},
    room::{Grants, RoomError},
};

#[cfg(feature = "tools")]
#[doc(hidden)]
pub use self::io::linkless;
use crate::base::{limits::LINK_MESSAGE_BYTES_MAX, sanitise::shorten};

/// An error from joining a chain. An unreachable service is not an error: the node keeps retrying,
/// and reports the cause in [`Status::trouble`].
#[derive(Debug, thiserror::Error)]
pub enum JoinFailed {
    /// The URL, the [room](ChainBuilder::room) or the [grace](ChainBuilder::grace) is invalid.
    #[error(transparent)]
    Url(#[from] UrlError),
    /// The URL's host name does not exist. A temporary DNS failure is retried instead. If
    /// `HTTPS_PROXY` is set, every DNS failure is retried, because the proxy may know the name.
    #[error("cannot resolve {}", shorten(host))]
    Name {
        /// The host of the URL.
        host: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// [`NodeOptions::secret_file`] cannot be read or created.
    #[error("cannot read or create the secret file {}", shorten(&path.to_string_lossy()))]
    Secret {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The operating system failed to provide UDP sockets or random numbers.
    #[error("cannot open UDP sockets, start a thread or obtain random numbers")]
    System(#[from] std::io::Error),
    /// The strings in [`NodeOptions`] do not fit into the first message to the service. The value
    /// is their encoded size: most punctuation is escaped, and takes six bytes per character.
    #[error(
        "name, data and token take {0} bytes, over the limit of 800: shorten them, or use base64"
    )]
    TooMuch(usize),
    /// No usable certificate authority was found, or `ca` was set for a URL without TLS.
    #[error("{0}")]
    Trust(String),
}

/// An error from sending a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendFailed {
    /// This side has no neighbour now. Wait for [`Event::Up`], or send reliably.
    #[error("there is no neighbour on this side")]
    NoNeighbour,
    /// The node has stopped: it was closed, it was refused or has crashed ([`Event::Refused`]), or
    /// its runtime shut down.
    #[error("the node has ended")]
    Ended,
    /// The message exceeds 1,200 bytes. The value is its size.
    #[error("the message has {0} bytes, over the limit of {LINK_MESSAGE_BYTES_MAX}")]
    TooLarge(usize),
}
