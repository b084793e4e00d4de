//! The configuration of an instance. `settings!` below declares each key once. Its doc comment is
//! its help text, and its default is written as an operator would write it. Parsing, the checks,
//! the comparison at a reload, `--help`, the example file and the reference all follow from that
//! declaration.
//!
//! The key `shutdown_deadline` is set by the flag `--shutdown-deadline`, the environment variable
//! `EMNETCHAIN_SHUTDOWN_DEADLINE` or the TOML key `shutdown_deadline`, in that order of precedence.
//! A value has the same syntax in all three, so one parser serves them. All errors are collected
//! before anything starts ([`ConfigErrors`]).

mod cluster;
mod dev;
mod error;
mod file;
#[cfg(test)]
mod fuzz;
mod key;
mod options;
mod origin;
mod raw;
mod relay;
mod rooms;
mod sources;
mod spelling;
mod template;
mod value;
mod web;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

pub use cluster::{InitialCluster, parse_member};
pub use dev::{DevConfig, DevPlan};
pub use error::{ConfigError, ConfigErrors, ValueError, near};
pub use key::{Changes, Key, KeyExtras, Preset, key};
pub use origin::Origin;
pub use rooms::TokenAudience;
pub use sources::Sources;
pub use spelling::switch;
pub use value::{ChainAddrs, ChainsOpen, HostPorts, Setting, UdpAddrs};

use crate::{
    base::{ids::InstanceId, network::IpNetwork, web_url::WebSocketUrl},
    net::{certificates::CertificateFileError, directory::STUN_PORT},
    ops::http::{DEFAULT_ADDR, HttpAddr, access::Open},
    registry::Policy,
    relay::{PublicAddress, RelayMode},
    server::{ClientTls, WebOrigin},
    storage::ClusterId,
    telemetry::logging::{LogFormat, LogLevel, OtlpEndpoint},
    wire::AddressPolicy,
};
use key::{
    ListenerProtocol::{Tcp, Udp},
    PathContent::{AccessKeys, Directory, Pem, Token},
    settings,
};
use raw::RawConfig;
use relay::BitRate;
use rooms::{AudienceRule, TokenRule};
use value::{AutoRetention, OnOff, days, hours, seconds, within};

const CHAIN_PORT: u16 = 8081;

