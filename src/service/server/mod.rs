//! The client-facing servers: the chain, repair and EMNet TCP listeners and the STUN reflector.
//!
//! A request becomes a [`crate::registry::Command`] and goes to the proposer. The resulting
//! [`crate::registry::Effect`]s come back through `dispatch` and the [`Outbox`].
//!
//! - [`Servers`] binds every listener before any of them serves, and then runs them.
//! - `listener` accepts connections, `factory` creates their sessions, and `admission` enforces the
//!   connection limits.
//! - `handshakes` and `pacing` slow down new connections under overload, and `recovery` reports
//!   that overload to the registry.
//! - `session` drives one connection; `reader`, `connection`, `stream` and `tls` do its IO.
//! - `upgrade` switches a browser's connection to the WebSocket of `web`.
//! - `requests` turns messages into commands. `v2` and `emnet` are the protocols that exchange
//!   several messages on one connection.
//! - `reflector` answers EMUDP and STUN. `relay` serves TURN on its sockets, and on the connections
//!   that `turn` hands over.
//! - `members` serves the member lists and their subscriptions.
//! - `certifier` signs the certificates of members. `access_token` verifies their tokens, by the
//!   settings of `rooms`.
//! - `refusals` counts, logs and remembers every `rejection`, which a session reports by `reject`.
//! - `counters` holds the session metrics.
//! - `simulated` runs the sessions in virtual time, for the client's tests.
//!
//! This module makes no decisions about chains, does not time out pending requests (the registry
//! does, by log time), and forgets a client when its connection closes, unless it was refused.

mod access_token;
mod admission;
mod certifier;
mod connection;
mod counters;
mod dispatch;
mod emnet;
mod factory;
mod handshakes;
mod listener;
mod lookup_limit;
mod members;
mod notice;
mod options;
mod outbox;
mod pacing;
mod parcel_limit;
mod proxy;
mod reader;
mod recovery;
mod reflector;
mod refusals;
mod reject;
mod rejection;
mod relay;
mod requests;
mod rooms;
mod session;
#[cfg(feature = "test-util")]
pub(crate) mod simulated;
mod stream;
#[cfg(test)]
mod tests;
mod tls;
mod turn;
mod upgrade;
mod v2;
mod web;

use std::{io, net::SocketAddr, sync::Arc};

use futures_util::FutureExt as _;
use tokio::{
    net::TcpListener,
    runtime::Handle,
    sync::{mpsc, watch},
    task::{JoinError, JoinSet},
};

pub(crate) use access_token::{AccessClaims, AccessKeys, AccessRefusal, KeyFileError, is_user};
pub(crate) use dispatch::dispatch_outcome;
pub use factory::SessionFactory;
pub(crate) use members::{MemberLists, RegistryReader};
pub use options::{Addresses, LiveOptions, ServerOptions};
pub use outbox::Outbox;
pub(crate) use refusals::RefusalLog;
pub use requests::hash_of;
pub(crate) use rooms::RoomOptions;
pub use stream::ClientStream;
pub use tls::ClientTls;
pub(crate) use web::{WebOptions, WebOrigin};

use listener::{Acceptor, reached};
use reflector::{Reflector, SharedRateLimit};
use rejection::Rejection;
use relay::RelayService;
use rooms::RoomService;

use crate::{
    base::{
        ids::{ChainName, SessionId},
        keys::MemberKey,
        log,
    },
    net::{
        directory::{ClientAddrs, Directory},
        listen::Datagrams,
    },
    registry::{LinkSignal, Message, Serial, queue::Queued},
    relay::RelayOptions,
    telemetry::metrics::Metrics,
    wire::{self, Dialect},
};

/// Takes signals to the instances of their recipients, outside the raft log.
pub(crate) trait SignalForwarder: std::fmt::Debug + Send + Sync {
    /// Forwards a client's signal, or drops it. Never waits.
    fn forward(&self, signal: LinkSignal);

