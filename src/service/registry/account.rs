//! The stored state of a protocol 2 client (rule 21): its secret, its session, and the last update
//! sent to it.
//!
//! The other rules treat such a client like any other. Its updates are derived from the state of
//! its sockets after each command has settled (`Registry::publish_changes`), so no rule can forget
//! to notify it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Serial, collections::sorted::SortedSet};
use crate::base::{
    ids::{
        ChainName, HeadAddr, Incarnation, InstanceId, Part, SessionId, Socket, Source, TailAddr,
        Timestamp,
    },
    keys::{MemberKey, MemberKeyExt as _, PublicKeys},
};

/// The state that only a protocol 2 client has. It is a separate record, so that it costs legacy
/// clients no memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The record of the client.
    pub client: Serial,
    /// Its chain.
    pub chain: ChainName,
    /// The hash of the secret that identifies the client's owner.
    pub secret: SecretHash,
    /// The highest `seq` of any accepted CONNECT with that secret.
    pub seq: u64,
    /// Its connection, while it has one.
    pub session: Option<SessionId>,
    /// The metadata from its last CONNECT.
    pub profile: Profile,
    /// The last update sent about its head.
    pub head_word: LastSent,
    /// The last update sent about its tail.
    pub tail_word: LastSent,
    /// Whether its session answers probes, and whether one is outstanding.
    #[serde(with = "crate::base::codec::Since::<3>")]
    pub probe: ProbeState,
    /// Its place in the member list, while it is a member.
    #[serde(with = "crate::base::codec::Since::<5>")]
    pub membership: Option<ChainMembership>,
    /// Whether its silence is excused.
    #[serde(with = "crate::base::codec::Since::<6>")]
    pub grace: Grace,
    /// The keys of its last CONNECT, if that had any. They are boxed to keep accounts without keys
    /// small.
    #[serde(with = "crate::base::codec::Since::<7>")]
    pub keys: Option<Box<BoundKeys>>,
}

/// The keys that a client has shown to be its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BoundKeys {
    pub(crate) keys: PublicKeys,
    /// Whether it accepts links with members that are not its neighbours.
    pub(crate) has_direct_links: bool,
    /// How long the process with these keys may be away (rule 41); 0 if it has no grace.
    #[serde(with = "crate::base::codec::Since::<11>")]
    pub(crate) grace_ms: u16,
}

impl BoundKeys {
    /// Creates keys from an Ed25519 public key and the random nonce of the client's process.
    pub fn new(signing: [u8; 32], nonce: u64, has_direct_links: bool) -> Self {
        Self {
            keys: PublicKeys { signing: MemberKey::from_raw(signing), nonce },
            has_direct_links,
            grace_ms: 0,
        }
    }

    /// Adds the grace that the process has asked for, in milliseconds.
    #[must_use]
    pub fn with_grace_ms(self, grace_ms: u16) -> Self {
        Self { grace_ms, ..self }
    }

    /// Returns the grace that the process has asked for, in milliseconds; 0 if it has none.
    pub fn grace_ms(self) -> u16 {
        self.grace_ms
    }
}

/// The deadlines that protect a protocol 2 client from a failure of the service (rule 29). Time
/// zero means "not set", which takes half the memory of an `Option`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Grace {
    /// Until when it keeps its position and its membership although it is not running.
    pub(crate) excused_until: Timestamp,
    /// Until when the end of its session counts as an aborted handshake.
    pub(crate) handshake_until: Timestamp,
}

impl Grace {
    /// Returns when its excuse ends, if it has one.
    pub(super) fn until(self) -> Option<Timestamp> {
        Some(self.excused_until).filter(|until| *until != Timestamp::default())
    }
}

/// One unbroken period in which a protocol 2 client is a member of its chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChainMembership {
    /// Its position in the member list. A new rank is above all earlier ranks, and the member with
    /// the lowest rank is the host. So the host's rank can serve as the epoch, and no chain has to
    /// store a counter.
    pub rank: Serial,
    /// When the membership times out unless the client shows that it is running; `None` while the
    /// client is running.
    pub until: Option<Timestamp>,
    /// Whether the client is absent, and is a member only because of its own grace (rule 41).
    #[serde(with = "crate::base::codec::Since::<11>")]
    pub is_away: bool,
    /// Whether the client has named a pool, and may have missed the answer (rule 44).
    #[serde(with = "crate::base::codec::Since::<16>")]
    pub may_ask_again: bool,
}

impl ChainMembership {
    /// Returns the membership of a running client.
    pub(super) fn confirmed(rank: Serial) -> Self {
        Self { rank, until: None, is_away: false, may_ask_again: false }
    }
}

