//! Binds all the listeners of an instance before any of them serves, and prints their addresses.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use tokio::{net::TcpListener, time::sleep};

use super::exit::error_chain;
use crate::{
    base::{clock, log},
    config::{ChainsOpen, Config},
    net::{
        directory::{STUN_PORT, covers},
        listen,
    },
    ops::http::{HttpAddr, HttpOptions, HttpServer},
    platform::console::Exit,
    server::{Addresses, ClientTls, LiveOptions, ServerError, ServerOptions, Servers},
    storage::{DataDir, StorageError},
    telemetry::logging::LogHandle,
};

/// Every listener of an instance, bound and not yet serving.
pub(super) struct Listeners {
    pub(super) servers: Servers,
    pub(super) http: Option<HttpServer>,
    pub(super) raft: Option<TcpListener>,
    default_stun: Vec<SocketAddr>,
}

/// How long to retry an address: at boot the network may be late, and the previous process may
/// still hold a port. Longer waits are left to the service manager, which restarts the instance.
const BIND_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to retry while another process also holds the data directory. That is nearly always a
/// second start by mistake, but a process that was just killed needs a moment to exit.
const LOCKED_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay between attempts to bind.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Why a listener cannot be bound.
struct BindFailure {
    flag: &'static str,
    why: String,
    kind: io::ErrorKind,
    address: Option<SocketAddr>,
}

impl BindFailure {
    fn new(flag: &'static str, address: Option<SocketAddr>, error: &io::Error) -> Self {
        Self { flag, why: format!("cannot be bound: {error}"), kind: error.kind(), address }
    }

    /// Returns what the operator can do.
    fn remedy(&self) -> &'static str {
        let is_privileged = self.address.is_some_and(|it| (1..1024).contains(&it.port()));
        if is_privileged && self.kind == io::ErrorKind::PermissionDenied {
            "a port below 1024 needs the capability CAP_NET_BIND_SERVICE; for systemd, see \
             \"Port 443\" in deploy/HOSTING.md"
        } else if self.kind == io::ErrorKind::AddrInUse {
            "stop the program that uses it, such as another EMNetChain, or choose another address"
        } else {
            "choose another address"
        }
    }

    /// Returns whether a retry may succeed.
    fn is_transient(&self) -> bool {
        matches!(self.kind, io::ErrorKind::AddrNotAvailable | io::ErrorKind::AddrInUse)
    }

    /// Returns the exit code: a failure that is not transient is a configuration error.
    fn exit(&self) -> Exit {
        if self.is_transient() { Exit::Lacking } else { Exit::Usage }
    }
}

/// Binds every listener or none, retrying transient failures until [`BIND_TIMEOUT`].
pub(super) async fn bind(config: &Config, options: &LiveOptions) -> Result<Listeners, Exit> {
    let start = clock::now();
    let mut has_warned = false;
    loop {
        let failure = match bind_now(config, options) {
            Ok(listeners) => return Ok(listeners),
            Err(failure) => failure,
        };
        let BindFailure { flag, why, .. } = &failure;
        let waited = clock::now() - start;
        if failure.kind == io::ErrorKind::AddrInUse && DataDir::is_locked(&config.data_dir) {
            if waited >= LOCKED_TIMEOUT {
                log::error!("{}", StorageError::Locked { directory: config.data_dir.clone() });
                return Err(failure.exit());
            }
        } else if !failure.is_transient() || waited >= BIND_TIMEOUT {
            log::error!("{flag}: {why}; {}", failure.remedy());
            return Err(failure.exit());
        } else if !has_warned {
            log::warn!("{flag}: {why}; waiting for it, {} s at most", BIND_TIMEOUT.as_secs());
            has_warned = true;
        }
        sleep(RETRY_DELAY).await;
    }
}

