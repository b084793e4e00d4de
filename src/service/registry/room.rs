//! The records, commands and effects of rooms and access tokens (since rules version 7).

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{BanTarget, BoundKeys, ProgramRun, SecretHash, Serial, SignIn};
use crate::base::{
    codec,
    ids::{ChainName, SessionId, Source, Timestamp},
    room::{Grants, MemberAction, RoomError, StateBytes},
};

/// The fixed overhead, in bytes, that a room and each of its removals count towards the storage
/// limits.
const ENTRY_BYTES: u64 = 256;

/// The state, closing, removals and bans of a chain. A chain that has none of these has no such
/// record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Room {
    /// The chain.
    pub chain: ChainName,
    /// The source address whose quota the room is charged to: the source that created the record.
    pub source: Source,
    /// The room's replicated document.
    pub state: StoredState,
    /// Whether it refuses newcomers.
    pub is_closed: bool,
    /// The members that were removed recently, the oldest first.
    pub removals: Vec<Removal>,
    /// When the retention ends, and with it a member's closing and a host's state. It is set only
    /// while the chain has no client.
    pub empty_until: Option<Timestamp>,
    /// Whether the back end has closed the room. It then stays closed without members, and a host
    /// cannot open it without being a moderator.
    #[serde(with = "codec::Since::<8>")]
    pub is_held: bool,
    /// The bans. Unlike a removal, a ban is never evicted to make room for another.
    #[serde(with = "codec::Since::<8>")]
    pub bans: Vec<Ban>,
    /// Whether a moderator has closed the room, which then refuses the grant `write` too.
    #[serde(with = "codec::Since::<15>")]
    pub is_closed_by_moderator: bool,
    /// When an application's state expires. It is set only after the retention has ended.
    #[serde(with = "codec::Since::<15>")]
    pub kept_until: Option<Timestamp>,
}

/// Who has ordered a ban.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Authority {
    /// A back end, by an order (rule 38).
    #[default]
    BackEnd,
    /// An operator, with a removal (rule 42).
    Operator,
    /// A member with the grant `moderate`.
    Moderator,
    /// A host without that grant.
    Host,
}

/// A ban of a user or a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Ban {
    /// The banned user, or the banned client if it had no user.
    pub target: BanTarget,
    /// The client's secret, if the target is a client.
    pub secret: Option<SecretHash>,
    /// The reason that a refused client is given.
    pub reason: String,
    /// When it ends.
    pub until: Timestamp,
    /// Who has ordered it.
    #[serde(with = "codec::Since::<15>")]
    pub by: Authority,
}

/// A node that a newer node of the same user has replaced (rule 37). It is remembered so that it
/// cannot take its seat back if it slept through the replacement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplacedNode {
    /// Its chain.
    pub chain: ChainName,
    /// Its user.
    pub user: Arc<str>,
    /// Its secret.
    pub secret: SecretHash,
    /// The process that was replaced. Another process with the same secret counts as a newer node.
    pub run: ProgramRun,
    /// When this record expires.
    pub until: Timestamp,
    /// The id of its former client. Nodes that connect are told to refuse that client's messages.
    #[serde(with = "codec::Since::<10>")]
    pub client: Option<Serial>,
}

/// The document of a room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoredState {
    /// A serial, so that no version is used twice; 0 before the first write.
    pub version: u64,
    /// The bytes.
    pub data: StateBytes,
    /// The id of the request that wrote it, by which a retry is recognised.
    pub request: u64,
    /// The highest kind of writer that the state has had.
    #[serde(with = "codec::Since::<15>")]
    pub writer: StateWriter,
}

/// Who has written a room's state. Each kind protects the state more than the kind before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StateWriter {
    /// A host without the grant `write`.
    #[default]
    Host,
    /// A back end. The state outlasts the retention.
    BackEnd,
    /// A member with the grant `write`. The state outlasts the retention, and a host cannot replace
    /// it.
    Granted,
}