/// The probe state of a protocol 2 session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ProbeState {
    /// There is no session, or its client has not announced that it answers probes.
    #[default]
    Unsupported,
    /// The client answers probes, and none is outstanding.
    Idle,
    /// The client was sent a probe, because it or a nearby client seems to be gone, and has not
    /// answered yet.
    Pending,
}

/// SHA-256 of a chain's name and a secret, so the same secret in another chain identifies another
/// client. The rooms of a pool use the pool's name, so a secret has one client in all of them.
/// Lookup time depends on the hash, and leaks nothing about the secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SecretHash(pub [u8; 32]);

/// Omits the hash, because a reader of the logs could use it to guess weak secrets.
impl std::fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretHash(..)")
    }
}

/// The metadata that a client shares with its neighbours. A change gives its links new numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// A display name.
    pub name: String,
    /// A public key.
    pub key: String,
    /// Arbitrary application data.
    pub data: String,
    /// Alternative addresses of its head, in its local network.
    pub head_alt: Vec<Socket>,
    /// Alternative addresses of its tail, in its local network.
    pub tail_alt: Vec<Socket>,
    /// Whether it has the `ice` capability. In a [`super::PartnerUpdate`], whether both ends do.
    #[serde(with = "crate::base::codec::Since::<4>")]
    pub has_ice: bool,
}

impl Profile {
    /// Returns whether both profiles come from the same process. Its sockets may have changed.
    pub(super) fn is_same_program(&self, other: &Self) -> bool {
        (&self.key, &self.name, &self.data) == (&other.key, &other.name, &other.data)
    }
}

/// Distinguishes the processes that use the same secret. It is the nonce of the process's keys or,
/// without keys, a hash of [`Profile::key`]. Each process generates those anew.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProgramRun(pub(crate) u64);

impl ProgramRun {
    /// The value for every process that has no key at all. Such processes cannot be told apart.
    pub(super) const UNKNOWN: Self = Self(0);

    pub(super) fn of(profile: &Profile, keys: Option<&BoundKeys>) -> Self {
        let fold = |sum: u64, byte| sum.wrapping_mul(257).wrapping_add(u64::from(byte));
        Self(keys.map_or_else(|| profile.key.bytes().fold(0, fold), |bound| bound.keys.nonce))
    }
}

/// The state of a socket as last sent to its client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastSent {
    /// The number of this update; later updates have higher numbers. Both ends of a link get the
    /// same number, which then identifies the link.
    pub link: Serial,
    /// Why it has no partner; `None` if it has one.
    pub lack: Option<UnlinkedReason>,
    /// Whether this link is relayed, as either end last reported; `None` before the first report.
    #[serde(with = "crate::base::codec::Since::<4>")]
    pub is_relayed: Option<bool>,
}

/// Why a socket has no partner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnlinkedReason {
    /// The socket is the tail of the first client, so nobody precedes it.
    First,
    /// The socket has lost its partner, and the next neighbour is not waiting yet.
    Lost,
    /// It is the head of the last client: the next newcomer is its partner.
    Tip,
    /// The link with the neighbour has failed repeatedly. The two are linked again after a
    /// hold-down.
    Unreachable,
    /// It never had a partner, and the neighbour has no pending request.
    Waiting,
}

impl UnlinkedReason {
    /// Returns its name in protocol 2 and in the operators' HTTP API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Lost => "lost",
            Self::Tip => "tip",
            Self::Unreachable => "unreachable",
            Self::Waiting => "waiting",
        }
    }
}

/// A CONNECT of protocol 2.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignIn {
    /// The connection, which stays open as the client's session.
    pub session: SessionId,
    /// The connection's source address.
    pub source: Source,
    /// The chain.
    pub chain: ChainName,
    /// The hash of the chain's shared token, if the client sent a token.
    pub token: Option<SecretHash>,
    /// Whether it may only join a chain that has a join policy.
    pub needs_terms: bool,
    /// The socket that faces the later neighbour.
    pub head: HeadAddr,
    /// The socket that faces the earlier neighbour.
    pub tail: TailAddr,
    /// Authenticates the client's owner.
    pub secret: SecretHash,
    /// Rises with each CONNECT of this secret.
    pub seq: u64,
    /// The metadata that its neighbours get.
    pub profile: Profile,
}