fn bind_now(config: &Config, options: &LiveOptions) -> Result<Listeners, BindFailure> {
    let wanted = addresses(config);
    let mut servers = Servers::bind(&wanted, options.clone()).map_err(|error| match &error {
        ServerError::Bind { server, address, source } => BindFailure {
            why: error_chain(&error),
            ..BindFailure::new(flag_of(server), Some(*address), source)
        },
        ServerError::Accept { source, .. } => BindFailure::new("", None, source),
        ServerError::Poller { .. } | ServerError::Session { .. } => {
            BindFailure::new("", None, &io::Error::other(error_chain(&error)))
        }
    })?;
    let raft = |address| listen::listen(address, |_| Ok(()));
    let raft = config.raft_addr.map(raft).transpose();
    let raft = raft.map_err(|error| BindFailure::new("--raft-addr", config.raft_addr, &error))?;
    let http_options = HttpOptions { open: config.http_open, ..HttpOptions::default() };
    let http_addr = if let HttpAddr::At(address) = config.http_addr { Some(address) } else { None };
    let http = HttpServer::bind(config.http_addr, http_options)
        .map_err(|error| BindFailure::new("--http-addr", http_addr, &error))?;
    let bind_stun = |wanted| {
        let bound = servers.bind_default_reflector(wanted);
        // The operator did not ask for it, so it must not prevent a start.
        let effect = "nodes behind a NAT are relayed over TCP, and older ones cannot join";
        bound.inspect_err(|error| log::warn!(%error, "no STUN: {effect}")).ok()
    };
    let default_stun = default_reflectors(config).into_iter().filter_map(bind_stun).collect();
    Ok(Listeners { servers, http, raft, default_stun })
}

/// Returns the addresses that `udp_addr = "auto"` stands for: one for each IP of the chain server.
fn default_reflectors(config: &Config) -> Vec<SocketAddr> {
    if config.udp_addr.0.is_some() {
        return Vec::new();
    }
    let mut reflectors: Vec<SocketAddr> = Vec::new();
    for &(mut address, _) in &config.chain_addr.0 {
        if !reflectors.iter().any(|other| covers(other.ip(), address.ip())) {
            reflectors.retain(|other| !covers(address.ip(), other.ip()));
            address.set_port(STUN_PORT);
            reflectors.push(address);
        }
    }
    reflectors
}

impl Listeners {
    /// Returns the address of the Raft listener, if there is one.
    pub(super) fn raft_address(&self) -> Option<SocketAddr> {
        self.raft.as_ref()?.local_addr().ok()
    }

    /// Returns the addresses to print for clients, operators and other instances.
    pub(super) fn banner(&self, config: &Config) -> Banner {
        let addresses = self.servers.addresses();
        let chains = addresses.chains.iter().map(|(address, _)| ("EMNetChain", *address));
        let mut lines: Vec<_> = chains.chain([("EMDisi", addresses.repair)]).collect();
        lines.extend(addresses.reflectors.iter().map(|address| ("EMUDP", *address)));
        lines.extend(addresses.emnet.map(|address| ("EMNet", address)));
        lines.extend(self.raft_address().map(|address| ("Raft", address)));
        let http = self.http.as_ref().map(HttpServer::address);
        lines.extend(http.map(|address| ("HTTP", address)));
        let chains = addresses.chains.iter().map(|(address, _)| *address).collect();
        let has_tls = config.client_tls_cert.is_some();
        Banner { lines, chains, has_tls, http, default_stun: self.default_stun.clone() }
    }
}

