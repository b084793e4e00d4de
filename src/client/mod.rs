//! A node of a chain, for programs: one call joins, and the node stays in its chain by itself.
//!
//! ```no_run
//! use emnetchain::client::{Chain, Event};
//!
//! # async fn chat() -> Result<(), Box<dyn std::error::Error>> {
//! let mut chain = Chain::join("emnet://chain.example").await?;
//! while let Some(event) = chain.next().await {
//!     match event {
//!         Event::Up { part, peer } => {
//!             println!("{part}: linked with {peer}");
//!             chain.broadcast("hello, all").await?;
//!         }
//!         Event::Broadcast { bytes, .. } => println!("{}", String::from_utf8_lossy(&bytes)),
//!         _ => {}
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A node has two sides: its *tail* faces the neighbour that joined before it, its *head* the one
//! that joined after it. The first node of a chain has no neighbour at its tail, the newest none at
//! its head.
//!
//! # Staying in the chain
//!
//! The node asks the service for its neighbours, greets them through the routers in between, and
//! says hello to them all the time. A neighbour that leaves says so; one that crashes is noticed
//! within two seconds. In both cases the node asks the service for the next one. The service may be
//! restarted, or be gone for hours: the links between nodes do not depend on it. Of several
//! instances, any one does.
//!
//! With [`NodeOptions::secret_file`] a program that is started again is the same node, and takes
//! its place again, if it crashed or ended with [`Chain::detach`]:
//!
//! ```no_run
//! # async fn join() -> Result<(), Box<dyn std::error::Error>> {
//! use emnetchain::client::{Chain, NodeOptions};
//!
//! let options = NodeOptions {
//!     name: "ada".into(),
//!     secret_file: Some("ada.secret".into()),
//!     ..NodeOptions::default()
//! };
//! let chain = Chain::join_with("emnet://chain.example/blue", &options).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Events
//!
//! | event | when |
//! |---|---|
//! | [`Event::Up`] | a side has a neighbour that answers; [`PeerInfo`] is all that is known of it |
//! | [`Event::Down`] | it is gone, and [`Loss`] says why; the next one comes by itself |
//! | [`Event::Message`], [`Event::Broadcast`] | a message came |
//! | [`Event::Status`] | the service has taken the node in, or there is [`Trouble`] |
//! | [`Event::Refused`] | the service will never take it as it is; the node ends |
//! | [`Event::Missed`] | the program was too slow for its events |
//!
//! # Two protocols
//!
//! The node prefers protocol 2 (`proto-docs/protocol/protocol-2.md`), by which neighbours have names and the
//! service explains its errors. If none of its addresses sends HELLO, the service may be the
//! original EMNetChain, or an older one; then the node speaks the legacy protocol, and everything
//! else stays as it is. A chain with a name needs protocol 2, and so does `emnets://`, which is
//! protocol 2 over TLS. `emnet+seed://` asks for nothing but the legacy protocol.
//!
//! # Messages
//!
//! A message has at most 1,200 bytes ([`LINK_MESSAGE_BYTES_MAX`](crate::base::limits)).
//!
//! | call | reaches | arrives |
//! |---|---|---|
//! | [`Chain::send`] | a neighbour | at once or never, as UDP does |
//! | [`Chain::send_reliable`] | a neighbour | once and in order |
//! | [`Chain::broadcast`] | every node of the chain | once, and in the order of its sender |
//!
//! The last two are acknowledged from neighbour to neighbour. While there is no neighbour they wait
//! for one, 15 seconds at most, and no more than 128 of them. Further ones make the sender wait
//! while the node joins (15 seconds in all) and for five seconds after a loss, so that a usual
//! repair loses none. Later the oldest is dropped, which [`Chain::flush`] and
//! [`Trouble::UNDELIVERED`] report. Flush or leave before `main` returns: the node ends with its
//! runtime.
//!
//! A message is lost if a neighbour acknowledged it and crashed before passing it on. One to a
//! neighbour alone comes twice if the link to it broke before it was acknowledged, and was made
//! again.
//!
//! # Security
//!
//! **Messages are not encrypted.** Every node of the chain can read and change what it passes on,
//! and all that are on the way between two nodes can read it. Encrypt and sign in your application
//! what needs it. Your neighbours learn your public address.
//!
//! Nodes that speak protocol 2 put a proof into each datagram, by public keys that the service
//! tells them. A program on the way between them can read datagrams, hold them back and drop them.
//! Over `emnet://`, one on the way to the service can read the node's secret and its token, and
//! change the keys; `emnets://` protects them. It trusts the certificate authorities of the system,
//! or those in [`NodeOptions::ca`].
//!
//! The datagrams of a neighbour that speaks the legacy protocol are not proven: they carry a random
//! tag, which keeps out all that cannot read them. An operator can keep such clients out of a
//! chain.
//!
//! # Other languages
//!
//! `proto-docs/clients/` has the same client for Python, and says how to write another one.

