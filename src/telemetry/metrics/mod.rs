//! Declares every Prometheus metric. The doc comment of each is its HELP text, and
//! `deploy/metrics.md` is generated from them.
//!
//! Names follow the Prometheus conventions: base units, `_total` for counters, and no client
//! address as a label. Counters that are updated when log entries are applied have the same value
//! on every instance (aggregate with `max`, not `sum`), and skip the entries that are replayed at
//! startup. Metrics of connections, disks and datagrams are local to the instance.

pub(crate) mod labels;

use std::{collections::BTreeMap, ops::Deref, sync::Arc};

use prometheus::{
    Encoder, Gauge, GaugeVec, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge,
    IntGaugeVec, Opts, TextEncoder,
    core::{Atomic, Collector, GenericGaugeVec},
};

use crate::platform;

/// The documentation of one metric.
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    /// Its name.
    pub name: &'static str,
    /// The type of its field.
    pub kind: &'static str,
    /// Its labels.
    pub labels: &'static [&'static str],
    /// Its help text, in one sentence or more.
    pub help: &'static str,
}

/// Declares the struct, its registration and the table for the documentation from one list.
macro_rules! metrics {
    ($(
        $(#[doc = $help:literal])+
        $field:ident: $kind:ident = $name:literal $([$($label:literal),*])?;
    )+) => {
        /// Every metric of one instance; clones share them.
        #[derive(Clone, Debug)]
        pub struct Metrics(Arc<All>);

        /// Every metric of one instance.
        #[derive(Debug)]
        pub struct All {
            registry: prometheus::Registry,
            $($(#[doc = $help])+ pub $field: $kind,)+
        }

        impl Deref for Metrics {
            type Target = All;

            fn deref(&self) -> &All {
                &self.0
            }
        }

        impl Metrics {
            /// Returns all metrics at zero, registered.
            pub fn new() -> Self {
                Self::registered().with_known_labels()
            }

            fn registered() -> Self {
                let registry = prometheus::Registry::new();
                Self(Arc::new(All {
                    $($field: declare::<$kind>(
                        &registry, $name, concat!($($help),+).trim(), &[$($($label),*)?]),)+
                    registry,
                }))
            }

            /// Every metric, in the order of declaration.
            pub const TABLE: &'static [Declaration] = &[$(Declaration {
                name: $name,
                kind: stringify!($kind),
                labels: &[$($($label),*)?],
                help: concat!($($help),+),
            },)+];
        }
    };
}