settings! {
    "Listeners" {
        /// Listen address of the chain server, where nodes and web pages join: `ip:port` or
        /// `[ip]:port`. Port 0 picks a free port. For several addresses, separate them with commas
        /// or repeat the flag. With `ip:port=NAME`, a client that connects there without naming a
        /// room joins the room NAME. Use that for legacy clients (clients of the plain JSON
        /// protocol), which cannot name a room.
        chain_addr: ChainAddrs = Required("127.0.0.1:8081"),
            listens: Tcp, port: CHAIN_PORT, summary: "Address at which nodes join (required)";
        /// Listen address of the repair server, where legacy clients ask for a new neighbour after
        /// they have lost a link (RECONNECT). The client libraries (protocol 2) do not use it, but
        /// the setting is always required. By convention its port is one below the chain server's.
        /// "dis" is short for EMDisi, this server's name in the legacy protocol.
        dis_addr: SocketAddr = Required("127.0.0.1:8080"),
            listens: Tcp, port: 8080, summary: "Address for RECONNECT requests (required)";
        /// UDP listen address of the STUN server, from which clients behind a NAT learn their
        /// public address. The same port serves the relay, and EMUDP (the legacy alternative to
        /// STUN). `auto` is port 3478 on the chain server's IP, or a free port if that is taken;
        /// `off` disables it. For several addresses, separate them with commas or repeat the flag.
        udp_addr: UdpAddrs = Default("auto"), listens: Udp, port: STUN_PORT;
        /// Listen address of the legacy EMNet server, or `off`. That server stores a client's
        /// address under a six-digit id (ADD_PEER), which another client can look up once (ASK_IP).
        emnet_addr: Option<SocketAddr> = Default("off"), listens: Tcp;
        /// HTTP listen address for the status page, /metrics, /livez, /readyz, /status and /api.
        /// `auto` is 127.0.0.1:9180, or a free port if that is taken; `off` disables it.
        http_addr: HttpAddr = Default("auto"),
            listens: Tcp, port: DEFAULT_ADDR.port(),
            summary: "Status page and admin API [default: 127.0.0.1:9180]";
        /// HTTP endpoints that any machine may read without the admin token. A list of livez,
        /// readyz, metrics and views (the status page, /status and /api), or `none`.
        http_open: Open = Default("livez,readyz,metrics");
        /// File with the admin token, readable only by its owner. A request needs the token to
        /// change anything, download a backup or read a room. A request from another machine or
        /// through a proxy also needs it for every endpoint that http_open does not list. With
        /// `none`, the instance makes a new token at each start, as admin.token in data_dir. The
        /// commands find it there if they run on this machine, as the instance's user or as root.
        @live admin_token_file: Option<PathBuf> = Default("none"), holds: Token;
    }
    "Data" {
        /// Directory for the Raft log, the registry (the stored state of all rooms) and this
        /// instance's identity. It is created if missing, and locked while the instance runs.
        data_dir: PathBuf = Default("./emnetchain-data"),
            holds: Directory, summary: "Data directory [default: ./emnetchain-data]";
        /// Id of this instance in its cluster, recorded in the data directory. Keep it unchanged
        /// after `cluster replace`, although that command gives the instance a new id within Raft.
        node_id: InstanceId = Default("1");
    }
    "Cluster" {
        /// Listen address for Raft traffic from other instances; `off` for a single instance. A
        /// non-loopback address requires the three raft_tls keys, or insecure_cluster.
        raft_addr: Option<SocketAddr> = Default("off"), listens: Tcp;
        /// Ids and Raft addresses of the cluster's first instances: `1=HOST:PORT,2=HOST:PORT`. Give
        /// all instances the same list. While their data directories are empty, the listed
        /// instances bootstrap the cluster; an instance that is not listed contacts them and waits
        /// for `cluster add`. Later the list only helps to find members that have moved.
        initial_cluster: InitialCluster = Default("none");
        /// Id of the cluster to join, as `EMNetChain cluster status` shows it. `auto` derives it
        /// from initial_cluster. It is recorded in the data directory.
        cluster_id: Option<ClusterId> = Default("auto");
        /// TLS certificate of this instance for Raft traffic (PEM). `EMNetChain cluster certs`
        /// creates all three raft_tls files.
        raft_tls_cert: Option<PathBuf> = Default("none"), holds: Pem;
        /// Private key for raft_tls_cert (PEM), without a passphrase: ECDSA P-256 or P-384,
        /// Ed25519, or RSA of 2048 to 4096 bits. The file must belong to the service's user with
        /// mode 600, or to root with mode 640 and that user's group.
        raft_tls_key: Option<PathBuf> = Default("none"), holds: Pem;
        /// CA certificate of the cluster (PEM). Instances authenticate each other against it.
        raft_tls_ca: Option<PathBuf> = Default("none"), holds: Pem;
        /// Allow Raft traffic between machines without TLS. Use it only on a trusted network.
        insecure_cluster: bool = Default("false");
    }
    "Logging and shutdown" {
        /// Log level: error, warn, info, debug or trace. It can be set per module:
        /// `info,emnetchain::cluster=debug`. Client addresses appear in the log only at debug and
        /// trace.
        @live log_level: LogLevel = Default("info");
        /// Format of the log on standard error: `text` or `json`.
        log_format: LogFormat = Default("text");
        /// OTLP/HTTP collector for traces: `http://HOST:PORT`. Requires a build with the `otlp`
        /// feature, and adds some overhead to each request.
        otlp_endpoint: Option<OtlpEndpoint> = Default("none");
        /// Time limit for a graceful shutdown after SIGTERM or SIGINT. Connections still open after
        /// it are closed. A second signal exits immediately.
        shutdown_deadline: Duration = Default("10s") in Duration::ZERO..=hours(1);
    }
    "Clients" {
        /// Addresses of the chain servers that nodes are told to fail over to. A list of
        /// `HOST[:PORT]` (default port: 8081), or `none`. `auto` lists the listen addresses of all
        /// instances. Set it if clients must use other addresses, for example when the instances
        /// are behind a NAT or in containers with published ports. Legacy clients do not get the
        /// list.
        @live client_servers: HostPorts = Default("auto"), port: CHAIN_PORT;
        /// Addresses of the STUN servers that nodes are told to use. A list of `HOST[:PORT]`
        /// (default port: 3478), or `none`. `auto` lists the built-in relay's relay_addresses, and
        /// the UDP listen addresses of all instances. Legacy clients do not get the list.
        @live client_reflectors: HostPorts = Default("auto"), port: STUN_PORT;
        /// Which rooms a node may join. `open` allows any name. `listed` allows only the unnamed
        /// room, rooms created with `EMNetChain room create`, the room that chain_addr names for
        /// the node's port, and the room for which the node has a valid access token. It is checked
        /// whenever a node connects. Give all instances the same value.
        @live chains: ChainsOpen = Default("open");
        /// TLS certificate chain presented to clients (PEM). With it, the client ports accept TLS
        /// 1.3 as well as plaintext. Prefer a P-256 key, because an RSA key about doubles the CPU
        /// time of each reconnect.
        @live client_tls_cert: Option<PathBuf> = Default("none"), holds: Pem;
        /// Private key for client_tls_cert (PEM), readable only by its owner.
        @live client_tls_key: Option<PathBuf> = Default("none"), holds: Pem;
        /// Which IP addresses a client may announce for its UDP sockets. `source-ip`: only the
        /// address that it connects from. `any`: any address, which lets a client direct its
        /// neighbours' traffic at a third party. `auto`: `any` for clients on loopback or a private
        /// network, and `source-ip` for all other clients.
        @live address_policy: AddressPolicy = Default("auto");
        /// Maximum client connections, over all listeners. An eighth of them, but at most
        /// silent_connections_max, is reserved for handshakes. So a limit of 1,000 has room for 875
        /// nodes, and 100,000 for 95,904; each TCP connection to the relay takes the place of a
        /// node. When the instance is full, it sends a new node to another instance, unless an
        /// address (or IPv6 /48) has more than its fair share: then the new node displaces one of
        /// that address's sessions. `auto` is the smallest of three numbers: 100,000; four fifths
        /// of the open-file limit; and the open-file limit minus a reserve. The reserve is at most
        /// 264 files for storage, Raft and HTTP, plus two for each client listener beyond the
        /// fourth.
        @live connections_max: Option<usize> = Default("auto");
        /// Maximum client connections from one public address (IPv6: one /64). An IPv6 /48 may have
        /// sixteen times as many, up to a quarter of connections_max. The limit applies only while
        /// more than half of connections_max are open. At the limit, each new connection evicts
        /// that address's oldest idle connection. Once an address has reached seven eighths of the
        /// limit, its new nodes are sent to another instance. A member that reconnects is exempt.
        @live connections_per_address_max: usize = Default("256") in 1..=10_000_000;
        /// Maximum idle connections, that is, connections without a pending request. At the limit,
        /// the instance closes the oldest idle connection of the address (or IPv6 /48) that has the
        /// most.
        @live silent_connections_max: usize = Default("4096") in 1..=10_000_000;
        /// Timeout for a new connection to send its first complete request. The connection is then
        /// closed.
        @live first_message_deadline: Duration =
            Default("60s") in Duration::from_millis(100)..=hours(1);
        /// Idle timeout between two requests on a connection to the legacy EMNet server. The
        /// connection is then closed.
        @live idle_deadline: Duration = Default("10min") in seconds(1)..=days(1);
        /// Timeout for a client to read a response. The connection is then closed, but the response
        /// is kept and sent again when the client retries.
        @live write_deadline: Duration = Default("5s") in Duration::from_millis(100)..=hours(1);
    }
    "UDP rate limits" {
        /// Maximum UDP responses per second, over all senders. Excess requests are dropped.
        @live udp_answers_max: u32 = Default("20000") in 1..=10_000_000;
        /// Maximum UDP responses per second to one sender (IPv6: one /64). An IPv6 /48 gets sixteen
        /// times as many. Senders on loopback or a private network get twenty times this rate, and
        /// twenty times the burst.
        @live udp_answers_per_address_max: u32 = Default("50") in 1..=10_000_000;
        /// Maximum burst of UDP responses to one sender. A node needs two responses to join, and
        /// all nodes behind one NAT count as one sender.
        @live udp_burst_per_address_max: u32 = Default("500") in 1..=10_000_000;
    }
    "Registry" {
        /// How long the clients of a failed instance have to reconnect and keep their positions in
        /// the chain. A legacy client that was waiting for a neighbour then loses its request.
        /// Protocol 2 nodes get extra time, two fifths of the setting `gather`: with the defaults,
        /// 12 s in all. Like all times of the registry, it counts only while the cluster has a
        /// leader.
        @live resume_grace: Duration = Default("10s") in Duration::ZERO..=hours(24);
        /// How long the repair of a broken chain waits for unresponsive clients inside the gap.
        /// After this time it bypasses them, and links the clients on either side.
        @live gather: Duration = Default("5s") in Duration::ZERO..=hours(24);
        /// How long a request for a neighbour may stay pending. The request is then dropped.
        @live ask_max: Duration = Default("24h") in seconds(1)..=days(3650);
        /// How long the results of completed legacy repairs, EMNet entries, and the state of a room
        /// without clients are kept. It also applies to a client that was reported lost and has no
        /// neighbour: that client is kept for this time or for ask_max, whichever is longer, but
        /// never beyond client_retention.
        @live retention: Duration = Default("10min") in seconds(1)..=days(3650);
        /// How long a client is kept without a session, a request or a new link; 0 means forever.
        /// If set, it is also the default for abandoned_retention.
        @live client_retention: Duration = Default("30d") in Duration::ZERO..=days(3650);
        /// Maximum clients in the registry, over all rooms. At the limit, each new client evicts an
        /// existing client.
        @live clients_max: u64 = Default("2000000") in 1..=1_000_000_000;
        /// Maximum clients from one public address (IPv6: one /64; a /48 may have four times as
        /// many). The limit applies only while the registry holds more than half of clients_max. A
        /// further client then evicts a client of the same address: the oldest that has neither a
        /// session nor a live neighbour, or otherwise a recent arrival. Capped at an eighth of
        /// clients_max.
        @live clients_per_source_max: u64 = Default("4096") in 1..=1_000_000_000;
        /// Maximum pending legacy repair requests (RECONNECT) from sockets that belong to no known
        /// chain. The results of the same number of completed repairs are kept.
        @live repairs_max: u64 = Default("200000") in 1..=1_000_000_000;
        /// Maximum pending legacy repair requests from one public address. The limit applies only
        /// while more than half of repairs_max are pending. A further request then evicts that
        /// address's oldest request. Capped at an eighth of repairs_max.
        @live repairs_per_source_max: u64 = Default("256") in 1..=1_000_000_000;
        /// Maximum entries of the legacy EMNet server (see emnet_addr). It must stay below the
        /// million possible ids, so that a free id is found quickly.
        @live peers_max: u64 = Default("200000") in 1..=900_000;
        /// Maximum EMNet entries from one public address. The limit applies only while more than
        /// half of peers_max are in use. A further entry then evicts that address's oldest entry.
        /// Capped at an eighth of peers_max.
        @live peers_per_source_max: u64 = Default("2048") in 1..=900_000;
        /// How long the registry keeps a protocol 2 client that has neither a session nor a live
        /// neighbour. With 0, only client_retention applies. `auto` is 1h, or client_retention
        /// if that is set. Legacy clients are exempt.
        @live abandoned_retention: AutoRetention = Default("auto");
        /// Whether a node may read who the members and the host of its own room are. With
        /// `off`, a node learns only its neighbours, subscriptions to the list end, and
        /// broadcasts lose their shortcuts (the extra links that reduce their latency). Give all
        /// instances the same value.
        @live member_list: OnOff = Default("on");
        /// Whether /metrics labels the 50 largest rooms with their names. With `off`, all
        /// rooms are summed as `_other`. Turn it on only if everyone who can read /metrics may
        /// know the names (a name is enough to join an open room), and if they seldom change
        /// (each new name creates new series in Prometheus).
        @live metrics_chain_names: OnOff = Default("off");
    }
    "Rooms" {
        /// File with the keys that verify access tokens. It holds at most 8 keys: HS256 secrets
        /// of at least 32 characters, one per line, and Ed25519, P-256 or RSA keys in PEM. If it
        /// holds a secret, it must be readable only by its owner. Give all instances the same
        /// keys.
        @live access_keys_file: Option<PathBuf> = Default("none"),
            holds: AccessKeys, required_if: ("access_tokens", "required");
        /// Whether a node needs an access token to join. With `required`, every room, including
        /// the unnamed room, refuses a new node that has neither an access token nor the
        /// room's shared token (see `room create`). Legacy clients are then always refused.
        /// With `optional`, only a token that a node presents is checked. `auto` is `required` if
        /// access_keys_file is set.
        @live access_tokens: TokenRule = Default("auto");
        /// The audience that this service expects in the `aud` claim of access tokens. A token
        /// that has this claim is refused unless it names the audience. With `none`, every token
        /// that has the claim is refused.
        @live access_audience: TokenAudience = Default("none"),
            required_if: ("access_audience_required", "on");
        /// Whether an access token without the claim `aud` is refused. `auto` is `on` if
        /// access_audience is set. Use `off` until your back end names the audience in every token.
        @live access_audience_required: AudienceRule = Default("auto");
        /// Whether a room may have a room state: a document of up to 16 KiB that its members
        /// can read. `off` refuses reads and writes, but deletes no stored state;
        /// removing members, closing rooms and member data keep working. Give all instances the
        /// same value.
        @live room_state: OnOff = Default("on");
    }
    "Browsers" {
        /// Origins of the web pages that may connect to the chain port by WebSocket: a list such
        /// as `loopback,https://game.example`. `loopback` admits pages that are served from the
        /// browser's own machine, `*` admits any page, and `none` admits no page. The list
        /// replaces the default, so include `loopback` if pages on localhost should keep
        /// working.
        @live web_origins: Vec<WebOrigin> = Default("loopback");
        /// WebSocket URLs at which web pages reach the instances, one for each instance and at
        /// most 8, such as `wss://host1.example:8081`. Pages need the list to fail over, and to
        /// reach the same relay as their neighbour. `auto` derives it from client_servers, and
        /// with TLS uses the host names of the raft addresses. Set it behind a proxy, and if
        /// the certificate has other names. Give all instances the same list.
        @live web_urls: Vec<WebSocketUrl> = Default("auto");
        /// Addresses or networks of the HTTP proxies in front of the chain port, such as
        /// `127.0.0.1,10.0.0.0/8`. The instance takes a page's address from their
        /// X-Forwarded-For header, and applies the per-address limits to that address. Requests
        /// through an unlisted proxy on loopback or a private network are refused.
        @live web_proxies: Vec<IpNetwork> = Default("none");
    }
    "Relay" {
        /// The TURN relay for neighbours that have no direct path. `on` serves it on the STUN
        /// port (UDP) and the chain port (TCP and TLS). `external` sends clients to another TURN
        /// server, such as coturn; it requires relay_addresses and relay_secret_file. `off`
        /// leaves such neighbours unlinked.
        @live relay: RelayMode = Default("on");
        /// Public addresses of this instance's relay, or of the external TURN server. A list of
        /// `IP`, `IP:PORT`, `udp://IP:PORT` and `tcp://IP:PORT`, with at most four addresses for
        /// UDP and four for TCP. An IP without a port uses this instance's listening ports, or 3478
        /// for an external server. `auto` lists this machine's addresses; set it behind a NAT or a
        /// load balancer. Each address must reach this instance and no other.
        @live relay_addresses: Vec<PublicAddress> = Default("auto"),
            required_if: ("relay", "external");
        /// File with the secret of the external TURN server (coturn: static-auth-secret),
        /// readable only by its owner.
        @live relay_secret_file: Option<PathBuf> = Default("none"),
            holds: Token, required_if: ("relay", "external");
        /// How long a client can use its relay credential to create an allocation (its address on
        /// the relay). Existing allocations keep working after the credential has expired.
        @live relay_credential_ttl: Duration = Default("10min") in seconds(1)..=hours(24);
        /// Maximum bits per second that are relayed for one link, in each direction: a number
        /// followed by kbit, Mbit or Gbit (or kbps, Mbps, Gbps). Excess packets are dropped.
        @live relay_link_rate_max: BitRate = Default("10Mbit") in BitRate::RANGE;
        /// Maximum bits per second that this instance relays. At the limit, each sending address
        /// (IPv6: each /48) gets a fair share.
        @live relay_rate_max: BitRate = Default("100Mbit") in BitRate::RANGE;
        /// Maximum relay allocations on this instance. A relayed link uses two, one for each end.
        @live relay_allocations_max: usize = Default("20000") in 2..=1_000_000;
        /// Maximum relay allocations from one public address (IPv6: one /48). Applies while at
        /// least half of relay_allocations_max are in use.
        @live relay_allocations_per_address_max: usize = Default("256") in 1..=1_000_000;
    }
}