/// The indexes of protocol 2 clients, derived from their accounts, and the queues of sockets that
/// need an update.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Accounts {
    /// Maps a client's serial to the serial of its account. Keys are inserted in rising order,
    /// which would leave the nodes of a B-tree half empty.
    by_client: SortedSet<(Serial, Serial)>,
    by_secret: BTreeMap<SecretHash, Serial>,
    by_session: BTreeMap<SessionId, Serial>,
    /// The number of clients with a session, by chain. Counts of zero are omitted.
    connected: BTreeMap<ChainName, u64>,
    /// The number of members with their own grace (rule 41) and no session, by chain. Counts of
    /// zero are omitted.
    reserved_seats: BTreeMap<ChainName, u64>,
    /// The number of members that are away.
    away: u64,
    /// Clients with an outstanding probe.
    probed: BTreeSet<Serial>,
    /// The number of sessions, by instance. Counts of zero are omitted.
    session_counts: BTreeMap<InstanceId, u64>,
    /// The number of present members without a session.
    awaited: u64,
    /// The members that have neither a session nor an excuse.
    awaited_without_excuse: SortedSet<Serial>,
    /// Sockets that changed, and may need a pending request.
    dirty: BTreeSet<(Serial, Part)>,
    /// Sockets whose state or reason for being unlinked has changed since the last update.
    unpublished: BTreeSet<(Serial, Part)>,
    /// Clients that resumed, and get their state again.
    to_resend: BTreeSet<Serial>,
}

impl Accounts {
    /// Updates the indexes for a changed account. `old` is `None` for an insertion, and `new` for a
    /// removal.
    pub(super) fn change(&mut self, serial: Serial, old: Option<&Account>, new: Option<&Account>) {
        let has_session = |account: &&Account| account.session.is_some();
        match (old.filter(has_session), new.filter(has_session)) {
            (None, Some(account)) => *self.connected.entry(account.chain.clone()).or_default() += 1,
            (Some(account), None) => decrement(&mut self.connected, &account.chain),
            (Some(_), Some(_)) | (None, None) => {}
        }
        if let Some(account) = old.filter(|it| it.has_reserved_seat()) {
            decrement(&mut self.reserved_seats, &account.chain);
        }
        if let Some(account) = new.filter(|it| it.has_reserved_seat()) {
            *self.reserved_seats.entry(account.chain.clone()).or_default() += 1;
        }
        self.away -= u64::from(old.is_some_and(Account::is_away));
        self.away += u64::from(new.is_some_and(Account::is_away));
        // Most edits change neither the secret nor the client, so skip these two maps if possible.
        let [was, is] = [old, new].map(|account| account.map(|it| (it.secret, it.client)));
        if was != is {
            if let Some((secret, client)) = was {
                self.by_client.remove((client, serial));
                self.by_secret.remove(&secret);
            }
            if let Some((secret, client)) = is {
                self.by_client.insert((client, serial));
                self.by_secret.insert(secret, client);
            }
        }
        let [was, is] = [old, new].map(|it| it.and_then(|it| Some((it.session?, it.client))));
        if was != is {
            if let Some((session, _)) = was {
                self.by_session.remove(&session);
                decrement(&mut self.session_counts, &session.instance);
            }
            if let Some((session, client)) = is {
                self.by_session.insert(session, client);
                *self.session_counts.entry(session.instance).or_default() += 1;
            }
        }
        let is_awaited = |it: &&Account| it.is_present() && it.session.is_none();
        if let Some(account) = old.filter(is_awaited) {
            self.awaited -= 1;
            self.awaited_without_excuse.remove(account.client);
        }
        if let Some(account) = new.filter(is_awaited) {
            self.awaited += 1;
            if account.grace.until().is_none() {
                self.awaited_without_excuse.insert(account.client);
            }
        }
        let probed = |it: &Account| (it.probe == ProbeState::Pending).then_some(it.client);
        let [was, is] = [old, new].map(|account| account.and_then(probed));
        if was != is {
            was.inspect(|client| _ = self.probed.remove(client));
            self.probed.extend(is);
        }
        if let (None, Some(Account { client, .. })) = (old, new) {
            self.dirty.extend([(*client, Part::Tail), (*client, Part::Head)]);
        }
    }

    pub(super) fn session_count(&self, instance: InstanceId) -> u64 {
        self.session_counts.get(&instance).copied().unwrap_or_default()
    }

    pub(super) fn away(&self) -> u64 {
        self.away
    }

    pub(super) fn reserved_seats(&self, chain: &ChainName) -> u64 {
        self.reserved_seats.get(chain).copied().unwrap_or_default()
    }

    pub(super) fn awaited(&self) -> u64 {
        self.awaited
    }

    pub(super) fn awaited_without_excuse(&self) -> impl Iterator<Item = Serial> {
        self.awaited_without_excuse.iter().copied()
    }

    /// Returns how many clients of a chain have a session.
    pub(super) fn connected(&self, chain: &ChainName) -> u64 {
        self.connected.get(chain).copied().unwrap_or_default()
    }

    /// Returns the clients with an outstanding probe.
    pub(super) fn probed(&self) -> impl Iterator<Item = Serial> {
        self.probed.iter().copied()
    }