metrics! {
    /// Always 1; the labels identify the running build.
    build_info: IntGaugeVec = "emnetchain_build_info" ["version", "profile", "platform"];
    /// Unix time at which this process started. It shows a restart between two scrapes.
    start_time: Gauge = "emnetchain_start_time_seconds";
    /// 1 while this instance can serve clients, as reported by /readyz.
    ready: IntGauge = "emnetchain_ready";
    /// Clients in the registry, over all chains.
    clients: IntGauge = "emnetchain_clients";
    /// Chains with at least one client.
    chains: IntGauge = "emnetchain_chains";
    /// Sockets waiting for a partner (pending requests).
    asks: IntGauge = "emnetchain_asks";
    /// Links between neighbours in the paths of chains.
    links_now: IntGauge = "emnetchain_links";
    /// Pairs of neighbours in paths that should be linked and are not.
    broken_links: IntGauge = "emnetchain_broken_links";
    /// Encrypted links of connected nodes, by their reported path: direct, relayed, or none (the
    /// link is starting, or cannot connect). Unencrypted links report no path, and are not counted.
    links_by_path: IntGaugeVec = "emnetchain_links_by_path" ["path"];
    /// The longest that one connected node has been without a path to a neighbour, across relinks,
    /// from the first scrape that saw it to the latest; 0 if there is none.
    longest_without_path: Gauge = "emnetchain_longest_without_path_seconds";
    /// The longest that one chain has had a broken link at every scrape; 0 if there is none.
    longest_broken: Gauge = "emnetchain_longest_broken_seconds";
    /// Clients that are cut off from the paths of their chains.
    cut_off: IntGauge = "emnetchain_cut_off";
    /// Protocol 2 clients with neither a session nor a live neighbour. They expire after
    /// `abandoned_retention`, and are evicted first.
    abandoned: IntGauge = "emnetchain_abandoned_clients";
    /// Members that have no session and may still resume. After an outage, the recovery is complete
    /// when this is back near zero.
    members_awaited: IntGauge = "emnetchain_members_awaited";
    /// Members that are silent, and keep their seats for the grace that they have asked for, which
    /// is at most 30 s.
    members_away: IntGauge = "emnetchain_members_away";
    /// Requests of this instance to extend a recovery, because it was behind with handshakes while
    /// members were returning. It makes up to two a second.
    recovery_extensions: IntCounter = "emnetchain_recovery_extensions_total";
    /// Chains that have a state or recent removals, or are closed.
    rooms: IntGauge = "emnetchain_rooms";
    /// What those rooms count against their limit of 256 MiB.
    room_bytes: IntGauge = "emnetchain_room_bytes";
    /// Sockets of legacy clients waiting for a partner after a RECONNECT.
    repairs_pending: IntGauge = "emnetchain_repairs_pending";
    /// EMNet entries in the registry.
    peers: IntGauge = "emnetchain_peers";
    /// The cluster's effective `clients_max`; at this limit, each new client evicts another.
    clients_max: IntGauge = "emnetchain_clients_max";
    /// The cluster's effective `repairs_max`.
    repairs_max: IntGauge = "emnetchain_repairs_max";
    /// The cluster's effective `peers_max`.
    peers_max: IntGauge = "emnetchain_peers_max";
    /// Clients of a chain, including those that are cut off. The largest chains are labelled by
    /// name, the unnamed chain is `default`, and `_other` is the sum of the rest.
    chain_clients: IntGaugeVec = "emnetchain_chain_clients" ["chain"];
    /// Clients of a chain that are cut off from its path.
    chain_cut_off: IntGaugeVec = "emnetchain_chain_cut_off" ["chain"];
    /// Sockets of a chain that are waiting for a partner.
    chain_waiting: IntGaugeVec = "emnetchain_chain_waiting" ["chain"];
    /// Links between neighbours in the path of a chain.
    chain_links: IntGaugeVec = "emnetchain_chain_links" ["chain"];
    /// Pairs of neighbours in the path of a chain that should be linked and are not.
    chain_broken_links: IntGaugeVec = "emnetchain_chain_broken_links" ["chain"];
    /// Links created, by cause: again (same neighbours), gather (unresponsive clients bypassed),
    /// join or repair.
    links: IntCounterVec = "emnetchain_links_total" ["by"];
    /// Seconds that the earlier socket of a new link waited, in log time.
    link_seconds: Histogram = "emnetchain_link_seconds";
    /// Repairs by outcome: linked, paired (by id alone), expired.
    repairs: IntCounterVec = "emnetchain_repairs_total" ["outcome"];
    /// Seconds that the first request of a completed repair waited, in log time. The time that
    /// the node took to detect the failure is not included.
    repair_seconds: Histogram = "emnetchain_repair_seconds";
    /// Legacy requests that were ignored or cancelled because their client had sent a newer one.
    superseded: IntCounter = "emnetchain_requests_superseded_total";
    /// Clients removed from their chains: they left, expired, or were replaced or dropped.
    taken_out: IntCounter = "emnetchain_clients_taken_out_total";
    /// Clients cut off from their runs, because a neighbour reported them or they were
    /// unresponsive.
    clients_cut_off: IntCounter = "emnetchain_clients_cut_off_total";
    /// Clients that were cut off and have rejoined the path.
    clients_returned: IntCounter = "emnetchain_clients_returned_total";
    /// Registry records that expired, by kind: ask (pending CONNECT), repair (pending RECONNECT),
    /// answer (result cached for retries), client, peer (EMNet entry).
    expired: IntCounterVec = "emnetchain_expired_total" ["what"];
    /// Registry records evicted because a table was full or their source had reached its quota, by
    /// kind: client, wait (pending RECONNECT), answer (result cached for retries), peer (EMNet
    /// entry).
    made_room: IntCounterVec = "emnetchain_made_room_total" ["what"];
    /// Requests and connections rejected, in any protocol, by reason.
    rejected: IntCounterVec = "emnetchain_rejected_total" ["reason"];
    /// EMNet id lookups, by outcome: found, missed (no such id). The outcome limited counts lookups
    /// that were delayed after too many misses from their source or its /48.
    emnet_asks: IntCounterVec = "emnetchain_emnet_asks_total" ["outcome"];
    /// Admin HTTP requests with a rejected token, by reason: wrong (invalid token), rate (not
    /// checked, after too many invalid tokens from the source or its /48).
    http_tokens_refused: IntCounterVec = "emnetchain_http_tokens_refused_total" ["reason"];
    /// Open client connections by listener: chain, repair, emnet, http.
    connections: IntGaugeVec = "emnetchain_connections" ["listener"];
    /// The `connections_max` of this instance: the limit for all listeners together, except http.
    connections_max: IntGauge = "emnetchain_connections_max";
    /// The sessions that fit into this instance: `connections_max`, less the connections that are
    /// reserved for handshakes. Further clients are sent to another instance.
    sessions_max: IntGauge = "emnetchain_sessions_max";
    /// Connections that count against `emnetchain_sessions_max`: the sessions of nodes, relay
    /// connections over TCP, and pending legacy and EMNet requests.
    sessions_admitted: IntGauge = "emnetchain_sessions_admitted";
    /// Sessions that were asked to move because other instances have fewer.
    sessions_rebalanced: IntCounter = "emnetchain_sessions_rebalanced_total";
    /// New connections whose handshakes are waiting for CPU time.
    handshakes_waiting: IntGauge = "emnetchain_handshakes_waiting";
    /// New connections that were closed without completing their handshakes, by reason: gone (the
    /// client had given up), overload (the queue was full, and their source had more than its
    /// share). Their clients retry.
    handshakes_shed: IntCounterVec = "emnetchain_handshakes_shed_total" ["reason"];
    /// Connections accepted, by listener.
    accepted: IntCounterVec = "emnetchain_accepted_total" ["listener"];
    /// Open client connections that have sent a request, by protocol (2, legacy, emnet) and TLS
    /// (true, false).
    sessions: IntGaugeVec = "emnetchain_sessions" ["protocol", "tls"];
    /// Client connections that sent a request, by protocol and TLS.
    sessions_started: IntCounterVec = "emnetchain_sessions_started_total" ["protocol", "tls"];
    /// Open WebSocket connections: one for each page's session, and one for each relayed path.
    websockets: IntGauge = "emnetchain_websockets";
    /// Protocol 2 clients that joined as new nodes.
    v2_joins: IntCounter = "emnetchain_v2_joins_total";
    /// Protocol 2 clients that resumed their position in a chain.
    v2_resumes: IntCounter = "emnetchain_v2_resumes_total";
    /// LEAVE messages received: a node left its chain.
    v2_leaves: IntCounter = "emnetchain_v2_leaves_total";
    /// LOST messages received: a node cannot reach its neighbour.
    v2_lost: IntCounter = "emnetchain_v2_lost_total";
    /// SUSPECT messages sent: the session of a node's neighbour has ended.
    v2_suspects: IntCounter = "emnetchain_v2_suspects_total";
    /// PROBE messages sent: a neighbour has reported the node.
    v2_probes: IntCounter = "emnetchain_v2_probes_total";
    /// Probes answered: the node was running, or has woken up.
    v2_probes_answered: IntCounter = "emnetchain_v2_probes_answered_total";
    /// SIGNAL messages by outcome. At the sender's instance: accepted, or dropped by the rate limit
    /// (rate). At the recipient's: delivered, or dropped because it does not read (slow_reader).
    /// At either: dropped because an instance is unreachable or lags behind (congested).
    v2_signals: IntCounterVec = "emnetchain_v2_signals_total" ["outcome"];
    /// PATH messages received: a node reports its link as direct or relayed.
    v2_paths: IntCounterVec = "emnetchain_v2_paths_total" ["path"];
    /// CONNECTs of `ice` clients in which a placeholder replaced a refused address.
    v2_unverified: IntCounter = "emnetchain_v2_unverified_total";
    /// Pages of member lists, by outcome: answered or pushed; shortened (also counted as one of
    /// those) by the instance's limit on long pages; or refused: off, not_joined, old_rules,
    /// unavailable, or lagged for a subscriber that fell behind.
    member_pages: IntCounterVec = "emnetchain_member_pages_total" ["outcome"];
    /// Sessions that watch the member list of their chain.
    member_subscriptions: IntGauge = "emnetchain_member_subscriptions";
    /// PRESENCE requests, by outcome: answered, or unavailable without a leader, before the client
    /// has joined or under rules older than version 5.
    presence_requests: IntCounterVec = "emnetchain_presence_requests_total" ["outcome"];
    /// IDENTIFY messages, by outcome: proven, bad_proof, unexpected (without a CONNECT), or overdue
    /// (it, or an ACCESS, did not follow its CONNECT in time).
    identifications: IntCounterVec = "emnetchain_identifications_total" ["outcome"];
    /// CONNECTs that have an access token or need one, by outcome: valid; resumed (a known client
    /// without a valid one); or refused as missing, no_keys, malformed, signature, claims, chain,
    /// expired or early.
    access_tokens: IntCounterVec = "emnetchain_access_tokens_total" ["outcome"];
    /// A checksum of the keys and settings for access tokens. All instances should have the same.
    access_checksum: IntGauge = "emnetchain_access_checksum";
    /// 1 if the last reload failed, so that earlier settings, keys or certificates are in force.
    reload_failed: IntGauge = "emnetchain_reload_failed";
    /// Requests to change member data or a room, by outcome: done, not_host, forbidden, conflict,
    /// no_such_member, too_large, full, busy, disabled or unsupported.
    room_requests: IntCounterVec = "emnetchain_room_requests_total" ["outcome"];
    /// Open streams of the watch.
    watch_streams: IntGauge = "emnetchain_watch_streams";
    /// Requests for the watch, by outcome: resumed; reset as new, expired or restored; or refused
    /// as full.
    watch_requests: IntCounterVec = "emnetchain_watch_requests_total" ["outcome"];
    /// Changes that the HTTP API has received and not answered yet.
    http_changes_pending: IntGauge = "emnetchain_http_changes_pending";
    /// Idle connections to the HTTP port that were closed to make room for a new connection.
    http_evictions: IntCounter = "emnetchain_http_evictions_total";
    /// Replaced nodes of exclusive users that are remembered, of at most 100,000.
    replaced_nodes: IntGauge = "emnetchain_replaced_nodes";
    /// Requests about other members (KEYS, PEERS, and SIGNAL and RELAY for a member), by outcome:
    /// accepted, or dropped by the session's limit on all of them (rate).
    member_requests: IntCounterVec = "emnetchain_member_requests_total" ["outcome"];
    /// Ids in KEYS, by outcome: certified, keyless, gone or unassigned; or left unanswered by a
    /// limit on signatures (rate), or without a leader or before WELCOME (unavailable).
    key_lookups: IntCounterVec = "emnetchain_key_lookups_total" ["outcome"];
    /// PEERS requests, by outcome: answered, off (`--member-list off`: it names nobody), rate, or
    /// unavailable before WELCOME.
    peer_samples: IntCounterVec = "emnetchain_peer_samples_total" ["outcome"];
    /// Signals addressed to a member, by outcome. At the sender's instance: accepted, rate (too
    /// many to one member, or to too many), or unknown (the two may not link, or the recipient has
    /// no session). At the recipient's: delivered, or slow_reader. Those that are lost in between
    /// count as congested in `emnetchain_v2_signals_total`.
    member_signals: IntCounterVec = "emnetchain_member_signals_total" ["outcome"];
    /// Signals of members that wait for recipients with a full socket. Beyond 16 MiB, only one
    /// waits for each recipient.
    member_signal_backlog: IntGauge = "emnetchain_member_signal_backlog_bytes";
    /// Sessions that ended because this instance had no quorum or needed their slots. Their clients
    /// count as connected until they have had the grace to resume.
    v2_disconnects_deferred: IntCounter = "emnetchain_v2_disconnects_deferred_total";
    /// MOVE messages sent: this instance is draining, cannot reach a leader, or has more sessions
    /// than the other instances.
    v2_moves: IntCounter = "emnetchain_v2_moves_total";
    /// Protocol 2 ERROR messages sent, by their code, such as `BAD_ADDRESS`.
    v2_errors: IntCounterVec = "emnetchain_v2_errors_total" ["code"];
    /// Waiting clients that half-closed their connection, by listener; some of them have exited.
    half_closed: IntCounterVec = "emnetchain_half_closed_total" ["listener"];
    /// Backoffs of the accept loop for lack of file descriptors or memory, by listener.
    accept_pauses: IntCounterVec = "emnetchain_accept_pauses_total" ["listener"];
    /// Seconds from proposing a batch of requests until a quorum has it on disk.
    commit_seconds: Histogram = "emnetchain_commit_seconds";
    /// Datagrams answered, by kind: text or stun.
    udp_answered: IntCounterVec = "emnetchain_udp_answered_total" ["kind"];
    /// Datagrams dropped, by reason.
    udp_dropped: IntCounterVec = "emnetchain_udp_dropped_total" ["reason"];
    /// Allocations of the relay, by the client's transport: udp, tcp, tls. A relayed link has two.
    relay_allocations: IntGaugeVec = "emnetchain_relay_allocations" ["transport"];
    /// The `relay_allocations_max` of this instance; 0 if its built-in relay is off.
    relay_allocations_max: IntGauge = "emnetchain_relay_allocations_max";
    /// RELAY requests, by outcome: granted (built-in relay), external, off, full, draining, rate,
    /// unknown (no member that the client may link with).
    relay_grants: IntCounterVec = "emnetchain_relay_grants_total" ["outcome"];
    /// Packets that the relay forwarded.
    relay_packets: IntCounter = "emnetchain_relay_packets_total";
    /// Payload bytes that the relay forwarded.
    relay_bytes: IntCounter = "emnetchain_relay_bytes_total";
    /// The bandwidth quota of the relay, by scope: link (each direction), instance; 0 if the
    /// built-in relay is off.
    relay_quota: IntGaugeVec = "emnetchain_relay_quota_bytes_per_second" ["scope"];
    /// Packets that the relay dropped, by reason: link_quota, instance_quota, queue_full (slow TCP
    /// receiver), send_error, no_allocation (of the sender), no_peer (the other end has no
    /// allocation), no_permission, forbidden_peer, malformed, rate (unauthenticated UDP requests).
    relay_dropped: IntCounterVec = "emnetchain_relay_dropped_total" ["reason"];
    /// TURN error responses, by code. 401 counts rejected credentials, not the challenge that
    /// precedes every allocation; 486 and 508 are the allocation limits of a source and of the
    /// instance.
    relay_errors: IntCounterVec = "emnetchain_relay_errors_total" ["code"];
    /// 1 while this instance is in contact with a leader; on the leader, while it reaches a quorum.
    raft_has_leader: IntGauge = "emnetchain_raft_has_leader";
    /// 1 while this instance is the leader.
    raft_is_leader: IntGauge = "emnetchain_raft_is_leader";
    /// The current raft term.
    raft_term: IntGauge = "emnetchain_raft_term";
    /// Leader changes seen by this instance, including the first leader after its start.
    raft_leader_changes: IntCounter = "emnetchain_raft_leader_changes_total";
    /// Index of the last raft entry in the log.
    raft_last_index: IntGauge = "emnetchain_raft_last_log_index";
    /// Index of the last raft entry known to be committed (on disk at a quorum).
    raft_committed_index: IntGauge = "emnetchain_raft_committed_index";
    /// Index of the last raft entry applied to the registry.
    raft_applied_index: IntGauge = "emnetchain_raft_applied_index";
    /// Members of the cluster by kind: voter, learner.
    raft_members: IntGaugeVec = "emnetchain_raft_members" ["kind"];
    /// Number of further voters that can fail without loss of quorum; only the leader reports it.
    raft_failure_tolerance: IntGaugeVec = "emnetchain_raft_failure_tolerance" [];
    /// Replication lag of a member in raft entries, by instance id; only the leader reports it.
    raft_peer_lag: IntGaugeVec = "emnetchain_raft_peer_lag_entries" ["peer"];
    /// Seconds since the last message from a member, by instance id; every instance reports all
    /// other members.
    raft_peer_silence: GaugeVec = "emnetchain_raft_peer_silence_seconds" ["peer"];
    /// Incarnations started by this instance: one at startup, and one each time the cluster had
    /// declared it dead or it caught up from a snapshot. Its clients then have to reconnect.
    lives: IntCounter = "emnetchain_lives_total";
    /// 1 while this instance is out of service because its registry has diverged from other
    /// replicas.
    replicas_differ: IntGauge = "emnetchain_replicas_differ";
    /// Incarnations of other instances that this one ended as the leader, because they were
    /// unresponsive.
    lives_ended: IntCounter = "emnetchain_lives_ended_total";
    /// 1 if raft connects to other hosts without TLS (insecure_cluster).
    raft_insecure: IntGauge = "emnetchain_raft_insecure";
    /// Raft entries that this instance proposed and that are not yet committed.
    raft_proposals_pending: IntGauge = "emnetchain_raft_proposals_pending";
    /// Age in seconds of the oldest raft entry that this instance proposed and that is not yet
    /// committed; 0 if there is none. Clients wait for it.
    oldest_proposal: Gauge = "emnetchain_oldest_proposal_seconds";
    /// Committed raft entries that this instance proposed.
    raft_proposals_committed: IntCounter = "emnetchain_raft_proposals_committed_total";
    /// Proposals retried because there was no leader, or leadership changed while they were in
    /// flight.
    raft_proposals_retried: IntCounter = "emnetchain_raft_proposals_retried_total";
    /// Requests cancelled before they were proposed: the client disconnected while there was no
    /// leader.
    requests_taken_back: IntCounter = "emnetchain_requests_taken_back_total";
    /// Duplicate batches, which were received twice and applied once.
    raft_duplicates: IntCounter = "emnetchain_raft_duplicate_batches_total";
    /// Connections from other instances that were refused or closed, by reason: cluster, crowded,
    /// forged, frame, history, identity, preamble, removed, rolled-back, store, target, timeout,
    /// tls, version.
    raft_refused: IntCounterVec = "emnetchain_raft_refused_total" ["reason"];
    /// Open connections from other instances, by kind: append, calls, snapshot.
    raft_connections: IntGaugeVec = "emnetchain_raft_connections" ["kind"];
    /// Attempts to connect to other instances, by outcome: open, failed.
    raft_connects: IntCounterVec = "emnetchain_raft_connects_total" ["outcome"];
    /// Duration in seconds of each fsync of the raft log.
    log_sync_seconds: Histogram = "emnetchain_raft_log_fsync_seconds";
    /// Raft entries written per fsync of the log.
    log_sync_entries: Histogram = "emnetchain_raft_log_fsync_entries";
    /// Bytes of the raft log on disk.
    log_bytes: IntGauge = "emnetchain_raft_log_bytes";
    /// Bytes of torn, never acknowledged writes truncated from the raft log at startup.
    log_torn_bytes: IntCounter = "emnetchain_raft_log_torn_bytes_total";
    /// Raft entries applied in memory and not yet in the image on disk.
    image_lag: IntGauge = "emnetchain_image_lag_entries";
    /// Times that the image was discarded because its writer fell behind, as on a stalled disk; it
    /// is rewritten when the writer recovers.
    image_given_up: IntCounter = "emnetchain_image_given_up_total";
    /// Duration in seconds of each fsync of the image.
    image_sync_seconds: Histogram = "emnetchain_image_fsync_seconds";
    /// Bytes of the image on disk.
    image_bytes: IntGauge = "emnetchain_store_bytes";
    /// Bytes of the last snapshot.
    snapshot_bytes: IntGauge = "emnetchain_snapshot_bytes";
    /// Unix time at which the last snapshot was written; 0 while there is none.
    snapshot_timestamp: IntGauge = "emnetchain_snapshot_timestamp_seconds";
    /// Snapshots installed, by origin: built (locally), received (from the leader).
    snapshots: IntCounterVec = "emnetchain_snapshots_total" ["origin"];
    /// Duration in seconds of building a snapshot.
    snapshot_seconds: Histogram = "emnetchain_snapshot_seconds";
    /// Unix time of the last complete `EMNetChain backup` of this instance; 0 if there was none
    /// since its start.
    backup_timestamp: IntGauge = "emnetchain_backup_timestamp_seconds";
    /// Bytes available to this process on the disk of the data directory.
    disk_free: IntGauge = "emnetchain_disk_free_bytes";
    /// Size in bytes of the disk or volume of the data directory.
    disk_size: IntGauge = "emnetchain_disk_size_bytes";
    /// Age in seconds of the oldest disk operation that has not finished, by target: image, log,
    /// snapshot; 0 if there is none. Beyond 30 the instance exits.
    disk_pending: GaugeVec = "emnetchain_disk_pending_seconds" ["what"];
    /// Unix time at which this instance's certificate or its CA expires, whichever is first; 0
    /// without TLS.
    raft_certificate: IntGauge = "emnetchain_raft_certificate_expiry_timestamp_seconds";
    /// Unix time at which the certificate for clients expires; 0 without one.
    client_certificate: IntGauge = "emnetchain_client_certificate_expiry_timestamp_seconds";
    /// Log lines dropped because standard error was not read or could not be written; the service
    /// does not wait for it.
    log_lines_dropped: IntCounter = "emnetchain_log_lines_dropped_total";
    /// 1 while the instance is draining.
    draining: IntGauge = "emnetchain_draining";
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Returns the Prometheus text exposition of all metrics and of the process.
    pub fn render(&self) -> String {
        let mut families = self.registry.gather();
        families.extend(platform::process::figures());
        let mut text = Vec::new();
        TextEncoder::new()
            .encode(&families, &mut text)
            .expect("well-formed metrics encode into memory");
        String::from_utf8(text).expect("the exposition format is text")
    }
}