    /// Forwards a signal to any member. Returns whether sender and recipient may link.
    fn forward_to_member(&self, session: SessionId, to: Serial, data: String) -> bool;
}

/// The lifecycle phase of an instance. It only moves forward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// No request can be answered yet. Connections wait in the listen backlog, and are refused if
    /// the start takes long. Datagrams are answered.
    #[default]
    Starting,
    /// New connections are accepted.
    Serving,
    /// An operator has drained it: no new connections are accepted, existing ones continue.
    /// Datagrams are answered.
    Drained,
    /// The instance is shutting down. It accepts no new connections, but still serves existing
    /// connections and answers datagrams.
    Draining,
    /// Sessions are closed, and the servers end.
    Stopping,
}

/// A server failure. Every failure stops the instance, which must not run with a server missing.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// A listener cannot be bound.
    #[error("the {server} server cannot listen on {address}")]
    Bind {
        /// The name of the server.
        server: &'static str,
        /// The address.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// A listener broke.
    #[error("the {server} server can no longer accept connections")]
    Accept {
        /// The name of the server.
        server: &'static str,
        /// The cause.
        source: io::Error,
    },
    /// Never returned: the runtime polls the client sockets.
    #[error("cannot poll client connections")]
    Poller {
        /// The cause.
        source: io::Error,
    },
    /// A session panicked, which is a bug.
    #[error("a session panicked")]
    Session {
        /// The panic.
        source: JoinError,
    },
}

/// All client listeners, bound but not yet serving.
#[derive(Debug)]
pub struct Servers {
    options: LiveOptions,
    addresses: Addresses,
    acceptors: Vec<(Protocol, TcpListener, ChainName)>,
    reflectors: Vec<Datagrams>,
    directory: watch::Sender<Directory>,
    relay: Option<Arc<RelayService>>,
    members: Option<Arc<MemberLists>>,
    signals: Option<Arc<dyn SignalForwarder>>,
    rooms: Arc<RoomService>,
    web: watch::Receiver<WebOptions>,
}

impl Servers {
    /// Binds everything, or nothing. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// If an address is in use, not local or not permitted.
    pub fn bind(wanted: &Addresses, options: LiveOptions) -> Result<Self, ServerError> {
        let tcp = |protocol: Protocol, address, chain: ChainName| {
            let failed = |source| ServerError::Bind { server: protocol.as_str(), address, source };
            let listener = listener::bind(address, &options.borrow()).map_err(failed)?;
            let bound = listener.local_addr().map_err(failed)?;
            Ok::<_, ServerError>((bound, (protocol, listener, chain)))
        };
        let chains = wanted.chains.iter().map(|(address, chain)| {
            let (bound, acceptor) = tcp(Protocol::Chain, *address, chain.clone())?;
            Ok(((bound, chain.clone()), acceptor))
        });
        let (chains, mut acceptors): (Vec<_>, Vec<_>) =
            chains.collect::<Result<Vec<_>, ServerError>>()?.into_iter().unzip();
        let other = |protocol, address| tcp(protocol, address, ChainName::default());
        let (repair, repair_listener) = other(Protocol::Repair, wanted.repair)?;
        let emnet = wanted.emnet.map(|address| other(Protocol::Emnet, address)).transpose()?;
        let udp = |address: &SocketAddr| {
            let failed =
                |source| ServerError::Bind { server: "reflector", address: *address, source };
            Datagrams::bind(*address).map_err(failed)
        };
        let reflectors = wanted.reflectors.iter().map(udp).collect::<Result<Vec<_>, _>>()?;
        let (emnet, emnet_listener) = emnet.unzip();
        acceptors.push(repair_listener);
        acceptors.extend(emnet_listener);
        Ok(Self {
            addresses: Addresses {
                chains,
                repair,
                emnet,
                reflectors: reflectors.iter().map(Datagrams::address).collect(),
            },
            acceptors,
            reflectors,
            options,
            directory: watch::Sender::default(),
            relay: None,
            members: None,
            signals: None,
            rooms: Arc::default(),
            web: watch::channel(WebOptions::default()).1,
        })
    }

