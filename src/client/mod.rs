//! The client library: joins a room as a *node*, and exchanges messages with the other members.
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
//! | [`Node`] | reads [`NodeEvent`]s and leaves the room; also has all methods of `NodeSender` |
//! | [`NodeSender`] | sends, calls, flushes, lists members and changes the room, from any task |
//! | [`BlockingNode`] | a node without async, for game loops and scripts |
//!
//! A *chain* is a line of nodes, in the order in which they joined. A node has two sides: its
//! *tail* faces the neighbour that joined before it, and its *head* faces the neighbour that joined
//! after it. The first node has no tail neighbour, and the newest node has no head neighbour.
//!
//! # Staying in the room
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
//! have linked to each other, which takes a fraction of a second. Otherwise it joins at the end of
//! the room. It is not owed the messages that were sent before it restarted.
//!
//! # Security
//!
//! Each node has a [`MemberKey`], which the service binds to its id. Broadcasts are signed, and
//! every member can read them. A message for one member takes an encrypted link to that recipient.
//! Without such a link it travels along the chain, *sealed*: encrypted so that only the recipient
//! can read it. A node that forwards a message can still drop or delay it.
//!
//! Members that link to this node learn its public address; see [`ChainBuilder::direct_links`].
//! Over `emnet://`, an attacker on the path to the service can read the node's secret, and replace
//! the keys. `emnets://` prevents this. It trusts the system's certificate authorities, or the
//! certificates in [`NodeOptions::ca`]. A [token](NodeOptions::token) is not sent to a public
//! address without it.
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
//! The Python package `emnetchain-native`, the npm package `emnetchain` and the C library are built
//! on this library. Their nodes can all share a room.

// The engine of the npm package, which is built from the same checkout. Its API is not stable.
#[doc(hidden)]
pub mod browser;
mod builder;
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
pub(crate) mod options;
mod request;
mod send_error;
pub(crate) mod target;
pub(crate) mod url;
#[cfg(feature = "webrtc")]
mod webrtc;

use std::path::PathBuf;

pub use self::{
    builder::ChainBuilder,
    core::{CloseMode, link::quic::Congestion},
    event::{LinkInfo, LinkPath, Loss, MemberPath, Neighbour, PeerInfo, Status, Trouble},
    link_stats::LinkStats,
    members::{Host, Member, MembersError, RoomState},
    node::{BlockingNode, DeliveryError, Node, NodeSender},
    node_event::NodeEvent,
    options::NodeOptions,
    request::{RequestError, RequestErrorKind, RequestId},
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
use crate::base::{plaintext::NeedsTls, sanitise::shorten};

/// An error from joining a room. An unreachable service is not an error: the node keeps retrying,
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
        /// The host of the URL, or the hosts of a list with commas between them.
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
    /// The name, the data and the token are far too long. The value is a lower bound of their
    /// encoded size.
    #[error("name, data and token take at least {0} bytes; their limits are 32, 256 and 128 bytes")]
    TooMuch(usize),
    /// No usable certificate authority was found. Or the URL does not use TLS, although `ca` is set
    /// or a [token](NodeOptions::token) would be sent to a public address. Or the
    /// [access token](ChainBuilder::access_token) is too large.
    #[error("{0}")]
    Trust(String),
}

impl JoinFailed {
    fn needs_tls(refusal: NeedsTls) -> Self {
        Self::Trust(refusal.to_string())
    }
}