impl Config {
    /// Returns the key with that name, if there is one.
    pub fn key(name: &str) -> Option<&'static Key> {
        Self::KEYS.iter().find(|key| key.name == name)
    }

    /// Loads the TLS certificate presented to clients, if one is configured.
    ///
    /// # Errors
    /// If it or its key is missing or invalid.
    pub fn client_tls(&self) -> Result<Option<ClientTls>, CertificateFileError> {
        match (&self.client_tls_cert, &self.client_tls_key) {
            (None, None) => Ok(None),
            (Some(certificate), Some(key)) => ClientTls::read(certificate, key).map(Some),
            (Some(path), None) => Err(missing_counterpart(path, "client_tls_key")),
            (None, Some(path)) => Err(missing_counterpart(path, "client_tls_cert")),
        }
    }

    /// Returns the settings that replicas must agree on; they are replicated through the log.
    pub fn policy(&self) -> Policy {
        let ms = |time: Duration| {
            u64::try_from(time.as_millis()).expect("no key allows more than ten years")
        };
        // Capping each quota at an eighth keeps one /48, which gets four, to half the table.
        let share = |each: u64, whole: u64| each.min((whole / 8).max(1));
        Policy {
            resume_grace_ms: ms(self.resume_grace),
            gather_ms: ms(self.gather),
            ask_ms_max: ms(self.ask_max),
            retention_ms: ms(self.retention),
            client_retention_ms: ms(self.client_retention),
            clients_max: self.clients_max,
            clients_per_source_max: share(self.clients_per_source_max, self.clients_max),
            repairs_max: self.repairs_max,
            repairs_per_source_max: share(self.repairs_per_source_max, self.repairs_max),
            peers_max: self.peers_max,
            peers_per_source_max: share(self.peers_per_source_max, self.peers_max),
        }
    }
}

