//! The records, commands and effects of rooms and access tokens (since rules version 7).

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{BanTarget, BoundKeys, ProgramRun, SecretHash, Serial, SignIn};
use crate::base::{
    codec,
    ids::{ChainName, SessionId, Source, Timestamp},
    room::{Grants, RoomAction, RoomError, StateBytes},
};

/// What a room, and each removal in it, counts beside its text.
const ENTRY_BYTES: u64 = 256;

/// What the hosts of a chain have set. Only a chain that has any of it has this record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Room {
    /// The chain.
    pub chain: ChainName,
    /// The source address that it counts against: that of the client which it began with.
    pub source: Source,
    /// Its document.
    pub state: StoredState,
    /// Whether it refuses newcomers.
    pub is_closed: bool,
    /// The members that were removed lately, the oldest first.
    pub removals: Vec<Removal>,
    /// While the chain has no client: when the state ends.
    pub empty_until: Option<Timestamp>,
    /// Whether the back end has closed it. That holds without a member, and against the host.
    #[serde(with = "codec::Since::<8>")]
    pub is_held: bool,
    /// The back end's bans. Unlike removals, none makes way for another.
    #[serde(with = "codec::Since::<8>")]
    pub bans: Vec<Ban>,
}

/// A ban by the back end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Ban {
    /// A user, or a client that had none.
    pub target: BanTarget,
    /// The secret of such a client.
    pub secret: Option<SecretHash>,
    /// What it is told.
    pub reason: String,
    /// When it ends.
    pub until: Timestamp,
}

/// A node whose seat a newer one of its user has taken. If it has slept through that, it must not
/// take the seat back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplacedNode {
    /// Its chain.
    pub chain: ChainName,
    /// Its user.
    pub user: Arc<str>,
    /// Its secret.
    pub secret: SecretHash,
    /// A later run with that secret is a newer node.
    pub run: ProgramRun,
    /// When it is forgotten.
    pub until: Timestamp,
    /// The client that it was. Nodes that connect are told to refuse that client's messages.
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
}

/// A member that was removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Removal {
    /// The client that it was.
    pub client: Serial,
    /// Its secret.
    pub secret: SecretHash,
    /// Its user, if it had one.
    pub user: Option<Arc<str>>,
    /// What it is told.
    pub reason: String,
    /// Whether an operator has removed it, and not the host.
    pub is_by_operator: bool,
    /// Until when neither the secret nor the user may join.
    pub banned_until: Timestamp,
    /// Until when nodes that connect are told of it; not before the ban ends.
    pub until: Timestamp,
    /// Whether a moderator has removed it.
    #[serde(with = "codec::Since::<8>")]
    pub is_by_moderator: bool,
    /// The run that is refused even after the ban, because it may not have heard of its removal.
    #[serde(with = "codec::Since::<8>")]
    pub run: Option<ProgramRun>,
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
        }
    }

    /// Returns what it counts against the limits.
    pub(super) fn bytes(&self) -> u64 {
        let entries = (self.removals.len() + self.bans.len()) as u64;
        ENTRY_BYTES + self.state.data.0.len() as u64 + entries * Removal::BYTES
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        let bans = self.bans.iter().map(|it| it.until);
        self.removals.iter().map(|it| it.until).chain(bans).chain(self.empty_until).min()
    }

    pub(super) fn is_blank(&self) -> bool {
        self.state.version == 0
            && !self.is_closed
            && self.removals.is_empty()
            && self.bans.is_empty()
    }

    /// Returns all who are kept out, each with the end and the reason of the longest ban.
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
    pub(super) fn target(&self) -> BanTarget {
        self.user.clone().map_or(BanTarget::Client(self.client), BanTarget::User)
    }

    /// With the longest user and reason.
    pub(super) const BYTES: u64 = 2 * ENTRY_BYTES;
}

/// What a client has beside its [`super::Account`]. It is a separate record, so that others do not
/// pay for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Attributes {
    /// The record of the client.
    pub client: Serial,
    /// Its chain.
    pub chain: ChainName,
    /// The user that its access token has named.
    pub user: Option<Arc<str>>,
    /// The data that it has set since it joined. Its profile keeps that of its CONNECT, by which a
    /// resume is told from a restart.
    pub data: Option<String>,
    /// Those of its last valid access token.
    #[serde(with = "codec::Since::<8>")]
    pub grants: Grants,
    /// Whether it has come over a WebSocket.
    #[serde(with = "codec::Since::<8>")]
    pub is_page: bool,
    /// Its last successful change of the room.
    #[serde(with = "codec::Since::<10>")]
    pub receipt: Option<Box<ChangeReceipt>>,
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
        }
    }
}

/// A CONNECT, with what the instance has made of its access token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CheckedSignIn {
    /// The CONNECT.
    pub request: SignIn,
    /// The keys of its IDENTIFY, if it had one.
    pub keys: Option<BoundKeys>,
    /// What the token allows.
    pub access: TokenAccess,
    /// What a valid one grants beside that.
    #[serde(with = "codec::Since::<8>")]
    pub grants: Grants,
}

impl CheckedSignIn {
    /// Joins the three.
    pub fn new(request: SignIn, keys: Option<BoundKeys>, access: TokenAccess) -> Self {
        Self { request, keys, access, grants: Grants::default() }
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
        /// The number of members at which it admits no newcomer.
        size: Option<u64>,
    },
    /// It is missing or invalid, so only a known client may resume.
    ResumeOnly,
}

/// A member's request about its room.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RoomCommand {
    /// The connection of the member.
    pub session: SessionId,
    /// Drawn by the client, and the same in a retry.
    pub id: u64,
    /// The change.
    pub action: RoomAction,
}

impl RoomCommand {
    /// Creates a request.
    pub fn new(session: SessionId, id: u64, action: RoomAction) -> Self {
        Self { session, id, action }
    }
}

/// What a session is told about its room.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RoomNotice {
    /// The answer to a request: the new version of a state, or else 0.
    Done {
        /// The request's id.
        id: u64,
        /// Its outcome.
        result: Result<u64, RoomError>,
    },
    /// These clients were removed from its chain.
    Removed(Vec<Serial>),
    /// Its own client was removed, or may not join yet. The session ends.
    Expelled {
        /// The reason that was given.
        reason: String,
        /// Whether an operator has removed it, and not the host.
        is_by_operator: bool,
        /// What is left of the ban.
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
        /// What is left of the ban.
        ban_ms: u64,
    },
    /// A newer node of its user has taken its client's seat. The session ends.
    Replaced,
}

/// A change that the watchers of a chain are to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RoomChange {
    pub(crate) chain: ChainName,
    /// The rank of the member whose attributes have changed; `None` for the state.
    pub(crate) rank: Option<Serial>,
}
