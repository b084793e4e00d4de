//! The record types of the registry. Records are its only state: every index is rebuilt from them.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    Account, Attributes, Cause, IssuerSeed, JoinPolicy, LinkedBy, Policy, ReplacedNode, Room,
    Rules, Serial, Table,
    policy::{HOLD_DOWN_MS, SHORT_MS},
};
use crate::base::{
    codec,
    ids::{
        ChainName, Endpoint, HeadAddr, HistoryId, Incarnation, InstanceId, Part, PeerId, RepairId,
        SessionId, Socket, Source, StoreId, TailAddr, Timestamp,
    },
};

/// One thing that the registry knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// A client of a chain. Its serial is its place, within a [`Section`].
    Client(Client),
    /// A socket that no chain knows and that waits for the other one with the same repair id.
    Caller(Caller),
    /// The answer that one caller of a repair id got, for its retries.
    Answer(Answer),
    /// An EMNet entry.
    Peer(Peer),
    /// A part of a run of clients, in a chain whose clients are not all in the order of their
    /// serials.
    Section(Section),
    /// The part of a client that only protocol 2 has.
    Account(Box<Account>),
    /// The join policy of a chain.
    Terms(Box<JoinPolicy>),
    /// What the hosts of a chain have set.
    #[serde(with = "codec::Only::<7>")]
    Room(Box<Room>),
    /// The user of a protocol 2 client, and the data that it has changed.
    #[serde(with = "codec::Only::<7>")]
    Attributes(Box<Attributes>),
    /// A node whose seat a newer one of its user has taken.
    #[serde(with = "codec::Only::<8>")]
    Replaced(Box<ReplacedNode>),
}

/// A client of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    /// The chain.
    pub chain: ChainName,
    /// Faces the later neighbour.
    pub head: HeadAddr,
    /// Faces the earlier neighbour.
    pub tail: TailAddr,
    /// The source address that owns it.
    pub source: Source,
    /// When it took its place in the path.
    pub joined: Timestamp,
    /// When it was last active.
    pub refreshed: Timestamp,
    /// The connection over which it last asked.
    pub session: SessionId,
    /// Whether it counts as first: nothing is known of those before it.
    pub is_marked: bool,
    /// Whether it speaks protocol 2 and has neither a session nor a live partner. It has been so
    /// since [`Self::refreshed`].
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
    /// It waits for a partner. Few do, so the request is allocated separately, and copies of the
    /// record share it.
    Asking(Arc<PendingRequest>),
    /// It is linked with the facing socket of the neighbour in the path.
    Linked {
        /// Since when.
        since: Timestamp,
        /// The cause of the link.
        by: LinkedBy,
    },
    /// It was paired by a repair id with a socket that is not its neighbour.
    Paired {
        /// That socket; boxed, because few are paired.
        partner: Box<Socket>,
        /// Since when.
        since: Timestamp,
    },
}

/// The memory of a socket without a partner: how it lost the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Past {
    /// It never had one.
    New,
    /// It lost it.
    Lost,
    /// One of the two reported the other lost.
    Parted(Parting),
}

/// The end of a link or a pair through a report by one side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parting {
    /// The partner of before.
    pub from: Serial,
    /// When the report was made.
    pub since: Timestamp,
    /// The time that they had been partners, if a repair had made them so; else the most there is.
    pub lasted_ms: u32,
    /// Whether the partner reported this client, which has sent no request since.
    pub is_reported: bool,
}

/// The request of a socket that waits for a partner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRequest {
    /// The session that gets the response.
    pub session: SessionId,
    /// Orders the requests: a later one has a higher number.
    pub number: Serial,
    /// When it began to wait.
    pub since: Timestamp,
    /// When it is given up.
    pub until: Timestamp,
    /// The request, which decides the form of the answer.
    pub request: Request,
    /// The state of the connection.
    pub line: ConnectionState,
    /// The last partner that the socket had.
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

/// The request of a socket.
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

/// A socket that no chain knows and that waits for its repair id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// The orphaned socket.
    pub socket: Socket,
    /// The source address that owns the wait.
    pub source: Source,
    /// The wait itself; its request carries the id.
    pub ask: PendingRequest,
}

/// The answer that one caller of a repair id got.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The id.
    pub id: RepairId,
    /// The caller's socket.
    pub socket: Endpoint,
    /// The source address that may retry.
    pub source: Source,
    /// The partner in the answer.
    pub partner: Socket,
    /// When it is forgotten.
    pub until: Timestamp,
}

/// An EMNet entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The number that ASK_IP names.
    pub id: PeerId,
    /// The source address that gave it.
    pub source: Source,
    /// The text that ADD_PEER gave.
    pub address: String,
    /// When it is forgotten.
    pub until: Timestamp,
    /// The rules by which it was made, from the made-up version 12 on.
    #[cfg(feature = "rules-3")]
    #[serde(with = "codec::Since::<12>")]
    pub made_by: Option<Rules>,
}