/// Replaces all series of `gauges`, which has at most one label, with `values`. Series that remain
/// are never removed in between, because a scrape may run concurrently.
pub fn show<A: Atomic>(gauges: &GenericGaugeVec<A>, values: &BTreeMap<Vec<&str>, A::T>) {
    for family in gauges.collect() {
        for metric in family.get_metric() {
            let labels: Vec<&str> = metric.get_label().iter().map(|label| label.value()).collect();
            if !values.contains_key(&labels) {
                // A concurrent call may have removed it already.
                let _ = gauges.remove_label_values(&labels);
            }
        }
    }
    for (labels, value) in values {
        gauges.with_label_values(labels).set(*value);
    }
}

/// A metric type that can be constructed from its declaration.
trait Declare: Collector + Clone + Sized + 'static {
    fn make(name: &str, help: &str, labels: &[&str]) -> prometheus::Result<Self>;
}

impl Declare for IntCounter {
    fn make(name: &str, help: &str, _: &[&str]) -> prometheus::Result<Self> {
        Self::new(name, help)
    }
}

impl Declare for IntCounterVec {
    fn make(name: &str, help: &str, labels: &[&str]) -> prometheus::Result<Self> {
        Self::new(Opts::new(name, help), labels)
    }
}

impl Declare for IntGauge {
    fn make(name: &str, help: &str, _: &[&str]) -> prometheus::Result<Self> {
        Self::new(name, help)
    }
}

