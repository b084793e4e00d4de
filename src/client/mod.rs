//! Joins a peer-to-peer chain as a node. One call joins; the node then maintains its links to both
//! neighbours in the background.
//!
//! ```no_run
//! use emnetchain::client::{Chain, NodeEvent};
//!
//! # async fn chat() -> Result<(), Box<dyn std::error::Error>> {
//! let mut node = Chain::builder("emnet://chain.example/blue").name("ada").join().await?;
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
//! Links are encrypted by QUIC, with public keys that the service distributes. **Encryption is hop
//! by hop:** every node can read and modify what it forwards, and forge its sender, so encrypt and
//! sign sensitive data in your application.
//!
//! Neighbours learn your public address. Over `emnet://`, an attacker on the path
//! to the service can read the node's secret and token, and replace the keys; `emnets://` prevents
//! this. It trusts the system's certificate authorities, or those in [`NodeOptions::ca`].
//!
//! If the neighbour or the service is older, **the link is not encrypted**, and cannot be relayed.
//! [`NodeSender::link`] tells, and [`ChainBuilder::require_encryption`] refuses such links. Between
//! protocol 2 nodes, their datagrams carry a MAC.
//!
//! Datagrams to and from a legacy neighbour are not authenticated. They carry a random tag, which
//! only stops off-path attackers. An operator can exclude legacy clients from a chain.
//!
//! # Other languages
//!
//! The Python package `emnetchain-native` has this engine, and `emnetchain` is a Python client
//! without dependencies. Their nodes share a chain with these.

mod builder;
mod core;
#[cfg(feature = "server")]
pub(crate) mod doctor;
mod event;
mod io;
mod members;
mod node;
mod node_event;
mod options;
mod sender;
mod url;

use std::{path::PathBuf, sync::atomic::Ordering, time::Duration};

use tokio::sync::{
    broadcast::{self, error::RecvError},
    oneshot, watch,
};

pub use self::{
    builder::ChainBuilder,
    core::{CloseMode, link::quic::Congestion},
    event::{Event, LinkInfo, LinkPath, Loss, Neighbour, PeerInfo, Status, Trouble},
    members::{Host, Member, MembersError},
    node::{BlockingNode, DeliveryError, Node, NodeSender, SendError},
    node_event::NodeEvent,
    options::NodeOptions,
    sender::{ChainSender, FlushError},
    url::{HostPort, Scheme, ServiceUrl, UrlError},
};
pub use crate::base::{
    departure::DepartureReason,
    ids::{InvalidMemberId, MemberId, Part},
};

use self::io::commands::NodeCommand;
use crate::base::limits::{LINK_DELIVERY_TIMEOUT, LINK_MESSAGE_BYTES_MAX};

/// A handle to a node with hop-by-hop delivery. Dropping it leaves the chain. New programs should
/// use [`Self::builder`].
///
/// It shares a chain with [`Node`]s, and forwards all their messages. It gets those of up to 1,200
/// bytes, and [`Event::Missed`] for larger ones.
///
/// # Messages
///
/// A message is at most 1,200 bytes ([`LINK_MESSAGE_BYTES_MAX`](crate::limits)).
///
/// | method | destination | delivery |
/// |---|---|---|
/// | [`Chain::send`] | one neighbour | best effort, like UDP |
/// | [`Chain::send_reliable`] | one neighbour | once and in order |
/// | [`Chain::broadcast`] | every other node | once, and in order per sender |
///
/// The last two are acknowledged hop by hop. Each side queues 128 messages, or more on a fast link,
/// and keeps them for up to 15 seconds while it has no neighbour.
///
/// When a queue is full, the sender waits if that side has a neighbour or expects one: during the
/// first 15 seconds after joining, and for five seconds after a loss, so that a typical repair
/// loses nothing. Otherwise, and at an end of the chain, the oldest message is dropped.
/// [`Chain::flush`] and [`Trouble::UNDELIVERED`] report undelivered messages. Flush or leave before
/// `main` returns, because the node stops with its runtime.
///
/// A message is lost if a neighbour acknowledges it and crashes before forwarding it. A message to
/// a single neighbour arrives twice if the link breaks before the acknowledgement and is then
/// re-established.
#[derive(Debug)]
pub struct Chain {
    sender: ChainSender,
    events: broadcast::Receiver<Event>,
    status: watch::Receiver<Status>,
    close: Option<oneshot::Sender<(CloseMode, Duration)>>,
}

// Part of the released API. `oneshot::Sender` lacks both, but a panic cannot leave it half-updated.
impl std::panic::UnwindSafe for Chain {}
impl std::panic::RefUnwindSafe for Chain {}

