//! Declares every Prometheus metric. The doc comment of a metric is its HELP text, and
//! the table in `deploy/metrics.md` is generated from these comments.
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
    /// Unix time at which this process started. A change reveals a restart, even if no scrape
    /// failed.
    start_time: Gauge = "emnetchain_start_time_seconds";
    /// 1 while this instance can serve clients, as reported by /readyz.
    ready: IntGauge = "emnetchain_ready";
    /// Members, summed over all rooms, as `EMNetChain room members` lists them. A member that is
    /// away counts until its grace ends. Plain JSON clients are never members.
    members: IntGauge = "emnetchain_members";
    /// Clients in the registry, which `clients_max` limits. They include plain JSON clients, and
    /// nodes that have crashed and are no longer members.
    clients: IntGauge = "emnetchain_clients";
    /// Rooms in use: those with a member or a plain JSON client.
    chains: IntGauge = "emnetchain_chains";
    /// Sockets waiting for a partner (pending requests).
    asks: IntGauge = "emnetchain_asks";
    /// Links between the first and the last present client of each room. A member is present
    /// unless it is away, and a plain JSON client always counts as present.
    links_now: IntGauge = "emnetchain_links";
    /// Links that are missing between the present clients of a room, summed over all rooms. A gap
    /// with nobody present beyond it does not count.
    broken_links: IntGauge = "emnetchain_broken_links";
    /// Links of connected nodes, by the network path that the nodes report: direct,
    /// relayed, or none (the link is starting, or cannot connect). Plain JSON clients report no
    /// path, and are not counted.
    links_by_path: IntGaugeVec = "emnetchain_links_by_path" ["path"];
    /// The longest time for which any connected node has had no network path to a neighbour; 0 if
    /// there is no such node. It is measured from the first scrape that saw the failure to the
    /// latest, and does not reset when the service assigns the node a new link.
    longest_without_path: Gauge = "emnetchain_longest_without_path_seconds";
    /// The longest time for which any room has had a broken link at every scrape; 0 if no room is
    /// broken.
    longest_broken: Gauge = "emnetchain_longest_broken_seconds";
    /// Clients that are cut off: they are still registered, but their chain bypasses them.
    cut_off: IntGauge = "emnetchain_cut_off";
    /// Protocol 2 clients with neither a session nor a live neighbour. They expire after
    /// `abandoned_retention`, and are the first to be evicted when the registry is full.
    abandoned: IntGauge = "emnetchain_abandoned_clients";
    /// Members that have no session and may still resume. After an outage, the recovery is complete
    /// when this is back near zero.
    members_awaited: IntGauge = "emnetchain_members_awaited";
    /// Members that have gone silent, but stay in their rooms for the grace period that they asked
    /// for (at most 30 s).
    members_away: IntGauge = "emnetchain_members_away";
    /// Times that this instance asked the cluster to give disconnected members more time to resume,
    /// because it had a backlog of handshakes, or many clients abandoned theirs. It asks up to
    /// twice a second.
    recovery_extensions: IntCounter = "emnetchain_recovery_extensions_total";
    /// Rooms with stored data: they have a state, have recently removed a member, or
    /// are closed.
    rooms: IntGauge = "emnetchain_rooms";
    /// The total size of all room data, as counted against its limit of 256 MiB.
    room_bytes: IntGauge = "emnetchain_room_bytes";
    /// The total size of the states that are kept for 30 days, because a back end or a member with
    /// the grant `write` has written them. At 64 MiB, each further state evicts the oldest.
    kept_state_bytes: IntGauge = "emnetchain_kept_state_bytes";
    /// Sockets of legacy clients waiting for a partner after a RECONNECT.
    repairs_pending: IntGauge = "emnetchain_repairs_pending";
    /// EMNet entries in the registry: addresses that are stored under a six-digit id.
    peers: IntGauge = "emnetchain_peers";
    /// The `clients_max` that is in effect in the cluster. At this limit, each new client evicts
    /// another client.
    clients_max: IntGauge = "emnetchain_clients_max";
    /// The `repairs_max` that is in effect in the cluster.
    repairs_max: IntGauge = "emnetchain_repairs_max";
    /// The `peers_max` (the limit on EMNet entries) that is in effect in the cluster.
    peers_max: IntGauge = "emnetchain_peers_max";
    /// Members of a room. The largest rooms are labelled by name, the unnamed room is `default`,
    /// and `_other` is the sum of the remaining rooms. Unless `metrics_chain_names` is on, all
    /// rooms are in `_other`.
    chain_members: IntGaugeVec = "emnetchain_chain_members" ["chain"];
    /// Clients of a room, including those that have crashed or are cut off.
    chain_clients: IntGaugeVec = "emnetchain_chain_clients" ["chain"];
    /// Clients of a room that are cut off: they are still registered, but the chain bypasses them.
    chain_cut_off: IntGaugeVec = "emnetchain_chain_cut_off" ["chain"];
    /// Sockets of a room that are waiting for a partner.
    chain_waiting: IntGaugeVec = "emnetchain_chain_waiting" ["chain"];
    /// Links between the first and the last present client of a room.
    chain_links: IntGaugeVec = "emnetchain_chain_links" ["chain"];
    /// Links that are missing between the present clients of a room.
    chain_broken_links: IntGaugeVec = "emnetchain_chain_broken_links" ["chain"];
    /// Links created, by cause: join (a client joined), repair (a gap was closed), gather
    /// (unresponsive clients were bypassed) or again (the same neighbours were linked again).
    links: IntCounterVec = "emnetchain_links_total" ["by"];
    /// For each new link, the seconds that the earlier of its two sockets waited for a partner.
    /// Time without a leader is not counted.
    link_seconds: Histogram = "emnetchain_link_seconds";
    /// Repairs, by outcome: linked (neighbours were linked after a loss), paired (two legacy
    /// sockets were matched only by their repair id) or expired (a legacy request timed out).
    repairs: IntCounterVec = "emnetchain_repairs_total" ["outcome"];
    /// Seconds from the first request for a repair until the repair completed. Neither time without
    /// a leader nor the time that the node took to detect the failure is counted.
    repair_seconds: Histogram = "emnetchain_repair_seconds";
    /// Legacy requests that were ignored or cancelled because their client had sent a newer
    /// request.
    superseded: IntCounter = "emnetchain_requests_superseded_total";
    /// Clients removed from their rooms: they left, expired, or were replaced or dropped.
    taken_out: IntCounter = "emnetchain_clients_taken_out_total";
    /// Clients that were cut off, because a neighbour reported them lost or they were unresponsive.
    clients_cut_off: IntCounter = "emnetchain_clients_cut_off_total";
    /// Clients that have rejoined their chain after being cut off.
    clients_returned: IntCounter = "emnetchain_clients_returned_total";
    /// Registry records that expired, by kind: ask (pending CONNECT), repair (pending RECONNECT),
    /// answer (result cached for retries), client, peer (EMNet entry), state (kept for 30 days).
    expired: IntCounterVec = "emnetchain_expired_total" ["what"];
    /// Registry records evicted because a table was full or their source had reached its quota, by
    /// kind: client, wait (pending RECONNECT), answer (result cached for retries), peer (EMNet
    /// entry), state (a room's state, before its 30 days were over).
    made_room: IntCounterVec = "emnetchain_made_room_total" ["what"];
    /// Requests and connections rejected, in any protocol, by reason. deploy/metrics.md explains
    /// each reason.
    rejected: IntCounterVec = "emnetchain_rejected_total" ["reason"];
    /// EMNet id lookups, by outcome: found or missed (no such id). The outcome limited counts
    /// lookups that were delayed because their source address, or its IPv6 /48, had missed too
    /// often.
    emnet_asks: IntCounterVec = "emnetchain_emnet_asks_total" ["outcome"];
    /// Admin HTTP requests with a rejected token, by reason: wrong (invalid token) or rate (not
    /// checked, because the source address or its IPv6 /48 had sent too many invalid tokens).
    http_tokens_refused: IntCounterVec = "emnetchain_http_tokens_refused_total" ["reason"];
    /// Open client connections by listener: chain, repair, emnet, http.
    connections: IntGaugeVec = "emnetchain_connections" ["listener"];
    /// The `connections_max` of this instance: the limit on the connections of all listeners
    /// together, except http.
    connections_max: IntGauge = "emnetchain_connections_max";
    /// The session limit of this instance: `connections_max` minus the connections that are
    /// reserved for handshakes. Clients beyond the limit are sent to another instance.
    sessions_max: IntGauge = "emnetchain_sessions_max";
    /// Connections that count against `emnetchain_sessions_max`: the sessions of nodes, relay
    /// connections over TCP for links between neighbours, and pending legacy and EMNet requests.
    sessions_admitted: IntGauge = "emnetchain_sessions_admitted";
    /// Relay connections over TCP for links between members that are not neighbours. They use free
    /// session slots, and are closed when a session needs a slot.
    optional_links_admitted: IntGauge = "emnetchain_optional_links_admitted";
    /// Sessions that this instance asked to reconnect elsewhere, because other instances have fewer
    /// sessions.
    sessions_rebalanced: IntCounter = "emnetchain_sessions_rebalanced_total";
    /// New connections whose handshakes are waiting for CPU time.
    handshakes_waiting: IntGauge = "emnetchain_handshakes_waiting";
    /// New connections that were closed before their handshake completed, by reason: gone (the
    /// client had given up) or overload (the queue was full, and the source address had more than
    /// its share of it). The clients retry.
    handshakes_shed: IntCounterVec = "emnetchain_handshakes_shed_total" ["reason"];
    /// Connections accepted, by listener.
    accepted: IntCounterVec = "emnetchain_accepted_total" ["listener"];
    /// Open client connections that have sent a request, by protocol (2, legacy, emnet) and TLS
    /// (true, false).
    sessions: IntGaugeVec = "emnetchain_sessions" ["protocol", "tls"];
    /// Client connections that sent a request, by protocol and TLS.
    sessions_started: IntCounterVec = "emnetchain_sessions_started_total" ["protocol", "tls"];
    /// Open WebSocket connections. A web page has one for its session, and another for each relayed
    /// path.
    websockets: IntGauge = "emnetchain_websockets";
    /// Protocol 2 clients that joined as new nodes.
    v2_joins: IntCounter = "emnetchain_v2_joins_total";
    /// Protocol 2 clients that resumed their position in a chain.
    v2_resumes: IntCounter = "emnetchain_v2_resumes_total";
    /// LEAVE messages received: a node left its room.
    v2_leaves: IntCounter = "emnetchain_v2_leaves_total";
    /// LOST messages received: a node cannot reach its neighbour.
    v2_lost: IntCounter = "emnetchain_v2_lost_total";
    /// SUSPECT messages sent: they tell a node that its neighbour's session has ended.
    v2_suspects: IntCounter = "emnetchain_v2_suspects_total";
    /// PROBE messages sent: they check whether a node is running after a neighbour has reported it
    /// lost.
    v2_probes: IntCounter = "emnetchain_v2_probes_total";
    /// Probes answered: the node was running, or has woken up.
    v2_probes_answered: IntCounter = "emnetchain_v2_probes_answered_total";
    /// SIGNAL messages, which neighbours exchange to set up a link, by outcome. The sender's
    /// instance counts accepted, or rate (dropped by the rate limit). The recipient's instance
    /// counts delivered, or slow_reader (dropped because the recipient is not reading). Either
    /// instance counts congested (dropped because an instance is unreachable or lags behind).
    v2_signals: IntCounterVec = "emnetchain_v2_signals_total" ["outcome"];
    /// PATH messages received: a node reports its link as direct or relayed.
    v2_paths: IntCounterVec = "emnetchain_v2_paths_total" ["path"];
    /// CONNECTs in which the service replaced an address that it could not verify with a
    /// placeholder, usually because UDP is blocked or the node is a web page.
    v2_unverified: IntCounter = "emnetchain_v2_unverified_total";
    /// Pages of member lists, by outcome. A page is either answered (requested by the client) or
    /// pushed (sent to a subscriber). It also counts as shortened if the instance's limit on long
    /// pages made it smaller. Refusals are off (`--member-list off`), not_joined, old_rules (the
    /// cluster is not upgraded yet), unavailable (a temporary failure) and lagged (a subscriber
    /// fell behind).
    member_pages: IntCounterVec = "emnetchain_member_pages_total" ["outcome"];
    /// Sessions that watch the member list of their room.
    member_subscriptions: IntGauge = "emnetchain_member_subscriptions";
    /// PRESENCE requests, in which a node asks which members are present, by outcome: answered, or
    /// unavailable (there is no leader, the client has not joined yet, or the cluster is not
    /// upgraded yet).
    presence_requests: IntCounterVec = "emnetchain_presence_requests_total" ["outcome"];
    /// IDENTIFY messages, in which a node proves that it holds its private key, by outcome: proven,
    /// bad_proof, unexpected (no CONNECT preceded it), or overdue (the IDENTIFY or ACCESS message
    /// did not follow its CONNECT in time).
    identifications: IntCounterVec = "emnetchain_identifications_total" ["outcome"];
    /// CONNECTs that present or need an access token, by outcome: valid, or resumed (a known client
    /// was readmitted without a valid token). Refusals are missing, no_keys (the instance has no
    /// `access_keys_file`), malformed, signature (no known key signed it), claims (an invalid
    /// claim), chain (it is for another room), expired and early (not valid yet).
    access_tokens: IntCounterVec = "emnetchain_access_tokens_total" ["outcome"];
    /// A checksum of the keys and settings for access tokens. It should be equal on all instances.
    access_checksum: IntGauge = "emnetchain_access_checksum";
    /// 1 if the last reload of the configuration failed, so that the previous settings, keys or
    /// certificates are still in use.
    reload_failed: IntGauge = "emnetchain_reload_failed";
    /// Requests to change member data or a room, by outcome: done, or a refusal. Refusals are
    /// not_host, forbidden (by an access token or the back end), conflict (the state has changed),
    /// no_such_member, too_large, full (the limit on room data), busy (too many changes at once),
    /// disabled (by a setting) and unsupported (the cluster is not upgraded yet).
    room_requests: IntCounterVec = "emnetchain_room_requests_total" ["outcome"];
    /// Quick matches in the whole cluster, by outcome: created (the node got a new room), joined
    /// (it got an offered room) or returned (it already had a seat).
    matches: IntCounterVec = "emnetchain_matches_total" ["outcome"];
    /// Rooms that quick match offers to newcomers, over all pools. Such a room has a member that
    /// is present and a free seat, is open, and has no ban.
    offered_rooms: IntGauge = "emnetchain_offered_rooms";
    /// Open event streams of the HTTP watch API.
    watch_streams: IntGauge = "emnetchain_watch_streams";
    /// Requests to the HTTP watch API, by outcome: resumed (the reader has missed no event), or
    /// full (refused at the limit on streams). Otherwise the reader got a reset and a fresh list:
    /// new (it named no last event), expired (this instance lacks the events that followed) or
    /// restored (its last event is from another history of the cluster, as after a restore).
    watch_requests: IntCounterVec = "emnetchain_watch_requests_total" ["outcome"];
    /// Write requests that the HTTP API has received and not yet answered.
    http_changes_pending: IntGauge = "emnetchain_http_changes_pending";
    /// Idle connections to the HTTP port that were closed to make room for a new connection.
    http_evictions: IntCounter = "emnetchain_http_evictions_total";
    /// Requests to the HTTP API that are waiting for their turn.
    http_requests_waiting: IntGauge = "emnetchain_http_requests_waiting";
    /// Requests to the HTTP API that got 503 because the instance could hold no more requests.
    http_refusals: IntCounter = "emnetchain_http_refusals_total";
    /// Nodes that the registry remembers as replaced by a newer node of the same exclusive user. It
    /// remembers at most 100,000.
    replaced_nodes: IntGauge = "emnetchain_replaced_nodes";
    /// Requests about other members (KEYS, PEERS, PARCEL, and SIGNAL or RELAY to a member), by
    /// outcome: accepted, or rate (dropped by the rate limit that these requests share in each
    /// session).
    member_requests: IntCounterVec = "emnetchain_member_requests_total" ["outcome"];
    /// Member ids whose key certificates were requested with KEYS, by outcome: certified, keyless
    /// (the member has no key), gone (not in the requester's room) or unassigned (no client has
    /// had this id). There is no response for rate (a limit on signing certificates) and
    /// unavailable (there is no leader, or the requester has not joined yet).
    key_lookups: IntCounterVec = "emnetchain_key_lookups_total" ["outcome"];
    /// PEERS requests, which ask for a random sample of a room's members, by outcome: answered,
    /// off (`--member-list off`, so the response names no member), rate (dropped by the rate limit)
    /// or unavailable (the requester has not joined yet).
    peer_samples: IntCounterVec = "emnetchain_peer_samples_total" ["outcome"];
    /// Signals addressed to a member, by outcome. The sender's instance counts accepted, rate (too
    /// many signals to one member, or too many recipients) or unknown (the two members may not
    /// link, or the recipient has no session). The recipient's instance counts delivered, or
    /// slow_reader (dropped because the recipient is not reading). Signals that are lost between
    /// instances count as congested in `emnetchain_v2_signals_total`.
    member_signals: IntCounterVec = "emnetchain_member_signals_total" ["outcome"];
    /// Parcels, which carry a newcomer's first messages until its link is up, by outcome. A dropped
    /// parcel only delays those messages. The sender's instance counts accepted, rate (too many to
    /// one member, or too many recipients), busy (too many from one source, or from all clients) or
    /// unknown (the recipient is not in the room, or has no session). The recipient's instance
    /// counts delivered, slow_reader (the recipient is not reading) or unwanted (its library is too
    /// old). Parcels that are lost between instances count as congested in
    /// `emnetchain_v2_signals_total`.
    parcels: IntCounterVec = "emnetchain_parcels_total" ["outcome"];
    /// Bytes of parcels and of signals between members that are queued because the recipient's
    /// socket is full. Above 4 MiB, the instance drops parcels. Above 16 MiB, it queues only one
    /// signal for each recipient.
    member_signal_backlog: IntGauge = "emnetchain_member_signal_backlog_bytes";
    /// Sessions that this instance closed because it had no quorum or needed their connection
    /// slots. The clients still count as connected until they have had the resume grace period to
    /// reconnect.
    v2_disconnects_deferred: IntCounter = "emnetchain_v2_disconnects_deferred_total";
    /// MOVE messages sent, which ask a client to use another instance: this instance is draining,
    /// cannot reach a leader, or has more sessions than the other instances; or the list of
    /// instances has changed.
    v2_moves: IntCounter = "emnetchain_v2_moves_total";
    /// Protocol 2 ERROR messages sent, by their code, such as `BAD_ADDRESS`.
    v2_errors: IntCounterVec = "emnetchain_v2_errors_total" ["code"];
    /// Clients that shut down the sending side of their connection while waiting for a partner, by
    /// listener. Such a client may still be reading, or may have exited.
    half_closed: IntCounterVec = "emnetchain_half_closed_total" ["listener"];
    /// Times that a listener paused accepting connections because the process had run out of file
    /// descriptors or memory, by listener.
    accept_pauses: IntCounterVec = "emnetchain_accept_pauses_total" ["listener"];
    /// Seconds from proposing a batch of requests until a quorum has it on disk.
    commit_seconds: Histogram = "emnetchain_commit_seconds";
    /// Address discovery datagrams answered, by kind: stun, or text (the plain-text protocol
    /// EMUDP).
    udp_answered: IntCounterVec = "emnetchain_udp_answered_total" ["kind"];
    /// Address discovery datagrams dropped, by reason. proto-docs/protocol/messages.md describes
    /// which datagrams are dropped.
    udp_dropped: IntCounterVec = "emnetchain_udp_dropped_total" ["reason"];
    /// TURN allocations in the relay, by the client's transport: udp, tcp, tls. A relayed link has
    /// two allocations.
    relay_allocations: IntGaugeVec = "emnetchain_relay_allocations" ["transport"];
    /// The `relay_allocations_max` of this instance; 0 if its built-in relay is off.
    relay_allocations_max: IntGauge = "emnetchain_relay_allocations_max";
    /// Requests for relay credentials (RELAY), by outcome: granted (for the built-in relay) or
    /// external (for an external TURN server). Refusals are off, full, draining, rate (the rate
    /// limit) and unknown (the request names no member that the client may link with).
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
    /// TURN requests that failed, by code. 401 means that a credential had expired or was revoked,
    /// 486 that a source address has reached its allocation limit, and 508 that the instance has
    /// reached its limit. Routine responses are not counted: challenges, renewals of the nonce, and
    /// unknown credentials.
    relay_errors: IntCounterVec = "emnetchain_relay_errors_total" ["code"];
    /// TURN requests with a credential that this process has not issued. They are normal in a
    /// cluster with web pages, which try each instance until they find their neighbour's relay.
    relay_unknown_credentials: IntCounter = "emnetchain_relay_unknown_credentials_total";
    /// 1 while this instance is in contact with a leader. The leader reports 1 while it reaches a
    /// quorum.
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
    /// Instances in the cluster, by kind: voter, learner.
    raft_members: IntGaugeVec = "emnetchain_raft_members" ["kind"];
    /// Number of further voters that can fail without loss of quorum; only the leader reports it.
    raft_failure_tolerance: IntGaugeVec = "emnetchain_raft_failure_tolerance" [];
    /// Raft entries by which another instance lags behind the leader, by instance id; only the
    /// leader reports it.
    raft_peer_lag: IntGaugeVec = "emnetchain_raft_peer_lag_entries" ["peer"];
    /// Seconds since this instance last received a message from another instance, by instance id.
    /// Every instance reports it.
    raft_peer_silence: GaugeVec = "emnetchain_raft_peer_silence_seconds" ["peer"];
    /// 1 while the path from this instance to another running instance has a fault: unreachable
    /// (connections fail), large_packets (only small packets arrive, as with a wrong MTU), or dns
    /// (its name fails, and a fallback address is in use). The series exists only during the fault.
    raft_peer_fault: IntGaugeVec = "emnetchain_raft_peer_fault" ["fault", "peer"];
    /// Times that this instance, as the leader, decided to give way to another voter, by reason:
    /// no_quorum (it was not connected to a quorum), stalled (its commits or its disk had stalled),
    /// fewer_instances (the other voter was connected to more instances).
    raft_handovers: IntCounterVec = "emnetchain_raft_handovers_total" ["reason"];
    /// Times that this instance started with no client sessions (incarnations): once at startup,
    /// and once each time the cluster had declared it dead or it caught up from a snapshot. Each
    /// time, its clients have to reconnect.
    lives: IntCounter = "emnetchain_lives_total";
    /// 1 while this instance is out of service because its registry has diverged from other
    /// replicas.
    replicas_differ: IntGauge = "emnetchain_replicas_differ";
    /// Times that this instance, as the leader, declared another instance dead because it was
    /// unresponsive.
    lives_ended: IntCounter = "emnetchain_lives_ended_total";
    /// 1 if raft connects to other hosts without TLS (insecure_cluster).
    raft_insecure: IntGauge = "emnetchain_raft_insecure";
    /// Raft entries that this instance proposed and that are not yet committed.
    raft_proposals_pending: IntGauge = "emnetchain_raft_proposals_pending";
    /// Age in seconds of the oldest raft entry that this instance proposed and that is not yet
    /// committed; 0 if there is none. Clients wait for it.
    oldest_proposal: Gauge = "emnetchain_oldest_proposal_seconds";
    /// Raft entries that this instance proposed and that were committed.
    raft_proposals_committed: IntCounter = "emnetchain_raft_proposals_committed_total";
    /// Proposals retried because there was no leader, or leadership changed while they were in
    /// flight.
    raft_proposals_retried: IntCounter = "emnetchain_raft_proposals_retried_total";
    /// Requests cancelled before they were proposed: the client disconnected while there was no
    /// leader.
    requests_taken_back: IntCounter = "emnetchain_requests_taken_back_total";
    /// Batches of requests that were received twice and applied only once.
    raft_duplicates: IntCounter = "emnetchain_raft_duplicate_batches_total";
    /// Connections to the raft port that were refused or closed, by reason: cluster, crowded,
    /// forged, frame, history, identity, preamble, removed, rolled-back, store, target, timeout,
    /// tls, version. proto-docs/internals/cluster-rpc.md explains each reason.
    raft_refused: IntCounterVec = "emnetchain_raft_refused_total" ["reason"];
    /// Open connections from other instances, by kind: append (log entries), calls (heartbeats,
    /// votes and forwarded proposals), snapshot.
    raft_connections: IntGaugeVec = "emnetchain_raft_connections" ["kind"];
    /// Attempts to connect to other instances, by outcome: open, failed.
    raft_connects: IntCounterVec = "emnetchain_raft_connects_total" ["outcome"];
    /// Duration in seconds of each fsync of the raft log.
    log_sync_seconds: Histogram = "emnetchain_raft_log_fsync_seconds";
    /// Raft entries written per fsync of the log.
    log_sync_entries: Histogram = "emnetchain_raft_log_fsync_entries";
    /// Bytes of the raft log on disk.
    log_bytes: IntGauge = "emnetchain_raft_log_bytes";
    /// Bytes truncated from the raft log at startup because a crash had interrupted their write.
    /// They were never acknowledged.
    log_torn_bytes: IntCounter = "emnetchain_raft_log_torn_bytes_total";
    /// Raft entries applied in memory but not yet written to the sled image (the copy of the
    /// registry on disk that speeds up a start).
    image_lag: IntGauge = "emnetchain_image_lag_entries";
    /// Times that the sled image was discarded because writing it fell too far behind, for example
    /// on a stalled disk. A new image is written when the disk recovers.
    image_given_up: IntCounter = "emnetchain_image_given_up_total";
    /// Duration in seconds of each fsync of the sled image.
    image_sync_seconds: Histogram = "emnetchain_image_fsync_seconds";
    /// Bytes of the sled image on disk.
    image_bytes: IntGauge = "emnetchain_store_bytes";
    /// Bytes of the last snapshot.
    snapshot_bytes: IntGauge = "emnetchain_snapshot_bytes";
    /// Unix time at which the last snapshot was written; 0 while there is none.
    snapshot_timestamp: IntGauge = "emnetchain_snapshot_timestamp_seconds";
    /// The share of a snapshot that has arrived at its recipient, from 0 to 1, by the recipient's
    /// instance id. The leader and the recipient report it, only while the snapshot is needed.
    snapshot_progress: GaugeVec = "emnetchain_snapshot_progress_ratio" ["recipient"];
    /// Snapshots installed, by origin: built (locally), received (from the leader).
    snapshots: IntCounterVec = "emnetchain_snapshots_total" ["origin"];
    /// Duration in seconds of building a snapshot.
    snapshot_seconds: Histogram = "emnetchain_snapshot_seconds";
    /// Unix time at which `EMNetChain backup` last completed against this instance; 0 if no backup
    /// has completed since the instance started.
    backup_timestamp: IntGauge = "emnetchain_backup_timestamp_seconds";
    /// Bytes available to this process on the disk of the data directory.
    disk_free: IntGauge = "emnetchain_disk_free_bytes";
    /// Size in bytes of the disk or volume of the data directory.
    disk_size: IntGauge = "emnetchain_disk_size_bytes";
    /// Age in seconds of the oldest disk operation that has not finished, by target: image, log,
    /// snapshot; 0 if there is none. The instance exits if this exceeds 30 s.
    disk_pending: GaugeVec = "emnetchain_disk_pending_seconds" ["what"];
    /// Unix time at which this instance's raft certificate or its CA expires, whichever is first; 0
    /// if there is no TLS between instances.
    raft_certificate: IntGauge = "emnetchain_raft_certificate_expiry_timestamp_seconds";
    /// Unix time at which the TLS certificate for client connections expires; 0 if there is no such
    /// certificate.
    client_certificate: IntGauge = "emnetchain_client_certificate_expiry_timestamp_seconds";
    /// Unix time after which the expiry of the raft certificate or its CA deserves a warning: a
    /// sixth of its lifetime before, or 30 days if that is less; 0 if there is no TLS between
    /// instances.
    raft_certificate_warning: IntGauge =
        "emnetchain_raft_certificate_warning_timestamp_seconds";
    /// Unix time after which the expiry of the TLS certificate for client connections deserves a
    /// warning, by the same rule; 0 if there is no such certificate.
    client_certificate_warning: IntGauge =
        "emnetchain_client_certificate_warning_timestamp_seconds";
    /// Log lines dropped because standard error was not read or could not be written. The service
    /// drops lines rather than block on logging.
    log_lines_dropped: IntCounter = "emnetchain_log_lines_dropped_total";
    /// 1 while the instance is draining: it accepts no new clients, in preparation for a shutdown.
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

/// Replaces all series of `gauges`, whose labels are in alphabetical order, with `values`. Series
/// that remain are never removed in between, because a scrape may run concurrently.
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