/// The addresses that an instance announces when it starts.
pub(super) struct Banner {
    /// The name and address of each server, for standard output. Scripts rely on these exact
    /// lines, so the other fields are only logged.
    lines: Vec<(&'static str, SocketAddr)>,
    chains: Vec<SocketAddr>,
    has_tls: bool,
    http: Option<SocketAddr>,
    default_stun: Vec<SocketAddr>,
}

impl Banner {
    /// Writes the banner to standard output, and logs the URLs to join and of the status page.
    pub(super) fn print(&self, logs: &LogHandle) {
        for address in &self.default_stun {
            match address.port() == STUN_PORT || address.ip().is_loopback() {
                true => log::info!(%address, "the STUN server is listening"),
                false => log::warn!(
                    %address,
                    "UDP port {STUN_PORT} is taken, so the STUN server listens on a free port; \
                     behind a firewall, choose one with --udp-addr"
                ),
            }
        }
        for address in &self.chains {
            log::info!("{}", join_hint(*address, self.has_tls));
        }
        if let Some(address) = self.http {
            log::info!("the status page is at http://{}/", reachable(address));
        }
        for (server, address) in &self.lines {
            logs.say(&format!("{server} Server listening on {address}"));
        }
    }
}

/// Tells the user how to join the chain server that listens at this address.
fn join_hint(address: SocketAddr, has_tls: bool) -> String {
    if has_tls {
        let port = address.port();
        return format!(
            "join at emnets://NAME:{port}, or from a web page at wss://NAME:{port}, where NAME is \
             in the certificate; this port also accepts clients without TLS"
        );
    }
    let note = match address.ip().is_unspecified() {
        true => "; on other machines, replace 127.0.0.1 with this host's name or address",
        false => "",
    };
    let address = reachable(address);
    format!("join at emnet://{address}, or from a web page at ws://{address}{note}")
}

/// Returns an address at which this machine reaches a listener.
fn reachable(address: SocketAddr) -> SocketAddr {
    // `[::]` is dual-stack, so IPv4 loopback reaches either wildcard.
    if address.ip().is_unspecified() {
        (Ipv4Addr::LOCALHOST, address.port()).into()
    } else {
        address
    }
}

/// Returns the flag that sets a server's address.
fn flag_of(server: &str) -> &'static str {
    match server {
        "chain" => "--chain-addr",
        "repair" => "--dis-addr",
        "emnet" => "--emnet-addr",
        _ => "--udp-addr",
    }
}

/// Returns the configured client-facing addresses.
fn addresses(config: &Config) -> Addresses {
    Addresses {
        chains: config.chain_addr.0.clone(),
        repair: config.dis_addr,
        emnet: config.emnet_addr,
        reflectors: config.udp_addr.0.clone().unwrap_or_default(),
    }
}

/// Builds the client-facing servers' options from a configuration and its loaded certificate.
pub(super) fn server_options(config: &Config, tls: Option<ClientTls>) -> ServerOptions {
    let mut listeners = addresses(config);
    listeners.reflectors.extend(default_reflectors(config));
    let defaults = ServerOptions::default();
    ServerOptions {
        connections_max: config.connections_max.unwrap_or_else(|| listeners.connections_max()),
        connections_per_address_max: config.connections_per_address_max,
        silent_max: config.silent_connections_max,
        first_message_deadline: config.first_message_deadline,
        idle_deadline: config.idle_deadline,
        write_deadline: config.write_deadline,
        client_servers: config.client_servers.0.clone().unwrap_or_default(),
        client_reflectors: config.client_reflectors.0.clone().unwrap_or_default(),
        chains_listed: config.chains == ChainsOpen::Listed,
        tls: tls.map(Arc::new),
        address_policy: config.address_policy,
        datagrams_per_source: config.udp_answers_per_address_max,
        datagrams_per_source_burst: config.udp_burst_per_address_max,
        datagrams_in_all: config.udp_answers_max,
        ..defaults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_to_join_is_never_a_wildcard() {
        let hint = |address: &str| join_hint(address.parse().unwrap(), false);
        assert_eq!(hint("[::1]:9"), "join at emnet://[::1]:9, or from a web page at ws://[::1]:9");
        for wildcard in ["0.0.0.0:9", "[::]:9"] {
            assert!(hint(wildcard).starts_with(&format!("{}; on other", hint("127.0.0.1:9"))));
        }
    }
}