/// An error from [`Chain::join`]. An unreachable service is not an error: the node keeps retrying,
/// and reports the cause in [`Status::trouble`].
#[derive(Debug, thiserror::Error)]
pub enum JoinFailed {
    /// The URL is invalid.
    #[error(transparent)]
    Url(#[from] UrlError),
    /// The host does not exist. A temporary DNS failure is retried instead.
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

impl Chain {
    /// Joins a chain as its newest node. See [`ServiceUrl`] for the URL syntax.
    ///
    /// Returns as soon as the sockets are open. [`Event::Up`] then reports each neighbour.
    ///
    /// # Errors
    /// If the URL is invalid, its host does not exist, no sockets can be opened or, for
    /// `emnets://`, the system has no certificate authorities.
    ///
    /// # Panics
    /// Outside a tokio runtime with time and IO enabled.
    pub async fn join(url: &str) -> Result<Self, JoinFailed> {
        Self::join_with(url, &NodeOptions::default()).await
    }

    /// Like [`Self::join`], with options such as a name, a token or a persistent identity.
    ///
    /// # Errors
    /// As [`Self::join`], or if the options are invalid.
    ///
    /// # Panics
    /// Outside a tokio runtime with time and IO enabled.
    pub async fn join_with(url: &str, options: &NodeOptions) -> Result<Self, JoinFailed> {
        // Unreliable messages were never congestion controlled for these programs.
        Self::builder(url).options(options.clone()).unreliable_rate(u64::MAX).start_chain().await
    }

    /// Returns a builder for a [`Node`], which has end-to-end delivery, addressing and members.
    pub fn builder(url: &str) -> ChainBuilder {
        ChainBuilder::new(url)
    }

    /// Waits for the next event. Returns `None` once the node has stopped. This method is cancel
    /// safe.
    pub async fn next(&mut self) -> Option<Event> {
        let event = self.events.recv().await;
        self.sender.shared.reader.has_read.notify_one();
        match event {
            Ok(event) => Some(event),
            Err(RecvError::Lagged(count)) => Some(Event::Missed { count }),
            Err(RecvError::Closed) => None,
        }
    }

    /// Returns how the link on one side runs, if it is up.
    pub fn link(&self, part: Part) -> Option<LinkInfo> {
        self.sender.shared.links.borrow()[part]
    }

    /// Makes senders wait for this node's reader, which otherwise gets [`Event::Missed`] when it is
    /// 1,024 events behind. The program must then keep reading while it sends: see
    /// [`Self::sender`]. Neighbours drop a link that accepts nothing for 10 seconds.
    pub fn set_backpressure(&self, enabled: bool) {
        self.sender.shared.backpressure.store(enabled, Ordering::Relaxed);
    }

    /// Returns a handle for sending while [`Self::next`] is awaited.
    pub fn sender(&self) -> ChainSender {
        self.sender.clone()
    }

    /// Returns the current state of both links and of the connection to the service.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Sends an unreliable message to the neighbour on one side. It may be lost in transit, and is
    /// dropped if the link is congested.
    ///
    /// # Errors
    /// If the message is too large, that side has no neighbour, or the node has stopped.
    pub async fn send(&self, part: Part, message: impl Into<Vec<u8>>) -> Result<(), SendFailed> {
        let status = self.status();
        let neighbour = if part == Part::Head { status.head } else { status.tail };
        if !matches!(neighbour, Neighbour::Up { .. }) {
            return Err(SendFailed::NoNeighbour);
        }
        self.sender
            .submit(message.into(), |bytes| NodeCommand::Send { part, bytes, reliable: false })
            .await
    }

    /// Sends a message to the neighbour on one side, to be delivered once and in order. A full
    /// queue has the same effect as for [`Self::broadcast`].
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    pub async fn send_reliable(
        &self,
        part: Part,
        message: impl Into<Vec<u8>>,
    ) -> Result<(), SendFailed> {
        self.sender.send_reliable(part, message).await
    }

    /// Sends a message to every other node of the chain.
    ///
    /// Each side queues 128 messages or more. If a queue is full and that side has or expects a
    /// neighbour, this waits for space. Otherwise, for example in a node that the service has
    /// reported to be alone in its chain, it returns at once and the oldest queued message is
    /// dropped. See [Messages](Self#messages) for the time limits, and use [`Self::flush`] to
    /// confirm delivery.
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    pub async fn broadcast(&self, message: impl Into<Vec<u8>>) -> Result<(), SendFailed> {
        self.sender.broadcast(message).await
    }

    /// Waits until the neighbours have acknowledged all reliable messages sent so far. A missing
    /// neighbour is awaited until 15 seconds after the join, or after the loss of the last one.
    ///
    /// # Errors
    /// If messages were dropped since the last flush. That includes broadcasts that reached no
    /// other node, for which a node that is alone waits two seconds.
    pub async fn flush(&self) -> Result<(), FlushError> {
        self.sender.flush().await
    }

    /// Flushes for at most 15 seconds, leaves the chain, and returns once both neighbours have been
    /// notified. The service links them to each other at once, and forgets this node.
    pub async fn leave(self) {
        self.end(CloseMode::Leave).await;
    }

    /// Flushes for at most 15 seconds, and disconnects without leaving: a program that joins with
    /// the same [`NodeOptions::secret_file`] resumes as this node. The neighbours close the gap
    /// after about two seconds. A node that never had a neighbour has no position to keep, and is
    /// forgotten.
    pub async fn detach(self) {
        self.end(CloseMode::Detach).await;
    }

    /// Starts to leave or detach, flushing for at most `linger`. [`Self::next`] then returns the
    /// remaining events and `None`, and [`Self::flush`] reports what was not delivered. Only the
    /// first call has an effect.
    pub fn close(&mut self, mode: CloseMode, linger: Duration) {
        if let Some(close) = self.close.take() {
            // A refused node has ended already.
            let _ = close.send((mode, linger));
        }
    }

    async fn end(mut self, mode: CloseMode) {
        self.close(mode, LINK_DELIVERY_TIMEOUT);
        while self.next().await.is_some() {}
    }
}
