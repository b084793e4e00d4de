//! Label values that are known in advance, so that their series are exported at zero from startup.

use prometheus::IntCounterVec;

use super::Metrics;

pub(crate) const SESSION_PROTOCOLS: [&str; 3] = ["legacy", "2", "emnet"];

pub(crate) const REJECTION_REASONS: &[&str] = &[
    "address_broadcast",
    "address_inside",
    "address_multicast",
    "address_not_source",
    "address_port",
    "address_taken",
    "address_unspecified",
    "bad_access_token",
    "bad_address",
    "bad_message",
    "bad_token",
    "banned",
    "chain_full",
    "displaced",
    "flood",
    "full",
    "head_is_tail",
    "http",
    "id_too_long",
    "identity_required",
    "junk",
    "malformed",
    "missing_field",
    "not_a_socket",
    "not_owner",
    "not_ready",
    "optional_link",
    "origin",
    "overdue",
    "proxy",
    "removed",
    "replaced",
    "room_closed",
    "room_full",
    "silent",
    "slow_reader",
    "taken_over",
    "tls",
    "tls_off",
    "token_expired",
    "too_deep",
    "too_large",
    "too_many",
    "unknown_message",
    "websocket",
];

pub(crate) const UDP_DROP_REASONS: &[&str] =
    &["own_address", "rate", "receive_error", "reflection", "send_error", "source", "stun"];

pub(crate) const RELAY_TRANSPORTS: [&str; 3] = ["udp", "tcp", "tls"];

pub(crate) const RELAY_DROP_REASONS: [&str; 10] = [
    "forbidden_peer",
    "instance_quota",
    "link_quota",
    "malformed",
    "no_allocation",
    "no_peer",
    "no_permission",
    "queue_full",
    "rate",
    "send_error",
];

const RELAY_ERROR_CODES: &[&str] =
    &["400", "401", "403", "420", "437", "440", "441", "442", "443", "486", "508"];

pub(crate) const V2_ERROR_CODES: &[&str] = &[
    "ADDRESS_TAKEN",
    "BAD_ACCESS_TOKEN",
    "BAD_ADDRESS",
    "BAD_MESSAGE",
    "BAD_TOKEN",
    "CHAIN_DROPPED",
    "CHAIN_FULL",
    "IDENTITY_REQUIRED",
    "NOT_READY",
    "REMOVED",
    "REPLACED",
    "ROOM_CLOSED",
    "ROOM_FULL",
    "TAKEN_OVER",
    "TOKEN_EXPIRED",
    "TOO_LARGE",
    "TOO_MANY",
];

const ACCESS_OUTCOMES: &[&str] = &[
    "chain",
    "claims",
    "early",
    "expired",
    "malformed",
    "missing",
    "no_keys",
    "resumed",
    "signature",
    "valid",
];

const ROOM_OUTCOMES: &[&str] = &[
    "busy",
    "conflict",
    "disabled",
    "forbidden",
    "done",
    "full",
    "no_such_member",
    "not_host",
    "too_large",
    "unsupported",
];

const RAFT_REFUSAL_REASONS: &[&str] = &[
    "cluster",
    "crowded",
    "forged",
    "frame",
    "history",
    "identity",
    "preamble",
    "removed",
    "rolled-back",
    "store",
    "target",
    "timeout",
    "tls",
    "version",
];

impl Metrics {
    /// Creates the known series at zero. `rate()` misses the first event of a series that appears
    /// with that event.
    pub(super) fn with_known_labels(self) -> Self {
        let known: [(&IntCounterVec, &[&str]); _] = [
            (&self.links, &["again", "gather", "join", "repair"]),
            (&self.repairs, &["expired", "linked", "paired"]),
            (&self.expired, &["answer", "ask", "client", "peer", "repair", "state"]),
            (&self.accepted, &["chain", "emnet", "http", "repair"]),
            (&self.accept_pauses, &["chain", "emnet", "http", "repair"]),
            (&self.udp_answered, &["stun", "text"]),
            (&self.half_closed, &["chain", "repair"]),
            (&self.handshakes_shed, &["gone", "overload"]),
            (&self.rejected, REJECTION_REASONS),
            (&self.udp_dropped, UDP_DROP_REASONS),
            (
                &self.relay_grants,
                &["draining", "external", "full", "granted", "off", "rate", "unknown"],
            ),
            (&self.relay_dropped, &RELAY_DROP_REASONS),
            (&self.relay_errors, RELAY_ERROR_CODES),
            (&self.raft_refused, RAFT_REFUSAL_REASONS),
            (&self.v2_errors, V2_ERROR_CODES),
            (&self.v2_signals, &["accepted", "congested", "delivered", "rate", "slow_reader"]),
            (
                &self.member_pages,
                &[
                    "answered",
                    "lagged",
                    "not_joined",
                    "off",
                    "old_rules",
                    "pushed",
                    "shortened",
                    "unavailable",
                ],
            ),
            (&self.presence_requests, &["answered", "unavailable"]),
            (&self.identifications, &["bad_proof", "overdue", "proven", "unexpected"]),
            (&self.access_tokens, ACCESS_OUTCOMES),
            (&self.room_requests, ROOM_OUTCOMES),
            (&self.matches, &["created", "joined", "returned"]),
            (&self.watch_requests, &["expired", "full", "new", "restored", "resumed"]),
            (&self.member_requests, &["accepted", "rate"]),
            (
                &self.key_lookups,
                &["certified", "gone", "keyless", "rate", "unassigned", "unavailable"],
            ),
            (&self.peer_samples, &["answered", "off", "rate", "unavailable"]),
            (&self.member_signals, &["accepted", "delivered", "rate", "slow_reader", "unknown"]),
            (
                &self.parcels,
                &["accepted", "busy", "delivered", "rate", "slow_reader", "unknown", "unwanted"],
            ),
            (&self.v2_paths, &["direct", "relayed"]),
            (&self.made_room, &["answer", "client", "peer", "state", "wait"]),
            (&self.emnet_asks, &["found", "limited", "missed"]),
            (&self.http_tokens_refused, &["rate", "wrong"]),
            (&self.raft_connects, &["failed", "open"]),
            (&self.raft_handovers, &["fewer_instances", "no_quorum", "stalled"]),
            (&self.snapshots, &["built", "received"]),
        ];
        for (counters, labels) in known {
            for label in labels {
                counters.with_label_values(&[*label]);
            }
        }
        self.with_other_known_labels()
    }

    fn with_other_known_labels(self) -> Self {
        for listener in ["chain", "emnet", "http", "repair"] {
            self.connections.with_label_values(&[listener]);
        }
        for kind in ["append", "calls", "snapshot"] {
            self.raft_connections.with_label_values(&[kind]);
        }
        for transport in RELAY_TRANSPORTS {
            self.relay_allocations.with_label_values(&[transport]);
        }
        for scope in ["instance", "link"] {
            self.relay_quota.with_label_values(&[scope]);
        }
        for protocol in SESSION_PROTOCOLS {
            for tls in ["false", "true"] {
                self.sessions.with_label_values(&[protocol, tls]);
                self.sessions_started.with_label_values(&[protocol, tls]);
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_counter_is_exported_at_zero_from_the_start() {
        let text = Metrics::new().render();
        for metric in Metrics::TABLE.iter().filter(|metric| metric.name.ends_with("_total")) {
            let is_zero = |line: &str| line.starts_with(metric.name) && line.ends_with(" 0");
            assert!(text.lines().any(is_zero), "{}", metric.name);
        }
    }
}