    /// Marks a socket as changed: it may need a pending request, and its client an update.
    pub(super) fn mark_dirty(&mut self, client: Serial, part: Part) {
        self.dirty.insert((client, part));
    }

    /// Takes the next changed socket, and queues it for an update.
    pub(super) fn next_dirty(&mut self) -> Option<(Serial, Part)> {
        let socket = self.dirty.pop_first()?;
        self.unpublished.insert(socket);
        Some(socket)
    }

    /// Marks that the surroundings of a waiting socket have changed.
    pub(super) fn recheck(&mut self, client: Serial, part: Part) {
        if self.of(client).is_some() {
            self.unpublished.insert((client, part));
        }
    }

    /// Marks a client for a resend of its state.
    pub(super) fn repeat(&mut self, client: Serial) {
        self.to_resend.insert(client);
    }

    /// Returns the sockets that may have changed, and the clients that get their state again.
    pub(super) fn take_unpublished(&mut self) -> (BTreeSet<(Serial, Part)>, BTreeSet<Serial>) {
        (std::mem::take(&mut self.unpublished), std::mem::take(&mut self.to_resend))
    }

    /// Discards the queued changes after the index was rebuilt, because the stored state has
    /// already been sent.
    pub(super) fn mark_published(&mut self) {
        self.dirty.clear();
    }

    /// Returns the serial of a client's account record.
    pub(super) fn of(&self, client: Serial) -> Option<Serial> {
        self.by_client.get(&client).copied()
    }

    /// Returns the client whose owner has this secret.
    pub(super) fn with(&self, secret: &SecretHash) -> Option<Serial> {
        self.by_secret.get(secret).copied()
    }

    /// Returns the client at the other end of a session.
    pub(super) fn at(&self, session: SessionId) -> Option<Serial> {
        self.by_session.get(&session).copied()
    }

    /// Returns the sessions of an instance up to an incarnation, with their clients.
    pub(super) fn sessions_of(
        &self,
        instance: InstanceId,
        last_incarnation: Incarnation,
    ) -> impl Iterator<Item = (SessionId, Serial)> {
        let first = |incarnation| SessionId { instance, incarnation, connection: 0 };
        let sessions = self.by_session.range(first(Incarnation(0))..first(last_incarnation.next()));
        sessions.map(|(session, client)| (*session, *client))
    }
}

/// Lowers a count, and removes it at zero.
fn decrement<K: Ord>(counts: &mut BTreeMap<K, u64>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}

impl Account {
    /// Returns whether it is a member, and not away.
    pub(crate) fn is_present(&self) -> bool {
        self.membership.is_some_and(|it| !it.is_away)
    }

    pub(crate) fn is_away(&self) -> bool {
        self.membership.is_some_and(|it| it.is_away)
    }

    /// Returns whether it is a member that a newcomer would probably wait for in vain (rule 44). A
    /// member whose session has ended by the service's fault is expected back at once.
    pub(super) fn is_missing(&self) -> bool {
        let has_hung_up = self.session.is_none() && self.grace.until().is_none();
        self.membership.is_some_and(|it| it.is_away || has_hung_up && !it.may_ask_again)
    }

    /// Returns the grace that its process has asked for, if any.
    pub(super) fn own_grace_ms(&self) -> Option<u16> {
        Some(self.keys.as_ref()?.grace_ms).filter(|ms| *ms > 0)
    }

    /// Returns whether it counts towards a join policy's limit although it has no session.
    pub(super) fn has_reserved_seat(&self) -> bool {
        self.session.is_none() && self.membership.is_some() && self.own_grace_ms().is_some()
    }

    /// Returns whether a CONNECT with these keys comes from another process than its own keys did.
    pub(super) fn is_restarted_by(&self, keys: Option<BoundKeys>) -> bool {
        // A different grace alone is no restart. A process that joined before the cluster's upgrade
        // gets its grace only when it resumes.
        let new = keys.map(|it| it.with_grace_ms(0));
        self.keys.as_ref().is_some_and(|old| Some(old.with_grace_ms(0)) != new)
    }

    pub(super) fn run(&self) -> ProgramRun {
        ProgramRun::of(&self.profile, self.keys.as_deref())
    }

    /// Returns the last update sent about a socket.
    pub fn word(&self, part: Part) -> LastSent {
        match part {
            Part::Head => self.head_word,
            Part::Tail => self.tail_word,
        }
    }

    pub(super) fn word_mut(&mut self, part: Part) -> &mut LastSent {
        match part {
            Part::Head => &mut self.head_word,
            Part::Tail => &mut self.tail_word,
        }
    }

    /// Returns whether `link` is the number of a socket's current link.
    pub(super) fn has_link(&self, part: Part, link: Serial) -> bool {
        let word = self.word(part);
        word.link == link && word.lack.is_none()
    }
}
