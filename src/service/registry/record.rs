//! The record types of the registry. Records are its only state: every index is rebuilt from them.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    Account, Attributes, Cause, ChainKey, ChainKind, IssuerSeed, JoinPolicy, LinkedBy, Policy,
    ReplacedNode, Room, RoomFarewells, Rules, Serial, Table,
    policy::{HOLD_DOWN_MS, SHORT_LINK_MS},
};
use crate::base::{
    codec,
    ids::{
        ChainName, Endpoint, HeadAddr, HistoryId, Incarnation, InstanceId, Part, PeerId, RepairId,
        SessionId, Socket, Source, StoreId, TailAddr, Timestamp,
    },
};

/// One unit of the registry's stored state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// A client of a chain. Within a [`Section`], clients are ordered by their serials.
    Client(Client),
    /// A socket that belongs to no known client, and waits for another socket with the same repair
    /// id.
    Caller(Caller),
    /// The response to a RECONNECT, cached for retries.
    Answer(Answer),
    /// An EMNet entry.
    Peer(Peer),
    /// A part of a run of clients. Only a chain that has been cut or reordered has sections.
    Section(Section),
    /// The part of a client that only protocol 2 has.
    Account(Box<Account>),
    /// The join policy of a chain.
    Terms(Box<JoinPolicy>),
    /// The state, closing and bans of a chain's room.
    #[serde(with = "codec::Only::<7>")]
    Room(Box<Room>),
    /// The user of a protocol 2 client, and the data that it has changed.
    #[serde(with = "codec::Only::<7>")]
    Attributes(Box<Attributes>),
    /// A node that a newer node of the same user has replaced.
    #[serde(with = "codec::Only::<8>")]
    Replaced(Box<ReplacedNode>),
    /// The last messages that the ended nodes of a room held.
    #[serde(with = "codec::Only::<15>")]
    Farewells(Box<RoomFarewells>),
}

/// A client of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    /// The room.
    pub chain: ChainName,
    /// Which of the room's chains it is in.
    #[serde(with = "codec::Since::<14>")]
    pub kind: ChainKind,
    /// Faces the later neighbour.
    pub head: HeadAddr,
    /// Faces the earlier neighbour.
    pub tail: TailAddr,
    /// The source address that owns it.
    pub source: Source,
    /// When it took its place in the path.
    pub joined: Timestamp,
    /// When it was last active, for example by sending a request or getting a partner.
    pub refreshed: Timestamp,
    /// The session of its most recent request.
    pub session: SessionId,
    /// Whether it counts as the first client although others precede it, because its tail has
    /// waited for a gather window and none of them has responded (rule 12).
    pub is_marked: bool,
    /// Whether it speaks protocol 2 and has neither a session nor a live partner (rule 24). If so,
    /// [`Self::refreshed`] is the time at which it became abandoned.
    #[serde(with = "codec::Since::<3>")]
    pub is_abandoned: bool,
    /// The state of its head.
    pub head_side: Side,
    /// The state of its tail.
    pub tail_side: Side,
}

/// The state of one socket of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Side {
    /// It has no partner and no pending request.
    Open(Past),
    /// It waits for a partner. Few sockets wait at any time, so the request is allocated separately
    /// to keep the record small. Copies of the record share the allocation.
    Asking(Arc<PendingRequest>),
    /// It is linked with the facing socket of the neighbour in its run.
    Linked {
        /// When the link was made.
        since: Timestamp,
        /// The cause of the link.
        by: LinkedBy,
    },
    /// It was paired by a repair id with a socket that is not its neighbour.
    Paired {
        /// The partner's socket. It is boxed because pairs are rare.
        partner: Box<Socket>,
        /// When the repair id paired the two sockets. A pair is not a link of the chain.
        since: Timestamp,
    },
}

/// How a socket without a partner lost its last partner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Past {
    /// The socket has never had a partner.
    New,
    /// The socket lost its partner, and no report is remembered.
    Lost,
    /// The socket or its partner reported the other as lost.
    Parted(Parting),
}

/// The end of a link or a pair through a report by one side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parting {
    /// The client that was the partner.
    pub from: Serial,
    /// When the report was made.
    pub since: Timestamp,
    /// How long the link had lasted, if it was a relink ([`LinkedBy::Again`]) that may cause a
    /// hold-down (rule 7). An offer that a former partner did not accept counts as a relink of 5 s
    /// (rule 15). In all other cases this is a very large value, usually `u32::MAX`.
    pub lasted_ms: u32,
    /// Whether the partner reported this client, which has sent no request since.
    pub is_reported: bool,
}