mod core;
mod event;
mod io;
mod options;
mod sender;
mod url;

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::{Notify, broadcast, mpsc, oneshot, watch},
    time::timeout,
};

pub use self::{
    core::CloseMode,
    event::{Event, Loss, Neighbour, PeerInfo, Status, Trouble},
    options::NodeOptions,
    sender::{ChainSender, FlushError},
    url::{HostPort, Scheme, ServiceUrl, UrlError},
};
pub use crate::base::ids::Part;

use self::{
    core::Core,
    io::{
        resolver::{Resolver, is_unknown_name},
        task::{EVENTS_MAX, Errand, NodeShared, NodeTask},
        tls::Trust,
        udp::LinkSocket,
    },
};
use crate::base::{
    clock,
    limits::{LINK_DELIVERY_TIMEOUT, LINK_MESSAGE_BYTES_MAX},
};

/// Wait for DNS to reject a mistyped name. A slower lookup goes on in the node's task.
const NAME_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Messages that the application may hand over ahead of the links.
const COMMANDS_MAX: usize = 16;

/// A place in a chain. Dropping it leaves the chain.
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

/// Why a chain cannot be joined. A service that does not answer is no such reason: the node waits
/// for it, and [`Status::trouble`] says why.
#[derive(Debug, thiserror::Error)]
pub enum JoinFailed {
    /// The URL cannot be read.
    #[error(transparent)]
    Url(#[from] UrlError),
    /// DNS knows no such host. A temporary DNS failure is retried instead.
    #[error("cannot resolve {host}")]
    Name {
        /// The host of the URL.
        host: String,
        /// The system's reason.
        source: std::io::Error,
    },
    /// The file of [`NodeOptions::secret_file`] can be neither read nor made.
    #[error("cannot read or create the secret file {}", path.display())]
    Secret {
        /// The file.
        path: PathBuf,
        /// The system's reason.
        source: std::io::Error,
    },
    /// The system gives no UDP sockets or no random numbers.
    #[error("cannot open UDP sockets or obtain random numbers")]
    System(#[from] std::io::Error),
    /// The texts of [`NodeOptions`] do not fit into the first message. Signs other than letters and
    /// digits take six bytes each.
    #[error(
        "name, data and token take {0} bytes, over the limit of 800: shorten them, or use base64"
    )]
    TooMuch(usize),
    /// There is no certificate authority to trust, or a URL that needs none.
    #[error("{0}")]
    Trust(String),
}

/// Why a message was not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendFailed {
    /// This side has no neighbour now. Wait for [`Event::Up`], or send reliably.
    #[error("there is no neighbour on this side")]
    NoNeighbour,
    /// The service has refused the node ([`Event::Refused`]), or the runtime in which it lived has
    /// ended.
    #[error("the node has ended")]
    Ended,
    /// Split the message.
    #[error("the message has {0} bytes, over the limit of {LINK_MESSAGE_BYTES_MAX}")]
    TooLarge(usize),
}

impl Chain {
    /// Joins the chain of a service ([`ServiceUrl`] says how to write it), as its newest node.
    ///
    /// It returns as soon as the sockets are open. [`Event::Up`] tells of each neighbour.
    ///
    /// # Errors
    /// If the URL is wrong, its host unknown, or cannot open UDP sockets or obtain random numbers or, for `emnets://`,
    /// no certificate authorities.
    ///
    /// # Panics
    /// Outside a tokio runtime with time and IO.
    pub async fn join(url: &str) -> Result<Self, JoinFailed> {
        Self::join_with(url, &NodeOptions::default()).await
    }