/// Returns a warning if the settings are unwise together. They are not an error, because a
/// configuration that has started once must start after an upgrade too.
pub(crate) fn warning_about(config: &Config) -> Option<String> {
    let Policy { client_retention_ms, gather_ms, .. } = config.policy();
    (1..=gather_ms / 5).contains(&client_retention_ms).then(|| {
        format!(
            "--client-retention is {client_retention_ms} ms, so a gap of several crashed nodes may \
             stay open; make it longer than a fifth of --gather ({} ms), or 0 for forever",
            gather_ms / 5
        )
    })
}

fn missing_counterpart(path: &Path, missing: &str) -> CertificateFileError {
    let why = format!("{missing} is missing; TLS needs a certificate and its key");
    CertificateFileError::unusable(path, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a configuration from these flags, and the two required addresses.
    pub(super) fn from_flags(flags: &[(&str, &str)]) -> Result<Config, ConfigErrors> {
        let addresses = [("chain_addr", "127.0.0.1:8081"), ("dis_addr", "127.0.0.1:8080")];
        sources_of(&[&addresses, flags].concat()).read()
    }

    fn sources_of(flags: &[(&str, &str)]) -> Sources {
        let mut sources = Sources::default();
        flags.iter().for_each(|(name, text)| sources.give_flag(key(name), text.into()));
        sources
    }

    #[test]
    fn two_addresses_are_enough_and_the_policy_is_the_default_one() {
        let config = from_flags(&[]).unwrap();
        assert_eq!(config.policy(), Policy::default());
        assert_eq!(config.node_id, InstanceId(1));
        assert_eq!(config.http_addr, HttpAddr::Auto);
    }

    #[test]
    fn one_source_has_no_more_than_an_eighth_of_a_small_table() {
        let flags = [("clients_max", "100"), ("repairs_max", "4")];
        let policy = from_flags(&flags).unwrap().policy();
        assert_eq!((policy.clients_per_source_max, policy.repairs_per_source_max), (12, 1));
        assert_eq!(policy.peers_per_source_max, Policy::default().peers_per_source_max);
    }

    #[test]
    fn all_errors_are_reported_at_once() {
        let ConfigErrors(errors) = sources_of(&[
            ("chain_addr", "localhost:8081"),
            ("silent_connections_max", "0"),
            ("peers_max", "900001"),
            ("gather", "5 weeks"),
        ])
        .read()
        .unwrap_err();
        let message: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(message.len(), 5, "{message:#?}");
        for name in
            ["--chain-addr", "--dis-addr", "--silent-connections-max", "--peers-max", "--gather"]
        {
            assert!(message.iter().any(|line| line.starts_with(name)), "{name} in {message:#?}");
        }
    }

    #[test]
    fn a_reload_applies_only_live_keys() {
        let with = |more: &[(&str, &str)]| from_flags(more).unwrap();
        let mut config = with(&[]);
        let new = with(&[("gather", "9s"), ("connections_max", "77"), ("node_id", "3")]);
        let changes = config.adopt(new.clone());
        assert_eq!(changes.adopted, ["connections_max", "gather"]);
        assert_eq!(changes.postponed, ["node_id"]);
        assert_eq!((config.gather, config.node_id), (Duration::from_secs(9), InstanceId(1)));
        let again = Changes { postponed: vec!["node_id"], ..Changes::default() };
        assert_eq!(config.adopt(new), again, "it still needs a restart");
    }

    #[test]
    fn two_listeners_cannot_share_an_address() {
        let flags = [("emnet_addr", "127.0.0.1:8081")];
        let error = from_flags(&flags).unwrap_err().to_string();
        assert!(error.contains("--emnet-addr") && error.contains("--chain-addr"), "{error}");
        // Port 0 is another one each time, and datagrams do not meet connections.
        let apart = [
            ("chain_addr", "127.0.0.1:0"),
            ("dis_addr", "127.0.0.1:0"),
            ("udp_addr", "127.0.0.1:9"),
            ("emnet_addr", "127.0.0.1:9"),
        ];
        assert!(from_flags(&apart).is_ok());
    }

    #[test]
    fn every_key_says_what_it_means() {
        for key in Config::KEYS {
            assert!(key.help.trim().ends_with('.'), "{}", key.name);
            if let Preset::Default(text) = key.preset {
                let flags = [(key.name, text)];
                from_flags(&flags).unwrap_or_else(|error| panic!("{}: {error}", key.name));
            }
        }
    }
}