impl Declare for Gauge {
    fn make(name: &str, help: &str, _: &[&str]) -> prometheus::Result<Self> {
        Self::new(name, help)
    }
}

impl Declare for IntGaugeVec {
    fn make(name: &str, help: &str, labels: &[&str]) -> prometheus::Result<Self> {
        Self::new(Opts::new(name, help), labels)
    }
}

impl Declare for GaugeVec {
    fn make(name: &str, help: &str, labels: &[&str]) -> prometheus::Result<Self> {
        Self::new(Opts::new(name, help), labels)
    }
}

impl Declare for Histogram {
    fn make(name: &str, help: &str, _: &[&str]) -> prometheus::Result<Self> {
        let (start, factor, count) = match name {
            // Time spent waiting for other clients: from 1 ms to 18 hours.
            "emnetchain_link_seconds" | "emnetchain_repair_seconds" => (0.001, 4.0, 14),
            // From 100 µs to 13 s for work, from 1 to 1024 for counts.
            name if name.ends_with("_seconds") => (0.0001, 2.0, 18),
            _ => (1.0, 2.0, 11),
        };
        let buckets = prometheus::exponential_buckets(start, factor, count)?;
        Self::with_opts(HistogramOpts::new(name, help).buckets(buckets))
    }
}

fn declare<M: Declare>(
    registry: &prometheus::Registry,
    name: &str,
    help: &str,
    labels: &[&str],
) -> M {
    let metric = M::make(name, help, labels).expect("the declarations above are well-formed");
    registry.register(Box::new(metric.clone())).expect("each name is declared once");
    metric
}

/// Increments a gauge, and decrements it when dropped.
#[derive(Debug)]
pub struct GaugeGuard(IntGauge);

impl GaugeGuard {
    /// Adds one to the gauge.
    pub fn raise(gauge: IntGauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_metric_is_well_named_and_registered() {
        let metrics = Metrics::new();
        metrics.accepted.with_label_values(&["test"]).inc();
        assert!(metrics.render().contains("emnetchain_accepted_total{listener=\"test\"} 1"));
        for Declaration { name, kind, help, .. } in Metrics::TABLE {
            assert!(name.starts_with("emnetchain_") && help.trim().ends_with('.'), "{name}");
            assert_eq!(name.ends_with("_total"), kind.starts_with("IntCounter"), "{name}");
        }
    }
}