    /// Joins as [`Self::join`] does, with a name for the neighbours, or at the place that this
    /// program had before.
    ///
    /// # Errors
    /// As [`Self::join`], or if the options cannot be used.
    ///
    /// # Panics
    /// Outside a tokio runtime with time and IO.
    pub async fn join_with(url: &str, options: &NodeOptions) -> Result<Self, JoinFailed> {
        let service: Arc<ServiceUrl> = Arc::new(url.parse()?);
        let card = options.card(&service.name)?;
        let trust = match (service.scheme, &options.ca) {
            (Scheme::Secure, ca) => Some(Trust::new(ca.as_deref())?),
            (Scheme::Legacy | Scheme::Plain, None) => None,
            (Scheme::Legacy | Scheme::Plain, Some(_)) => {
                let text =
                    "`ca` is for a URL that begins with emnets://; this one does not use TLS";
                return Err(JoinFailed::Trust(text.to_owned()));
            }
        };
        let resolver = Resolver::default();
        if let Ok(Err(source)) = timeout(NAME_CHECK_TIMEOUT, resolver.resolve(&service.chain)).await
            && is_unknown_name(&source)
        {
            return Err(JoinFailed::Name { host: service.chain.host.clone(), source });
        }
        let (tail, head) = (LinkSocket::bind()?, LinkSocket::bind()?);
        let ports = [tail.port(), head.port()];

        getrandom::u64().map_err(std::io::Error::from)?;
        let chance = || {
            let mut bytes = [0; 16];
            getrandom::fill(&mut bytes).expect("getrandom has already succeeded once");
            u128::from_be_bytes(bytes)
        };
        let own = (card, clock::unix_milliseconds());
        let core = Core::new(ports, (*service).clone(), own, clock::now(), Box::new(chance));
        let (commands, taken) = mpsc::channel(COMMANDS_MAX);
        let (told, events) = broadcast::channel(EVENTS_MAX);
        let (changed, status) = watch::channel(Status::default());
        let (close, closed) = oneshot::channel();
        let finished = watch::Sender::new(false);
        let shared = Arc::new(NodeShared {
            undelivered: Default::default(),
            finished: finished.subscribe(),
            backpressure: AtomicBool::new(false),
            event_read: Notify::new(),
        });
        let task = NodeTask {
            core,
            service,
            trust,
            tail,
            head,
            commands: taken,
            events: told,
            status: changed,
            resolver,
            close: closed,
            finished,
            shared: Arc::clone(&shared),
        };
        tokio::spawn(task.run());
        Ok(Self { sender: ChainSender { commands, shared }, events, status, close: Some(close) })
    }

    /// Waits for the next event; `None` once the node has ended. A future that is dropped loses no
    /// event.
    pub async fn next(&mut self) -> Option<Event> {
        let event = self.events.recv().await;
        self.sender.shared.event_read.notify_one();
        match event {
            Ok(event) => Some(event),
            Err(broadcast::error::RecvError::Lagged(count)) => Some(Event::Missed { count }),
            Err(broadcast::error::RecvError::Closed) => None,
        }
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

    /// Returns both neighbours and the state of the service as they are now.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Sends a message to the neighbour on one side. It may be lost on its way, and is as good as
    /// lost if the neighbour has had more than it can take.
    ///
    /// # Errors
    /// If it is too large, or there is no neighbour.
    pub async fn send(&self, part: Part, message: impl Into<Vec<u8>>) -> Result<(), SendFailed> {
        let status = self.status();
        let neighbour = if part == Part::Head { status.head } else { status.tail };
        if !matches!(neighbour, Neighbour::Up { .. }) {
            return Err(SendFailed::NoNeighbour);
        }
        self.sender
            .submit(message.into(), |bytes| Errand::Send { part, bytes, reliable: false })
            .await
    }

    /// Sends a message to the neighbour on one side, where it arrives once and in order. While 128
    /// wait there, it waits for its turn.
    ///
    /// # Errors
    /// If it is too large.
    pub async fn send_reliable(
        &self,
        part: Part,
        message: impl Into<Vec<u8>>,
    ) -> Result<(), SendFailed> {
        self.sender.send_reliable(part, message).await
    }

    /// Sends a message to all other nodes of the chain. While 128 wait on one side, it waits for
    /// its turn.
    ///
    /// # Errors
    /// If it is too large.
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

    /// Flushes for at most 15 seconds, leaves the chain, and returns when both neighbours have been
    /// told. They are linked with each other at once, and the service forgets this node.
    pub async fn leave(self) {
        self.end(CloseMode::Leave).await;
    }

    /// Flushes for at most 15 seconds, and disconnects without leaving: a program that joins with
    /// the same [`NodeOptions::secret_file`] is this node again. The neighbours close the gap after
    /// about two seconds. A node that never had a neighbour has no place to keep, and is forgotten.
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