/// The request of a socket that waits for a partner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRequest {
    /// The session that gets the response.
    pub session: SessionId,
    /// Orders the requests: a later request has a higher number.
    pub number: Serial,
    /// When it began to wait.
    pub since: Timestamp,
    /// When it times out.
    pub until: Timestamp,
    /// The kind of request, which decides the format of the response.
    pub request: Request,
    /// The state of the connection.
    pub line: ConnectionState,
    /// How the socket lost its last partner.
    pub past: Past,
}

/// Identifies a pending request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PendingRef {
    /// The request of a client's socket.
    Side(Serial, Part),
    /// The request of a [`Caller`].
    Caller(Serial),
}

/// The message by which a socket asked for a partner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// By CONNECT.
    Connect,
    /// By RECONNECT with this id.
    Reconnect(RepairId),
}

/// The state of the connection that holds a pending request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConnectionState {
    /// Both directions are open.
    Open,
    /// The client closed its sending side.
    HalfClosed,
    /// The client has half-closed, and this partner's address is being sent to it. The partner gets
    /// its response once the client's kernel has acknowledged the bytes.
    Offered(PendingRef),
    /// The instance that held it is gone; the client may resume until the request times out.
    Detached,
}

/// A RECONNECT for a socket that belongs to no known client (rule 13). It waits for another request
/// with the same repair id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// The socket that has lost its partner.
    pub socket: Socket,
    /// The source address that sent the request, and may retry it.
    pub source: Source,
    /// The pending request, which holds the repair id.
    pub ask: PendingRequest,
}

/// The response to a RECONNECT, cached so that a retry gets the same partner (rule 14).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The repair id of the request.
    pub id: RepairId,
    /// The socket that the request was for.
    pub socket: Endpoint,
    /// The source address that may retry.
    pub source: Source,
    /// The partner in the answer.
    pub partner: Socket,
    /// When the cached response expires.
    pub until: Timestamp,
}

/// An EMNet entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The number that ASK_IP names.
    pub id: PeerId,
    /// The source address that added the entry.
    pub source: Source,
    /// The text that ADD_PEER gave.
    pub address: String,
    /// When the entry expires.
    pub until: Timestamp,
    /// The rules version that created the entry. Only the test-only version 18 sets it.
    #[cfg(feature = "test-rules")]
    #[serde(with = "codec::Since::<18>")]
    pub made_by: Option<Rules>,
}

/// A part of a run: all clients of the chain whose serials are in a range.
///
/// A chain has no sections while its clients form a single run in the order of their serials.
/// Otherwise every client is in exactly one section. Newcomers join the *open* section, whose range
/// has no end, and the run of that section is the path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Section {
    /// The room.
    pub chain: ChainName,
    /// Which of the room's chains it is in.
    #[serde(with = "codec::Since::<14>")]
    pub kind: ChainKind,
    /// The first serial of the range.
    pub first: Serial,
    /// The last serial of the range; `None` if there is no end.
    pub last: Option<Serial>,
    /// The record of the section that comes next in the run.
    pub next: Option<Serial>,
    /// Why the run is cut off, if this is its first section and it is not the path.
    pub cut: Option<Cut>,
}

impl Section {
    pub(super) fn chain_key(&self) -> ChainKey {
        ChainKey::new(&self.chain, self.kind)
    }
}

/// Why a run is cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// When the run was cut off.
    pub since: Timestamp,
    /// The reason for the cut.
    pub cause: Cause,
}

/// The registry's global state: everything that is stored and is not a record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// Log time of the last entry.
    pub now: Timestamp,
    /// The next record's serial.
    pub next_serial: Serial,
    /// The settings in force.
    pub policy: Policy,
    /// The record of each instance.
    pub instances: BTreeMap<InstanceId, Instance>,
    /// The cluster's history id; `None` until the first leader has chosen it at random.
    pub history: Option<HistoryId>,
    /// The rules version by which entries are applied.
    pub rules: Rules,
    /// See [`super::Command::SetAbandonedRetention`]; `None` for the default.
    #[serde(with = "codec::Since::<3>")]
    pub abandoned_retention_ms: Option<u64>,
    /// When the recovery from the service's latest failure ends or ended.
    #[serde(with = "codec::Since::<6>")]
    pub recovery_until: Option<Timestamp>,
    /// The key that signs members' certificates; `None` until it has been generated.
    #[serde(with = "codec::Since::<7>")]
    pub issuer: Option<IssuerSeed>,
    /// The progress of the latest recovery.
    #[serde(with = "codec::Since::<9>")]
    pub recovery: Option<RecoveryProgress>,
    /// The first serial of a restored cluster, until the recovery from the restore ends (rule 47).
    #[serde(with = "codec::Since::<16>")]
    pub restored_at: Option<Serial>,
    /// Counters of the test-only rules version 18.
    #[cfg(feature = "test-rules")]
    #[serde(with = "codec::Since::<18>")]
    pub marks: super::Marks,
}