    /// Adds a reflector that [`Self::addresses`] does not list, at a free port if `wanted` is not
    /// available. Returns where it is bound.
    pub(crate) fn bind_default_reflector(&mut self, wanted: SocketAddr) -> io::Result<SocketAddr> {
        let mut any_port = wanted;
        any_port.set_port(0);
        let socket = Datagrams::bind(wanted).or_else(|_| Datagrams::bind(any_port))?;
        let bound = socket.address();
        self.reflectors.push(socket);
        Ok(bound)
    }

    /// Starts the relay's thread and moves the UDP sockets to it. Without this call, the servers
    /// offer no relay.
    pub(crate) fn start_relay(
        &mut self,
        options: watch::Receiver<RelayOptions>,
        metrics: &Metrics,
    ) -> io::Result<()> {
        let relay = RelayService::start(options, self.client_addrs(), metrics)?;
        let sockets = self.reflectors.drain(..).map(|socket| socket.for_relay(relay.runtime()));
        self.reflectors = sockets.collect::<io::Result<_>>()?;
        self.relay = Some(Arc::new(relay));
        Ok(())
    }

    /// Serves these member lists. Without this call, they count as switched off.
    pub(crate) fn offer_members(&mut self, members: Arc<MemberLists>) {
        self.members = Some(members);
    }

    /// Sets the room options. Without this call, no access token is valid or needed.
    pub(crate) fn configure_rooms(&mut self, options: watch::Receiver<RoomOptions>) {
        self.rooms = Arc::new(RoomService::new(options));
    }

    /// Sets the web options. Without this call, only pages on loopback may connect.
    pub(crate) fn configure_web(&mut self, options: watch::Receiver<WebOptions>) {
        self.web = options;
    }

    /// Sends signals through this forwarder. Without this call, they pass through the raft log.
    pub(crate) fn route_signals(&mut self, forwarder: Arc<dyn SignalForwarder>) {
        self.signals = Some(forwarder);
    }

    /// Returns the listeners that clients of protocol 2 use.
    pub(crate) fn client_addrs(&self) -> ClientAddrs {
        let reflectors = self.reflectors.iter().map(Datagrams::address).collect();
        ClientAddrs { chains: self.addresses.chains.clone(), reflectors }
    }

    /// Returns the handle that sets the addresses to advertise where the options name none.
    pub(crate) fn directory(&self) -> watch::Sender<Directory> {
        self.directory.clone()
    }

    /// Returns the bound addresses, with port 0 replaced by the assigned port.
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// Warns if client connections could use up the file descriptors that storage needs.
    fn check_fd_budget(&self) {
        let clients = self.addresses.connections_max();
        let allowed = self.options.borrow().connections_max;
        if allowed > clients {
            log::warn!(
                "connections_max is higher than the open file limit allows ({allowed} instead of \
                 {clients}); the instance stops if clients use up the file descriptors that \
                 storage needs"
            );
        }
    }

