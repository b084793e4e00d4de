//! The replicated settings of the registry, and its rules version. They are changed through the
//! log, because replicas that disagreed about a deadline would soon disagree about a link.

use serde::{Deserialize, Serialize};

use super::SecretHash;
use crate::base::{codec, ids::ChainName};

/// The timeouts and limits of the registry. Times are milliseconds of log time. A limit of 0 is
/// treated as 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// How long the pending requests of a dead instance wait for their clients to reconnect.
    pub resume_grace_ms: u64,
    /// How long a repair waits for the silent clients inside a gap before it bypasses them.
    pub gather_ms: u64,
    /// The timeout of a pending request.
    pub ask_ms_max: u64,
    /// How long cached repair responses and EMNet entries are kept. It also applies to the state of
    /// an empty room, to removals, and to resuming without a valid access token.
    pub retention_ms: u64,
    /// How long an inactive client without pending requests is kept; 0 means for ever.
    pub client_retention_ms: u64,
    /// The most clients in the registry, over all chains.
    pub clients_max: u64,
    /// The most clients of one public source address. It applies only while the registry holds more
    /// than half of `clients_max`.
    pub clients_per_source_max: u64,
    /// The most waiting repair requests of unknown sockets, and separately the most cached repair
    /// responses. Beyond it, the source with the most entries loses its oldest entry.
    pub repairs_max: u64,
    /// The most waiting repair requests of unknown sockets from one public source address. It
    /// applies only while more than half of `repairs_max` are waiting. Each request needs its own
    /// connection, and by default an instance allows an address 256 connections.
    pub repairs_per_source_max: u64,
    /// The most EMNet entries. It may be at most 900,000 of the million ids, so that a free id is
    /// found quickly.
    pub peers_max: u64,
    /// The most EMNet entries of one public source address. It applies only while there are more
    /// than half of `peers_max`.
    pub peers_per_source_max: u64,
}

/// The access policy of one chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinPolicy {
    /// The chain.
    pub chain: ChainName,
    /// The hash of the token that each of its clients needs; `None` if none is needed.
    pub token: Option<SecretHash>,
    /// The most protocol 2 clients that may be connected at the same time; `None` for no limit.
    pub connected_max: Option<u64>,
    /// Whether it takes legacy clients, which have no token.
    pub takes_legacy: bool,
    /// Whether only clients with the `ice` capability may join, so that new links are encrypted.
    /// This overrides [`Self::takes_legacy`].
    #[serde(with = "codec::Since::<4>")]
    pub requires_encryption: bool,
    /// Whether only clients with keys may join. They are then told to refuse messages that are
    /// unverified, or are addressed and not encrypted to them. This overrides
    /// [`Self::takes_legacy`].
    #[serde(with = "codec::Since::<7>")]
    pub is_strict: bool,
}

impl JoinPolicy {
    /// Returns whether legacy clients may join, all settings considered.
    pub(crate) fn admits_legacy(&self) -> bool {
        self.takes_legacy && !self.requires_encryption && !self.is_strict
    }
}

/// A version of the rules by which log entries are applied. The version belongs to the cluster, not
/// to a binary: every replica applies an entry by the rules in force at that entry, even if it
/// supports newer rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rules(pub u32);

impl Rules {
    /// The oldest version that a log can name. Release 0.2.0 had no rules version.
    pub const FIRST: Self = Self(codec::FIRST);
    /// Adds probes, abandoned clients, superseded requests and shorter hold-downs.
    pub const V3: Self = Self(3);
    /// Adds the `ice` capability: signalling, placeholder addresses and required encryption.
    pub const V4: Self = Self(4);
    /// Adds the member list and the host.
    pub const V5: Self = Self(5);
    /// Keeps chains unchanged through a failure of the service, and probes past silent clients.
    pub const V6: Self = Self(6);
    /// Binds keys and users to members, and adds strict chains and rooms.
    pub const V7: Self = Self(7);
    /// Adds grants and the orders of a back end, and keeps members that never had a partner.
    pub const V8: Self = Self(8);
    /// Extends a recovery while the service is behind.
    pub const V9: Self = Self(9);
    /// Recognises every retry of a room request, remembers the ids of replaced members, and ends
    /// the hold-downs of a crashed client.
    pub const V10: Self = Self(10);
    /// Keeps a silent member for the grace that it has asked for.
    pub const V11: Self = Self(11);
    /// Checks the condition of an operator's change in the log, instead of on a replica, and holds
    /// no link down whose client had lost its session.
    pub const V12: Self = Self(12);
    /// Adds seats, pools and the grant `write`. It deletes the cached responses of a client when it
    /// is removed, and leaves the timeout of an offer to the recipient's instance.
    pub const V13: Self = Self(13);
    /// Gives the plain JSON clients of a room a chain of their own.
    pub const V14: Self = Self(14);
    /// Refuses a token that nothing would check, ranks grants above the host, applies a join policy
    /// to the clients that a room has, and keeps the state that an application has written.
    pub const V15: Self = Self(15);
    /// Keeps the seats of live players through a restore, matches newcomers with members that are
    /// present, and offers a seat that a removal has freed.
    pub const V16: Self = Self(16);
    /// Leaves a disconnected member its time to resume, however soon it is reported.
    pub const V17: Self = Self(17);
    /// The newest version that this binary can apply.
    pub const NEWEST: Self = Self(codec::NEWEST);
}