/// A member that was removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Removal {
    /// The id of the removed client.
    pub client: Serial,
    /// Its secret.
    pub secret: SecretHash,
    /// Its user, if it had one.
    pub user: Option<Arc<str>>,
    /// The reason that the client is given.
    pub reason: String,
    /// Whether an operator or a back end removed it, rather than a member.
    pub is_by_operator: bool,
    /// Until when neither the secret nor the user may join.
    pub banned_until: Timestamp,
    /// When this record expires, which is never before the ban ends. Until then, nodes that connect
    /// are told of the removal.
    pub until: Timestamp,
    /// Whether a moderator has removed it.
    #[serde(with = "codec::Since::<8>")]
    pub is_by_moderator: bool,
    /// The process that is refused even after the ban, because it may not have heard of its
    /// removal.
    #[serde(with = "codec::Since::<8>")]
    pub run: Option<ProgramRun>,
    /// Whether nobody ordered the removal: a newcomer has taken its seat (rule 43), or the room has
    /// got a new token (rule 22).
    #[serde(with = "codec::Since::<13>")]
    pub(crate) is_displacement: bool,
}

impl Room {
    pub(super) fn blank(chain: ChainName, source: Source) -> Self {
        Self {
            chain,
            source,
            state: StoredState::default(),
            is_closed: false,
            removals: Vec::new(),
            empty_until: None,
            is_held: false,
            bans: Vec::new(),
            is_closed_by_moderator: false,
            kept_until: None,
        }
    }

    /// Returns the bytes that the room counts towards the storage limits.
    pub(super) fn bytes(&self) -> u64 {
        let entries = (self.removals.len() + self.bans.len()) as u64;
        self.state_bytes() + entries * Removal::BYTES
    }

    /// Returns the part of [`Self::bytes`] that counts towards the limit of kept states, in place
    /// of its source's quota.
    pub(super) fn kept_bytes(&self) -> u64 {
        self.kept_until.map_or_default(|_| self.state_bytes())
    }

    fn state_bytes(&self) -> u64 {
        ENTRY_BYTES + self.state.data.0.len() as u64
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        let bans = self.bans.iter().map(|it| it.until);
        let removals = self.removals.iter().map(|it| it.until);
        removals.chain(bans).chain(self.empty_until).chain(self.kept_until).min()
    }

    pub(super) fn delete_state(&mut self) {
        (self.state, self.kept_until) = (StoredState::default(), None);
    }

    /// Opens the room, unless the back end has closed it.
    pub(super) fn end_closing(&mut self) {
        (self.is_closed, self.is_closed_by_moderator) = (self.is_held, false);
    }

    pub(super) fn is_blank(&self) -> bool {
        self.state.version == 0
            && !self.is_closed
            && self.removals.is_empty()
            && self.bans.is_empty()
    }

    /// Returns every banned user or client, with the end and the reason of its longest ban.
    pub(crate) fn banned(&self, now: Timestamp) -> BTreeMap<BanTarget, (Timestamp, &str)> {
        let removed = self.removals.iter().map(|it| (it.target(), (it.banned_until, &*it.reason)));
        let banned = self.bans.iter().map(|it| (it.target.clone(), (it.until, &*it.reason)));
        let mut all = BTreeMap::new();
        for (target, ban) in removed.chain(banned).filter(|(_, (until, _))| now < *until) {
            let longest = all.entry(target).or_insert(ban);
            *longest = ban.max(*longest);
        }
        all
    }
}

impl Removal {
    pub(super) fn authority(&self) -> Authority {
        match (self.is_by_operator, self.is_by_moderator) {
            (true, _) => Authority::Operator,
            (false, true) => Authority::Moderator,
            (false, false) => Authority::Host,
        }
    }

    pub(super) fn target(&self) -> BanTarget {
        self.user.clone().map_or(BanTarget::Client(self.client), BanTarget::User)
    }

    /// The bytes that a removal or a ban counts as. It allows for the longest user name and reason.
    pub(super) const BYTES: u64 = 2 * ENTRY_BYTES;
}

/// The optional state of a protocol 2 client, beside its [`super::Account`]. It is a separate
/// record, so that clients without such state need no memory for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Attributes {
    /// The record of the client.
    pub client: Serial,
    /// Its chain.
    pub chain: ChainName,
    /// The user that its access token has named.
    pub user: Option<Arc<str>>,
    /// The member data that it has set since it joined. Its profile keeps the data from its
    /// CONNECT, because comparing that data distinguishes a resume from a restart (rule 35).
    pub data: Option<String>,
    /// The grants of its last valid access token.
    #[serde(with = "codec::Since::<8>")]
    pub grants: Grants,
    /// Whether it connected over a WebSocket, as a web page does.
    #[serde(with = "codec::Since::<8>")]
    pub is_page: bool,
    /// Its last successful change of the room.
    #[serde(with = "codec::Since::<10>")]
    pub receipt: Option<Box<ChangeReceipt>>,
    /// The number of the room's last farewell before its program restarted, or else 0 (rule 46).
    #[serde(with = "codec::Since::<15>")]
    pub last_skipped_farewell: Serial,
}

