//! The edge of the service: the servers that clients connect to. No decision about chains is made
//! here. A request becomes a [`crate::registry::Command`] and goes to the proposer; what the
//! registry makes of it comes back as [`crate::registry::Effect`]s through the [`Outbox`].
//!
//! - [`Servers`] binds all listeners before any serves, and then runs them.
//! - `listener` accepts, `doors` give each connection its session, `admission` says which may stay,
//!   and `runners` run them.
//! - `session` is the life of a connection; `reader`, `line`, `stream` and `tls` are its bytes.
//! - `requests` turns messages into commands. `emnet` is a conversation of several of them, and
//!   `guesses` bounds those for wrong ids. `v2` is the conversation of protocol 2.
//! - `reflector` is EMUDP and STUN. `counters` are the metrics of sessions.
//!
//! The module deliberately lacks a decision about chains, a clock for clients' asks (the
//! registry's log time decides), and any memory of a client beyond its connection.

mod admission;
mod compat;
mod connection;
mod counters;
mod emnet;
mod factory;
mod listener;
mod lookup_limit;
mod options;
mod outbox;
mod proxy;
mod reader;
mod reflector;
mod requests;
mod runners;
mod session;
mod stream;
#[cfg(test)]
mod tests;
mod tls;
mod v2;

use std::{io, net::SocketAddr, sync::Arc};

use tokio::{
    sync::{mpsc, watch},
    task::{JoinError, JoinSet},
};

pub use compat::*;
pub use factory::SessionFactory;
pub use options::{Addresses, LiveOptions, ServerOptions};
pub use outbox::Outbox;
pub use requests::hash_of;
pub use stream::ClientStream;
pub use tls::ClientTls;
#[cfg(test)]
pub(crate) use {
    requests::sign_in,
    v2::{refused, released},
};

use listener::Acceptor;
use reflector::{Limit, Reflector};

use crate::{
    base::ids::ChainName,
    net::{
        directory::{ClientAddrs, Directory},
        listen::Datagrams,
    },
    platform::poller::{ClientListener, Poller},
    registry::{Message, Refusal, queue::Queued},
    telemetry::metrics::{Metrics, labels::REJECTION_REASONS},
    wire::{self, Dialect, Ignored, WireError},
};

/// The progress of an instance towards its end. It never goes back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Nothing can be answered yet; connections wait in the kernel, and are refused if the start
    /// takes long. Datagrams are answered.
    #[default]
    Starting,
    /// New clients are welcome.
    Serving,
    /// An operator had it take no new connections; those that exist go on. Datagrams are answered.
    Drained,
    /// The same, because it is being stopped.
    Draining,
    /// Sessions are closed, and the servers end.
    Stopping,
}

/// Why the edge failed. Each of these ends the instance: it must not live on as half a service.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// A listener cannot be bound.
    #[error("the {server} server cannot listen on {address}")]
    Bind {
        /// Which server.
        server: &'static str,
        /// Where.
        address: SocketAddr,
        /// Why not.
        source: io::Error,
    },
    /// A listener broke.
    #[error("the {server} server can no longer accept connections")]
    Accept {
        /// Which server.
        server: &'static str,
        /// Why.
        source: io::Error,
    },
    /// The system does not tell when the sockets of clients are ready.
    #[error("the connections of clients cannot be watched")]
    Poller {
        /// Why.
        source: io::Error,
    },
    /// A session panicked, which is a defect of ours.
    #[error("a session panicked")]
    Session {
        /// The panic.
        source: JoinError,
    },
}

/// All listeners of the edge, bound and not yet serving.
#[derive(Debug)]
pub struct Servers {
    options: LiveOptions,
    addresses: Addresses,
    poller: Poller,
    acceptors: Vec<(Protocol, ClientListener, ChainName)>,
    reflectors: Vec<Datagrams>,
    directory: watch::Sender<Directory>,
}

