//! Joins a peer-to-peer chain as a node. [`Node::builder`] joins; the node then maintains its
//! links to both neighbours in the background.
//!
//! ```no_run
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
//! | [`Node`] | a stream of [`NodeEvent`]s; ends the membership |
//! | [`NodeSender`] | sends, flushes and reads the members, from any task |
//! | [`BlockingNode`] | the same without async, for game loops and scripts |
//! | [`Chain`] | the earlier API: 1,200 bytes, delivered hop by hop |
//!
//! A node has two sides: its *tail* faces the neighbour that joined before it, and its *head* the
//! one that joined after it. The first node of a chain has no tail neighbour, and the newest has no
//! head neighbour.
//!
//! # Staying in the chain
//!
//! The service introduces the node to its neighbours. The node reaches them by ICE, directly or
//! through the service's relay, and exchanges heartbeats with them. A neighbour that leaves
//! announces it; a crash is detected within two seconds, or five on a relayed link. Either way, the
//! node asks the service for a replacement. Direct links do not depend on the service, which may
//! restart or be down for hours. If the service has several instances, the node and its relayed
//! links fail over between them.
//!
//! With [`ChainBuilder::secret_file`], a program that crashed or called [`Node::detach`] resumes as
//! the same member, in the same position.
//!
//! # Two protocols
//!
//! The node prefers protocol 2, which adds neighbour names and error messages. If no address of
//! the service replies with HELLO, it may be the original implementation or an older release. The
//! node then falls back to the legacy protocol, with the same API. Named chains require protocol 2,
//! as does `emnets://`, which is protocol 2 over TLS.
//! `emnet+seed://` forces the legacy protocol.
//!
//! # Security
//!
//! Each node has a [`MemberKey`], which the service binds to its id. Broadcasts are signed, and
//! every member can read them. An addressed message takes an encrypted link to its addressee, or
//! else travels along the chain, sealed to that member. A forwarder can still drop or delay both.
//!
//! Older nodes neither sign nor seal, so **by default an unsigned message is delivered**, without
//! `key` in [`NodeEvent::Message`], and one whose addressee's key cannot be had travels unsealed.
//! [`ChainBuilder::strict`] refuses both.
//!
//! Members that link to this node learn its public address; see [`ChainBuilder::direct_links`].
//! Over `emnet://`, an attacker on the path to the service can read the node's secret and token,
//! and replace the keys; `emnets://` prevents this. It trusts the system's certificate authorities,
//! or those in [`NodeOptions::ca`].
//!
//! If the neighbour or the service is older, **the link is not encrypted**, and cannot be relayed.
//! [`NodeSender::link`] tells, and [`ChainBuilder::require_encryption`] refuses such links. Between
//! protocol 2 nodes, their datagrams carry a MAC.
//!
//! Datagrams to and from a legacy neighbour are not authenticated. They carry a random tag, which
//! only stops off-path attackers. An operator can exclude legacy clients from a chain.
//!
//! # Logs
//!
//! The node logs through [`tracing`], under the target `emnetchain::client`. `warn` has a refusal,
//! and trouble with the service that has lasted for five seconds. `info` adds links that
//! come up or end, and why checks, a relay or a handshake failed; `debug` adds each attempt.
//! Install any subscriber to see them, such as `tracing_subscriber::fmt::init()`.
//!
//! # Other languages
//!
//! The Python package `emnetchain-native` has this engine, and `emnetchain` is a Python client
//! without dependencies. The npm package `emnetchain` runs this engine in a web page. Their nodes
//! share a chain with these.

// The engine of the npm package, which is built from the same checkout. It is no stable interface.
#[doc(hidden)]
pub mod browser;
mod builder;
mod chain;
mod core;
#[cfg(feature = "server")]
pub(crate) mod doctor;
mod driver;
mod event;
// A browser has no sockets, files or threads.
#[cfg(not(target_arch = "wasm32"))]
mod io;
mod link_stats;
mod members;
mod node;
mod node_event;
mod options;
mod send_error;
mod url;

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

#[cfg(feature = "server")]
#[doc(hidden)]
pub use self::io::linkless;
#[cfg(feature = "server")]
pub(crate) use self::io::tls::TlsClient;
use crate::base::limits::LINK_MESSAGE_BYTES_MAX;

/// An error from joining a chain. An unreachable service is not an error: the node keeps retrying,
/// and reports the cause in [`Status::trouble`].
#[derive(Debug, thiserror::Error)]
pub enum JoinFailed {
    /// The URL, the [room](ChainBuilder::room) or the [grace](ChainBuilder::grace) is invalid.
    #[error(transparent)]
    Url(#[from] UrlError),
    /// The host does not exist. A temporary DNS failure is retried instead, and so is any if
    /// `HTTPS_PROXY` names a proxy, which may know the host.
    #[error("cannot resolve {host}")]
    Name {
        /// The host of the URL.
        host: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// [`NodeOptions::secret_file`] cannot be read or created.
    #[error("cannot read or create the secret file {}", path.display())]
    Secret {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The operating system failed to provide UDP sockets or random numbers.
    #[error("cannot open UDP sockets or obtain random numbers")]
    System(#[from] std::io::Error),
    /// The strings in [`NodeOptions`] do not fit into the first message; holds their encoded size.
    /// Most punctuation is escaped, and takes six bytes per character.
    #[error(
        "name, data and token take {0} bytes, over the limit of 800: shorten them, or use base64"
    )]
    TooMuch(usize),
    /// No usable certificate authority was found, or one was given for a URL without TLS.
    #[error("{0}")]
    Trust(String),
}

/// An error from sending a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendFailed {
    /// This side has no neighbour now. Wait for [`Event::Up`], or send reliably.
    #[error("there is no neighbour on this side")]
    NoNeighbour,
    /// The node has stopped: it was closed or refused ([`Event::Refused`]), or its runtime shut
    /// down.
    #[error("the node has ended")]
    Ended,
    /// The message exceeds 1,200 bytes; holds its size.
    #[error("the message has {0} bytes, over the limit of {LINK_MESSAGE_BYTES_MAX}")]
    TooLarge(usize),
}