/// Declares a predicate for each change, with the version that has introduced it.
macro_rules! changes {
    ($($(#[$doc:meta])+ $name:ident: $version:ident,)+) => {
        impl Rules {
            $($(#[$doc])+ pub(crate) fn $name(self) -> bool { self >= Self::$version })+
        }
    };
}

// These versions bundle unrelated changes, so a comparison would not say which change it guards.
changes! {
    /// Stores which run of a program a removal has hit.
    remembers_removed_runs: V8,
    /// Takes a link whose path was reported as one that has worked.
    trusts_reported_paths: V8,
    /// Keeps a client with keys or a user, although it has never had a partner.
    keeps_unlinked_identities: V8,
    /// Keeps an excused member until the end of a recovery.
    excuses_through_recoveries: V8,
    /// Ends the hold-downs of a client that was absent.
    ends_hold_downs_of_absent: V8,
    /// Counts a client that does not run as absent, although no neighbour has reported it.
    sees_unreported_absences: V8,
    /// Suspects a member without a session, whatever the state of its probe.
    suspects_sessionless_members: V8,
    /// Keeps a room closed while its members return from an outage.
    awaits_members_of_closed_rooms: V8,
    /// Recognises the retry of a room request.
    has_receipts: V10,
    /// Ends the hold-downs of a crashed client, even if it was cut off or has restarted.
    ends_hold_downs_of_crashed: V10,
    /// Stores the id of a member that its user's new node has replaced.
    remembers_replaced_ids: V10,
    /// Cuts off an obstacle before it links the sockets beside it.
    cuts_obstacles_first: V12,
    /// Holds no link down whose client had lost its session.
    forgives_relinks_after_resume: V12,
    /// Settles a window at each deadline that moves or ends it.
    settles_at_deadlines: V12,
    /// Deletes the cached responses of a client when it is removed.
    forgets_answers_of_removed: V13,
    /// Leaves the timeout of an offer to the recipient's instance.
    lets_instances_time_out_offers: V13,
    /// Keeps plain JSON clients and nodes apart.
    separates_kinds: V14,
    /// Refuses a shared token that no join policy would check.
    refuses_unchecked_tokens: V15,
    /// Removes the clients that a new join policy excludes, and keeps a private room's policy while
    /// that protects anything.
    enforces_policies: V15,
    /// Protects the members that have `write`, and their state, from the host.
    ranks_grants_above_host: V15,
    /// Keeps the state of a created room, and an application's state, beyond the retention.
    keeps_states: V15,
    /// Stores every ban apart from its removal, so that no later removal can end it.
    keeps_all_bans: V15,
    /// Keeps the seats of a room for its players while they return from a restore.
    keeps_seats_through_restores: V16,
    /// Offers a room only if one of its members is present.
    matches_present_members: V16,
    /// Offers a room that remembers a removal, except to the removed player.
    offers_rooms_after_removals: V16,
    /// Lets no report shorten the time that a disconnected member has to resume.
    keeps_deadlines_of_disconnects: V17,
}

impl Default for Rules {
    fn default() -> Self {
        Self::FIRST
    }
}

/// An IPv6 /48 gets the quota of this many sources. That is enough for a site whose users have a
/// /64 each. It also limits an attacker who owns all 65,536 /64s of a /48 to four quotas.
pub(super) const NETWORK_QUOTA_FACTOR: u64 = 4;

/// A relink that is reported as lost within this many milliseconds is *short*, and causes a
/// hold-down (rule 7). The value follows from how long clients take to detect a loss, so it does
/// not depend on the gather window.
pub(super) const SHORT_LINK_MS: u32 = 60_000;

/// Replaces [`SHORT_LINK_MS`] for the sockets of protocol 2 clients, from rules version 3 on. They
/// notice a dead link within five seconds, so a link that lasted ten seconds has worked.
pub(super) const SHORT_LINK_V2_MS: u32 = 10_000;

/// How much longer a hold-down lasts than the link that caused it (rule 7), in milliseconds.
pub(super) const HOLD_DOWN_MS: u32 = 5_000;

/// How long an offer to a silent host stands (rule 15), in milliseconds: the instance's timeout for
/// the acknowledgement, and then [`OFFER_AFTER_RESET_MS`].
pub(super) const OFFER_MS: u32 = 5_000;

/// How long an offer stands after its recipient's connection was reset (rule 15), in milliseconds.
/// The client may have read the offer and reconnect. The time is short, because most such clients
/// have exited, and newcomers wait behind them.
pub(super) const OFFER_AFTER_RESET_MS: u32 = 2_000;

impl Policy {
    /// Returns how long a client without a partner is kept after its last request or report.
    pub(super) fn lost_retention_ms(&self) -> u64 {
        let longest = match self.client_retention_ms {
            0 => u64::MAX,
            longest => longest,
        };
        self.retention_ms.max(self.ask_ms_max).min(longest)
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            resume_grace_ms: 10_000,
            gather_ms: 5_000,
            ask_ms_max: 24 * 60 * 60 * 1000,
            retention_ms: 10 * 60 * 1000,
            client_retention_ms: 30 * 24 * 60 * 60 * 1000,
            clients_max: 2_000_000,
            clients_per_source_max: 4_096,
            repairs_max: 200_000,
            repairs_per_source_max: 256,
            peers_max: 200_000,
            peers_per_source_max: 2_048,
        }
    }
}