/// The record of a room request that has succeeded, from which a retry is answered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangeReceipt {
    /// The request's id.
    pub request: u64,
    /// The CRC-32 of the encoded action. A different change that reuses the id is not a retry.
    pub checksum: u32,
    /// The result: the version of the state that it wrote, or 0 for another change.
    pub version: u64,
}

impl Attributes {
    pub(crate) fn blank(client: Serial, chain: ChainName) -> Self {
        Self {
            client,
            chain,
            user: None,
            data: None,
            grants: Grants::default(),
            is_page: false,
            receipt: None,
            last_skipped_farewell: Serial(0),
        }
    }
}

/// A CONNECT, with the result of the instance's check of its access token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CheckedSignIn {
    /// The CONNECT.
    pub request: SignIn,
    /// The keys of its IDENTIFY, if it had one.
    pub keys: Option<BoundKeys>,
    /// What the token allows.
    pub access: TokenAccess,
    /// The grants of the token, if it is valid.
    #[serde(with = "codec::Since::<8>")]
    pub grants: Grants,
    /// Whether the access token is missing rather than invalid, and the CONNECT has a shared token.
    /// If that is the token of the chain's join policy, no access token is needed.
    #[serde(with = "codec::Since::<12>")]
    pub relies_on_shared_token: bool,
}

impl CheckedSignIn {
    /// Creates a checked CONNECT without grants.
    pub fn new(request: SignIn, keys: Option<BoundKeys>, access: TokenAccess) -> Self {
        Self { request, keys, access, grants: Grants::default(), relies_on_shared_token: false }
    }
}

/// What an access token allows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TokenAccess {
    /// It is valid, and has these claims.
    Granted {
        /// The user.
        user: Arc<str>,
        /// The token admits no newcomer once the chain has this many members.
        size: Option<u64>,
    },
    /// It is missing or invalid, so only a known client may resume.
    ResumeOnly,
}

/// A member's request about its room.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberCommand {
    /// The connection of the member.
    pub session: SessionId,
    /// The request's id. The client chooses it, and repeats it in a retry.
    pub id: u64,
    /// The change.
    pub action: MemberAction,
}

impl MemberCommand {
    /// Creates a request.
    pub fn new(session: SessionId, id: u64, action: MemberAction) -> Self {
        Self { session, id, action }
    }
}

/// A message to a session about its room.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RoomNotice {
    /// The response to a request. A success holds the new version if the request wrote the state,
    /// and 0 otherwise.
    Done {
        /// The request's id.
        id: u64,
        /// Its outcome.
        result: Result<u64, RoomError>,
    },
    /// These clients were removed from the session's chain.
    Removed(Vec<Serial>),
    /// The session's own client was removed, or is still banned. The session ends.
    Expelled {
        /// The reason that was given.
        reason: String,
        /// Whether an operator or a back end removed it, rather than the host.
        is_by_operator: bool,
        /// The remaining time of the ban, in milliseconds.
        ban_ms: u64,
    },
    /// The room takes no newcomer. The session ends.
    Closed,
    /// The client needs a valid access token. The session ends.
    TokenRequired,
    /// As [`Self::Expelled`], by order of a moderator.
    ExpelledByModerator {
        /// The reason that was given.
        reason: String,
        /// The remaining time of the ban, in milliseconds.
        ban_ms: u64,
    },
    /// A newer node of the same user has replaced the session's client. The session ends.
    Replaced,
    /// Every seat of the room is taken. The session ends.
    Full,
    /// The room belongs to a pool and has no member, so it takes no newcomer. The session ends.
    Deserted,
    /// The session's client was no member any more, and a newcomer has taken its seat. The session
    /// ends.
    Displaced,
    /// The room has got a new shared token, and the session's client has no user. The session ends.
    TokenChanged,
}

/// Tells the watchers of a chain that a member or the room's state has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RoomChange {
    pub(crate) chain: ChainName,
    /// The rank of the member whose attributes have changed; `None` for the state.
    pub(crate) rank: Option<Serial>,
}