/// The progress of a recovery, which decides whether it is extended (rule 39).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RecoveryProgress {
    pub(crate) began: Timestamp,
    /// The members that have returned since the recovery began or was last extended.
    pub(crate) returned: u64,
}

/// The record of an instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// Its current incarnation.
    pub incarnation: Incarnation,
    /// The number of the last batch that was applied in this incarnation.
    pub batches_through: u64,
    /// The id of the instance's store. It is recorded once, and is cleared only by a restore.
    pub store: Option<StoreId>,
    /// The index of the log entry that removed it from the cluster. Its id is not used again.
    pub removed_by: Option<u64>,
}

/// The persistent state of a registry. Snapshots and the image on disk hold exactly this.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dataset {
    /// The global state.
    pub meta: Meta,
    /// All records.
    pub records: Table<Record>,
}

impl Record {
    /// Returns the client, if this record is a client.
    pub fn client(&self) -> Option<&Client> {
        if let Self::Client(client) = self { Some(client) } else { None }
    }

    /// Returns the client, for changing.
    pub(super) fn client_mut(&mut self) -> Option<&mut Client> {
        if let Self::Client(client) = self { Some(client) } else { None }
    }

    /// Returns the caller, if this record is a caller.
    pub fn caller(&self) -> Option<&Caller> {
        if let Self::Caller(caller) = self { Some(caller) } else { None }
    }

    pub(super) fn account(&self) -> Option<&Account> {
        if let Self::Account(account) = self { Some(account) } else { None }
    }

    pub(super) fn room(&self) -> Option<&Room> {
        if let Self::Room(room) = self { Some(room) } else { None }
    }

    pub(super) fn attributes(&self) -> Option<&Attributes> {
        if let Self::Attributes(attributes) = self { Some(attributes) } else { None }
    }

    /// Returns the section, if this record is a section.
    pub(super) fn section(&self) -> Option<&Section> {
        if let Self::Section(section) = self { Some(section) } else { None }
    }
}

impl Client {
    pub(super) fn chain_key(&self) -> ChainKey {
        ChainKey::new(&self.chain, self.kind)
    }

    /// Returns the state of the given socket.
    pub fn side(&self, part: Part) -> &Side {
        match part {
            Part::Head => &self.head_side,
            Part::Tail => &self.tail_side,
        }
    }

    /// Returns the state of the given socket, for changing.
    pub(super) fn side_mut(&mut self, part: Part) -> &mut Side {
        match part {
            Part::Head => &mut self.head_side,
            Part::Tail => &mut self.tail_side,
        }
    }

    /// Returns the given socket's address.
    pub fn socket(&self, part: Part) -> &Socket {
        match part {
            Part::Head => &self.head.0,
            Part::Tail => &self.tail.0,
        }
    }

    /// Returns its head and its tail, in the form of [`super::RegistryEvent::about`].
    pub(super) fn sockets(&self) -> [Option<Endpoint>; 2] {
        [Some(self.head.0.endpoint()), Some(self.tail.0.endpoint())]
    }

    /// Returns its sides, the tail first.
    fn sides(&self) -> [&Side; 2] {
        [&self.tail_side, &self.head_side]
    }

    /// Returns whether neither socket has a partner or a pending request.
    pub fn is_idle(&self) -> bool {
        self.sides().iter().all(|side| matches!(side, Side::Open(_)))
    }

    /// Returns whether neither socket ever had a partner.
    pub(super) fn is_new(&self) -> bool {
        self.sides().iter().all(|side| side.is_new())
    }

    /// Returns whether neither socket has a pending request.
    pub fn is_silent(&self) -> bool {
        self.sides().iter().all(|side| side.ask().is_none())
    }

    /// Returns whether a partner reported this client lost, and it has sent nothing since.
    pub fn is_reported(&self) -> bool {
        self.sides().iter().any(|side| side.is_reported())
    }

    /// Returns how readily the client is evicted (rule 19). Losing a partner does not make eviction
    /// more likely, because an attacker could cause such losses for any number of clients by
    /// getting its own clients evicted.
    pub(super) fn eviction_rank(&self) -> EvictionRank {
        let is_lone = |side: &&Side| matches!(side, Side::Open(Past::New)) || side.is_reported();
        if !self.is_silent() {
            EvictionRank::Asks
        } else if !self.sides().iter().all(is_lone) {
            EvictionRank::Silent
        } else if self.is_reported() {
            EvictionRank::Reported
        } else {
            EvictionRank::New
        }
    }

