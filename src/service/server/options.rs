//! Listen addresses, limits and timeouts of the client-facing servers, with their defaults. The
//! configuration maps its keys onto these two structs.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use tokio::sync::watch;

use super::tls::ClientTls;
use crate::{
    base::{
        clock,
        ids::ChainName,
        limits::{NETWORK_SHARE, NETWORK_SOURCES},
    },
    net::{
        fd_budget::FdBudget,
        ratelimit::{Rate, RateLimit},
    },
    wire::AddressPolicy,
};

/// The addresses to listen on. Port 0 picks a free port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The addresses of the chain server (CONNECT), each with the chain that its clients join by
    /// default.
    pub chains: Vec<(SocketAddr, ChainName)>,
    /// The repair server (RECONNECT), called EMDisi in the original implementation.
    pub repair: SocketAddr,
    /// EMNet (ADD_PEER, ASK_IP), if wanted.
    pub emnet: Option<SocketAddr>,
    /// The addresses for EMUDP and STUN. An empty list disables both.
    pub reflectors: Vec<SocketAddr>,
}

impl Addresses {
    /// Returns how many client connections fit into the process's file descriptor budget, after
    /// subtracting the listeners at these addresses.
    pub(crate) fn connections_max(&self) -> usize {
        let tcp = self.chains.len() + 1 + usize::from(self.emnet.is_some());
        FdBudget::of_this_process().clients_beside(tcp + self.reflectors.len())
    }
}

/// Limits and timeouts of the client-facing servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerOptions {
    /// The most client connections over all TCP listeners. The default is their share of the file
    /// descriptor budget: at most four fifths of the open file limit, and no more than storage,
    /// raft and the HTTP API leave.
    pub connections_max: usize,
    /// The most client connections from one IPv4 address or one IPv6 /64, enforced while at least
    /// half of `connections_max` is in use. A /48 may have sixteen times as many, up to a quarter
    /// of all. At the limit, the source or /48 loses its oldest connection that has neither a
    /// session nor a pending request.
    pub connections_per_address_max: usize,
    /// Whether loopback and private addresses are bound by `connections_per_address_max` too. They
    /// often stand for many clients: a proxy, a network of containers.
    pub local_addresses_limited: bool,
    /// The most connections with neither a session nor a pending request. At the limit, the oldest
    /// such connection of the source or /48 that has the most is evicted.
    pub silent_max: usize,
    /// The timeout for a connection's first complete request, counted from the accept.
    pub first_message_deadline: Duration,
    /// Longest time that an EMNet connection may be idle between two requests.
    pub idle_deadline: Duration,
    /// Longest time that a client may leave an answer in our socket buffer.
    pub write_deadline: Duration,
    /// How long to wait for the client's FIN after sending ours. Closing earlier could cause an
    /// RST, which may destroy the answer before the client reads it.
    pub linger_deadline: Duration,
    /// How long sessions may take to close gracefully at shutdown.
    pub stop_deadline: Duration,
    /// The idle time after which TCP keepalive probes begin.
    pub keepalive_idle: Duration,
    /// The interval between keepalive probes. Three unanswered probes end the connection, and so
    /// do sent bytes that stay unacknowledged for the idle time plus three intervals.
    pub keepalive_interval: Duration,
    /// The interval between a protocol 2 client's PINGs.
    pub ping: Duration,
    /// The addresses of all instances to advertise to protocol 2 clients, as `host:port`.
    pub client_servers: Vec<String>,
    /// Where clients of protocol 2 find EMUDP or STUN, as `host:port`.
    pub client_reflectors: Vec<String>,
    /// Whether clients of protocol 2 may only join chains that an operator has made.
    pub chains_listed: bool,
    /// The certificate for clients that connect with TLS.
    pub tls: Option<Arc<ClientTls>>,
    /// Which sockets a client may announce.
    pub address_policy: AddressPolicy,
    /// Datagrams answered per second and source (IPv4 address or IPv6 /64). Rate and burst are
    /// sixteen times as high for a /48, and twenty times for loopback and private addresses.
    pub datagrams_per_source: u32,
    /// Datagrams that an idle source may send in one burst.
    pub datagrams_per_source_burst: u32,
    /// Datagrams answered per second in all.
    pub datagrams_in_all: u32,
}

impl ServerOptions {
    /// Creates the datagram rate limiter, with all tokens available.
    pub(super) fn datagram_limit(&self) -> RateLimit {
        let per_source =
            Rate::per_second(self.datagrams_per_source, self.datagrams_per_source_burst);
        RateLimit::new(per_source, self.datagrams_in_all, clock::now())
    }

    /// Returns the most client connections that an IPv6 /48 may have.
    pub(super) fn connections_per_network_max(&self) -> usize {
        let of_sources = self.connections_per_address_max.saturating_mul(NETWORK_SOURCES as usize);
        of_sources.min(self.connections_max / NETWORK_SHARE).max(self.connections_per_address_max)
    }
}

/// The current options, which a reload may change while the servers run. The socket options of a
/// listener keep the values that it was bound with.
pub type LiveOptions = watch::Receiver<ServerOptions>;

impl Default for ServerOptions {
    fn default() -> Self {
        Self {
            connections_max: FdBudget::of_this_process().clients,
            connections_per_address_max: 256,
            local_addresses_limited: false,
            silent_max: 4096,
            first_message_deadline: Duration::from_secs(60),
            idle_deadline: Duration::from_secs(600),
            write_deadline: Duration::from_secs(5),
            linger_deadline: Duration::from_secs(2),
            stop_deadline: Duration::from_secs(3),
            keepalive_idle: Duration::from_secs(30),
            keepalive_interval: Duration::from_secs(10),
            ping: Duration::from_secs(20),
            client_servers: Vec::new(),
            client_reflectors: Vec::new(),
            chains_listed: false,
            tls: None,
            address_policy: AddressPolicy::default(),
            datagrams_per_source: 50,
            datagrams_per_source_burst: 500,
            datagrams_in_all: 20_000,
        }
    }
}