    /// Starts the servers. Commands go to the proposer and effects arrive through the outbox.
    /// `phase` drives the shutdown, so its sender must be kept until then. The caller must stop the
    /// instance if a task fails, or ends before [`Phase::Stopping`].
    pub fn serve(
        self,
        commands: mpsc::Sender<Queued>,
        outbox: &Arc<Outbox>,
        metrics: &Metrics,
        phase: &watch::Receiver<Phase>,
    ) -> JoinSet<Result<(), ServerError>> {
        self.check_fd_budget();
        let mut tasks = JoinSet::new();
        let limit = SharedRateLimit::new(&self.options);
        let runtime = self.relay.as_ref().map_or_else(Handle::current, |it| it.runtime().clone());
        if let Some(relay) = self.relay.clone() {
            let members = self.members.clone();
            let maintain = async move {
                relay.maintain(members.as_deref().map(MemberLists::replica)).await;
            };
            tasks.spawn_on(until_stopping(maintain, phase.clone()), &runtime);
        }
        for datagrams in self.reflectors {
            let (options, limit) = (self.options.clone(), limit.clone());
            let reflector = Reflector::new(datagrams, options, limit, metrics.clone());
            let (reflector, phase) = (reflector.with_relay(self.relay.clone()), phase.clone());
            tasks.spawn_on(reflector.run(phase).map(Ok), &runtime);
        }
        let sources = (self.directory.subscribe(), self.options.clone(), self.web.clone());
        tasks.spawn(until_stopping(follow_addresses(sources, Arc::clone(outbox)), phase.clone()));
        let factory = SessionFactory::new(
            commands,
            Arc::clone(outbox),
            self.options,
            metrics.clone(),
            phase.clone(),
        )
        .with_members(self.members, self.rooms)
        .with_web(self.web)
        .with_signals(self.signals);
        let (server, admission) = (Arc::clone(&factory.server), Arc::clone(&factory.admission));
        let following = recovery::follow_recoveries(outbox.instance(), server, admission);
        tasks.spawn(until_stopping(following, phase.clone()));
        for (protocol, listener, chain) in self.acceptors {
            let factory = factory.for_chain(chain, self.directory.subscribe(), self.relay.clone());
            tasks.spawn(Acceptor { listener, protocol, factory, phase: phase.clone() }.run());
        }
        tasks
    }
}

/// Tells the sessions whenever a source of the advertised addresses changes. It never ends.
async fn follow_addresses(
    (mut directory, mut options, mut web): (
        watch::Receiver<Directory>,
        LiveOptions,
        watch::Receiver<WebOptions>,
    ),
    outbox: Arc<Outbox>,
) {
    loop {
        tokio::select! {
            Ok(()) = directory.changed() => {}
            Ok(()) = options.changed() => {}
            Ok(()) = web.changed() => {}
            else => std::future::pending().await,
        }
        outbox.note_new_addresses();
    }
}

/// Runs a background task of the servers until the instance stops.
async fn until_stopping(
    task: impl Future<Output = ()>,
    mut phase: watch::Receiver<Phase>,
) -> Result<(), ServerError> {
    tokio::select! {
        () = task => {}
        () = reached(&mut phase, Phase::Stopping) => {}
    }
    Ok(())
}

/// The protocol of a TCP listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The chain server's: CONNECT.
    Chain,
    /// The repair server's: RECONNECT.
    Repair,
    /// EMNet's: ADD_PEER and ASK_IP.
    Emnet,
}

impl Protocol {
    /// Returns the server's name in metrics and logs.
    fn as_str(self) -> &'static str {
        match self {
            Self::Chain => "chain",
            Self::Repair => "repair",
            Self::Emnet => "emnet",
        }
    }

    /// Returns the JSON dialect of its clients.
    fn dialect(self) -> Dialect {
        match self {
            Self::Chain | Self::Repair => Dialect::Seed,
            Self::Emnet => Dialect::Json,
        }
    }
}

/// Encodes a message for a client.
fn encode(message: &Message) -> Vec<u8> {
    encode_with_key(message, None)
}

/// The same, with the key of a neighbour that the message introduces.
fn encode_with_key(message: &Message, key: Option<MemberKey>) -> Vec<u8> {
    match message {
        Message::Link { part, ip } => wire::chain::reply(*part, ip),
        Message::Repair { ip } => wire::repair::reply(ip),
        Message::PeerAdded { id } => wire::emnet::Reply::Added(*id).encode(),
        Message::PeerFound { address } => wire::emnet::Reply::Found(address).encode(),
        Message::PeerFailed => wire::emnet::Reply::Failed.encode(),
        Message::News(news) => v2::encode(news, key),
    }
}