    /// Returns when the client expires if it stays silent; `None` if it never expires (rule 18).
    ///
    /// A client with a partner gets the long client retention, because a healthy legacy client
    /// sends nothing while its links work. A client without a partner is probably dead, and expires
    /// sooner. But two hostile neighbours can report a live client, so it is kept at least as long
    /// as a neighbour's request may wait for it to notice, unless the client retention is shorter.
    pub fn forgotten_at(&self, policy: &Policy) -> Option<Timestamp> {
        if self.is_idle() {
            let reported = self.sides().into_iter().filter_map(Side::reported_at);
            let since = reported.fold(self.refreshed, Timestamp::max);
            return Some(since.plus_ms(policy.lost_retention_ms()));
        }
        let retention_ms = policy.client_retention_ms;
        (retention_ms > 0).then(|| self.refreshed.plus_ms(retention_ms))
    }
}

/// What [`Parting::lasted_ms`] says about a failed link. That field is released and stored, so two
/// values that are far too large for a hold-down encode the other cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkFailure {
    /// A relink has failed after this many milliseconds.
    After(u32),
    /// The failure causes no hold-down.
    Harmless,
    /// The absence of either client explains the failure, so the next link is no relink either.
    Explained,
}

impl LinkFailure {
    pub(super) fn lasted_ms(self) -> u32 {
        match self {
            Self::After(ms) => ms,
            Self::Harmless => u32::MAX,
            Self::Explained => 1 << 31,
        }
    }
}

impl Parting {
    pub(super) fn is_explained(&self) -> bool {
        self.lasted_ms == LinkFailure::Explained.lasted_ms()
    }

    /// Returns when the hold-down (rule 7) that this report causes ends, if it causes one.
    ///
    /// A faulty client may ignore its neighbours and still ask for a relink whenever a neighbour
    /// reports it. It is bypassed only if both neighbours wait at the same time. So a hold-down
    /// lasts longer than it took to detect the failure, and the first neighbour is still waiting
    /// when the second reports. For example, a relink that is reported after 4 s causes a hold-down
    /// of 9 s.
    pub(super) fn hold_down_ends(&self) -> Option<Timestamp> {
        let is_short = self.lasted_ms < SHORT_LINK_MS;
        is_short.then(|| self.since.plus_ms((self.lasted_ms + HOLD_DOWN_MS).into()))
    }

    /// Returns this report as if the reported socket had made it itself at `now`. The time that the
    /// socket took to notice the loss is added to `lasted_ms`.
    pub(super) fn at_time(self, now: Timestamp) -> Self {
        let noticed_ms = u32::try_from(now.ms_since(self.since)).unwrap_or(u32::MAX);
        let lasted_ms = self.lasted_ms.saturating_add(noticed_ms);
        Self { since: now, lasted_ms, is_reported: false, ..self }
    }
}

impl Side {
    /// Returns its pending request, if any.
    pub fn ask(&self) -> Option<&PendingRequest> {
        match self {
            Self::Asking(ask) => Some(ask),
            Self::Open(_) | Self::Linked { .. } | Self::Paired { .. } => None,
        }
    }

    /// Returns whether the socket has never had a partner.
    pub(super) fn is_new(&self) -> bool {
        match self {
            Self::Open(past) => *past == Past::New,
            Self::Asking(ask) => ask.past == Past::New,
            Self::Linked { .. } | Self::Paired { .. } => false,
        }
    }

    /// Returns whether it is unlinked because its partner reported this client lost.
    pub fn is_reported(&self) -> bool {
        self.reported_at().is_some()
    }

    /// Returns when the partner reported this client lost, if it is unlinked because of that.
    pub(super) fn reported_at(&self) -> Option<Timestamp> {
        match self {
            Self::Open(Past::Parted(parting)) if parting.is_reported => Some(parting.since),
            Self::Open(_) | Self::Asking(_) | Self::Linked { .. } | Self::Paired { .. } => None,
        }
    }

    /// Returns whether it is linked with its neighbour.
    pub fn is_linked(&self) -> bool {
        matches!(self, Self::Linked { .. })
    }

    /// Returns whether the socket's client needs no update for the change from `self` to `next`.
    ///
    /// A link that merely stops counting as a relink (rule 7) is still the same link. An update
    /// would give it a new number, and both ends would close their working connection.
    pub(super) fn is_same_state(&self, next: &Self) -> bool {
        match (self, next) {
            (Self::Linked { since, .. }, Self::Linked { since: next, .. }) => since == next,
            _ => self == next,
        }
    }
}

/// The eviction order within one quota: reported or new clients first, then other silent clients,
/// then waiting clients. The order of the variants matters, because `index::quotas` sorts by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EvictionRank {
    /// The rank in the tables that evict their oldest entry: abandoned clients, and all records
    /// that are not clients. In the other ranks, the newest client is evicted.
    Aging,
    /// A client with a pending request, most likely over a live connection.
    Asks,
    /// A client that is silent.
    Silent,
    /// A silent client without a partner, which each former partner has reported as lost.
    Reported,
    /// A client that is silent and never had a partner.
    New,
}