/// A part of a run: all clients of the chain whose serials are in a range. A chain whose clients
/// are one run in the order of their serials has none; otherwise its sections hold every serial of
/// a client once. The section without an end takes newcomers, and its run is the path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Section {
    /// The chain.
    pub chain: ChainName,
    /// The first serial of the range.
    pub first: Serial,
    /// The last serial of the range; `None` if there is no end.
    pub last: Option<Serial>,
    /// The record of the section that comes next in the run.
    pub next: Option<Serial>,
    /// Why the run is cut off, if this is its first section and it is not the path.
    pub cut: Option<Cut>,
}

/// Why a run is cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// Since when.
    pub since: Timestamp,
    /// Why.
    pub cause: Cause,
}

/// The few values beside the records.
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
    /// The history; `None` until the first leader has drawn it.
    pub history: Option<HistoryId>,
    /// The rules version by which entries are applied.
    pub rules: Rules,
    /// See [`super::Command::SetAbandonedRetention`]; `None` for the default.
    #[serde(with = "codec::Since::<3>")]
    pub abandoned_retention_ms: Option<u64>,
    /// When the recovery from the service's latest failure ends or ended.
    #[serde(with = "codec::Since::<6>")]
    pub recovery_until: Option<Timestamp>,
    /// The key for certificates; `None` until it is drawn.
    #[serde(with = "codec::Since::<7>")]
    pub issuer: Option<IssuerSeed>,
    /// The progress of the latest recovery.
    #[serde(with = "codec::Since::<9>")]
    pub recovery: Option<RecoveryProgress>,
    /// Counters of the made-up version 12.
    #[cfg(feature = "rules-3")]
    #[serde(with = "codec::Since::<12>")]
    pub marks: super::Marks,
}

/// What decides whether a recovery is extended (rule 39).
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
    /// Its batches are applied up to this number.
    pub batches_through: u64,
    /// The store under this raft id, once an entry has recorded it; it never changes again.
    pub store: Option<StoreId>,
    /// The entry that removed it from the cluster; the number is not used again.
    pub removed_by: Option<u64>,
}

/// A registry at rest: what a snapshot holds, and what the image on disk holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    /// The values beside the records.
    pub meta: Meta,
    /// All records.
    pub records: Table<Record>,
}

impl Record {
    /// Returns the client, if it is one.
    pub fn client(&self) -> Option<&Client> {
        if let Self::Client(client) = self { Some(client) } else { None }
    }

    /// Returns the client, for changing.
    pub(super) fn client_mut(&mut self) -> Option<&mut Client> {
        if let Self::Client(client) = self { Some(client) } else { None }
    }

    /// Returns the wait of a socket that no chain knows, if it is one.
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

    /// Returns the section, if it is one.
    pub(super) fn section(&self) -> Option<&Section> {
        if let Self::Section(section) = self { Some(section) } else { None }
    }
}

impl Client {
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

    /// Returns its head and its tail, as a [`super::RegistryEvent`] is about them.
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

    /// Returns its eviction rank. Losing a partner does not raise it: an attacker could cause that
    /// for any number of clients by getting its own evicted.
    pub(super) fn spare(&self) -> EvictionRank {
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

    /// Returns when it is forgotten, if it stays silent; `None` if never. A client without a
    /// partner is rather dead; any other one may have been linked long ago, and be well. But two
    /// hostile neighbours can report one that is alive, so it is remembered as long as a neighbour
    /// may wait for it to notice.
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

impl Parting {
    /// The value of `lasted_ms` once the absence of either client has explained the report. It is
    /// far too long to be short. A flag would be clearer, but a field cannot be added to this
    /// released type.
    pub(super) const EXPLAINED_MS: u32 = 1 << 31;

    /// Returns when the hold-down (rule 7) that this report causes ends, if it causes one.
    ///
    /// A client that responds to no neighbour still sends a request whenever one reports it. Both
    /// reports count only if they overlap, so each hold-down outlasts the time that detection took,
    /// and one neighbour is still waiting when the other reports.
    pub(super) fn hold_down_ends(&self) -> Option<Timestamp> {
        let is_short = self.lasted_ms < SHORT_MS;
        is_short.then(|| self.since.plus_ms((self.lasted_ms + HOLD_DOWN_MS).into()))
    }

    /// Returns the same report with a later time, for a reported socket that now requests another
    /// partner.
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

    /// Returns whether it never had a partner.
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
}

/// The eviction order within one quota: reported or new clients first, then silent ones, then any.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EvictionRank {
    /// An abandoned client, or an entry that is no client. The oldest goes; of others the newest.
    Aging,
    /// A client with a pending request, most likely over a live connection.
    Asks,
    /// A client that is silent.
    Silent,
    /// A client that is silent, and whose partners, one or two, reported it to be gone.
    Reported,
    /// A client that is silent and never had a partner.
    New,
}