impl Servers {
    /// Binds everything, or nothing. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// If an address is taken, not ours or forbidden.
    pub fn bind(wanted: &Addresses, options: LiveOptions) -> Result<Self, ServerError> {
        let poller = Poller::new().map_err(|source| ServerError::Poller { source })?;
        let tcp = |protocol: Protocol, address, chain: ChainName| {
            let failed = |source| ServerError::Bind { server: protocol.as_str(), address, source };
            let listener = listener::bind(address, &options.borrow()).map_err(failed)?;
            let bound = listener.local_addr().map_err(failed)?;
            let listener = poller.listen(listener).map_err(failed)?;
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
            poller,
            acceptors,
            reflectors,
            options,
            directory: watch::Sender::default(),
        })
    }

    /// Adds a reflector that [`Self::addresses`] does not list, at a free port if this one is not
    /// available. Returns where it is bound.
    pub(crate) fn bind_default_reflector(&mut self, wanted: SocketAddr) -> io::Result<SocketAddr> {
        let mut any_port = wanted;
        any_port.set_port(0);
        let socket = Datagrams::bind(wanted).or_else(|_| Datagrams::bind(any_port))?;
        let bound = socket.address();
        self.reflectors.push(socket);
        Ok(bound)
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

    /// Returns where the servers are bound; port 0 has become the port picked.
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// Says so if clients could take the descriptors of the disk.
    fn compare_descriptors(&self) {
        let clients = self.addresses.connections_max();
        let allowed = self.options.borrow().connections_max;
        if allowed > clients {
            tracing::warn!(
                allowed,
                room = clients,
                "connections_max is higher than the descriptors allow; if clients take those of \
                 the disk, the instance stops"
            );
        }
    }

    /// Serves. Commands go to the proposer, effects come through the outbox; `phase` leads the
    /// servers to their end, and its sender must be kept until then. A task that ends before
    /// [`Phase::Stopping`], or with an error, must end the instance.
    pub fn serve(
        self,
        commands: mpsc::Sender<Queued>,
        outbox: &Arc<Outbox>,
        metrics: &Metrics,
        phase: &watch::Receiver<Phase>,
    ) -> JoinSet<Result<(), ServerError>> {
        self.compare_descriptors();
        let mut tasks = JoinSet::new();
        let limit = Limit::new(&self.options);
        for datagrams in self.reflectors {
            let (options, limit) = (self.options.clone(), limit.clone());
            let reflector = Reflector::new(datagrams, options, limit, metrics.clone());
            let phase = phase.clone();
            tasks.spawn(async move {
                reflector.run(phase).await;
                Ok(())
            });
        }
        let doors = SessionFactory::new(
            commands,
            Arc::clone(outbox),
            self.options,
            metrics.clone(),
            phase.clone(),
        );
        let acceptors = self.acceptors.into_iter().map(|(protocol, listener, chain)| Acceptor {
            listener,
            protocol,
            doors: doors.to_chain(chain, self.directory.subscribe()),
            phase: phase.clone(),
        });
        listener::start_all(acceptors, self.poller, &mut tasks);
        tasks
    }
}

/// Which protocol a TCP listener speaks.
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
    /// Returns the name of the server, as metrics and logs have it.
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

/// Returns the bytes that tell a client a message.
pub(crate) fn encode(message: &Message) -> Vec<u8> {
    match message {
        Message::Link { part, ip } => wire::chain::reply(*part, ip),
        Message::Repair { ip } => wire::repair::reply(ip),
        Message::PeerAdded { id } => wire::emnet::Reply::Added(*id).encode(),
        Message::PeerFound { address } => wire::emnet::Reply::Found(address).encode(),
        Message::PeerFailed => wire::emnet::Reply::Failed.encode(),
        Message::News(news) => v2::encode(news),
    }
}

/// Why a connection or a request was turned away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rejection {
    /// It had a request in hand, and made room for a later one of its source or site, or of all.
    Displaced,
    /// Too many bytes without a request in them, or behind one.
    Flood,
    /// A message that is no request to this server.
    Ignored(Ignored),
    /// A legacy request to an instance that has not been able to start serving.
    NotReady,
    /// No request within the deadline.
    Overdue,
    /// The registry refused the request.
    Refused(Refusal),
    /// Its place was needed before it had sent a request.
    Silent,
    /// The client leaves its answers unread.
    SlowReader,
    /// Bytes that are no TLS, though they began so.
    Tls,
    /// A protocol 2 error that no other variant covers.
    V2(wire::v2::Code),
    /// Bytes that are no message.
    Wire(WireError),
}

impl Rejection {
    fn as_str(self) -> &'static str {
        match self {
            Self::Displaced => "displaced",
            Self::Flood => "flood",
            Self::Ignored(ignored) => ignored.reason(),
            Self::NotReady => "not_ready",
            Self::Overdue => "overdue",
            Self::Refused(Refusal::AddressTaken(_)) => "address_taken",
            Self::Refused(Refusal::BadToken) => "bad_token",
            Self::Refused(Refusal::ChainFull) => "chain_full",
            Self::Refused(Refusal::NotOwner) => "not_owner",
            Self::Refused(Refusal::TakenOver { .. }) => "taken_over",
            Self::Silent => "silent",
            Self::SlowReader => "slow_reader",
            Self::Tls => "tls",
            Self::V2(code) => counters::error_reason(code),
            Self::Wire(error) => error.reason(),
        }
    }

    fn count(self, metrics: &Metrics) {
        let reason = self.as_str();
        debug_assert!(REJECTION_REASONS.contains(&reason), "{reason} must be exported at zero");
        metrics.rejected.with_label_values(&[reason]).inc();
    }
}
