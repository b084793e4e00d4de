//! The commands that the raft log carries into the registry.

use serde::{Deserialize, Serialize};

use super::{
    BackEndAction, BackEndCommand, BoundKeys, CheckedSignIn, Expulsion, Farewell, Grants,
    IdentifiedSignIn, IssuerSeed, JoinPolicy, LinkSignal, MemberAction, MemberCommand,
    OperatorCommand, PathReport, Policy, Rules, SecretHash, Serial, SignIn,
};
use crate::base::ids::{
    ChainName, HeadAddr, HistoryId, Incarnation, InstanceId, OrphanAddr, Part, PeerId, RepairId,
    SessionId, Source, TailAddr, Timestamp,
};

/// The commands of one Raft log entry, which are applied together and in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The leader's log time when it proposed the entry. The registry's time never goes back, so an
    /// earlier time is treated as the current time.
    pub at: Timestamp,
    /// Identifies the batch, so that a batch that is proposed twice is applied only once. `None`
    /// for commands that may safely be repeated.
    pub batch: Option<BatchId>,
    /// The commands.
    pub commands: Vec<Command>,
}

/// Identifies one batch of commands of one incarnation of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BatchId {
    /// The instance whose clients sent the commands.
    pub instance: InstanceId,
    /// The instance's incarnation. Batches of earlier incarnations are ignored.
    pub incarnation: Incarnation,
    /// The sequence number within that incarnation, from 1 and without gaps.
    pub number: u64,
}

/// An input to the registry: a request of a client or an operator, or an event that an instance has
/// observed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// EMNet's ADD_PEER: keep `address` and answer with an id.
    AddPeer {
        /// The connection that asked.
        session: SessionId,
        /// The connection's source address.
        source: Source,
        /// Any text, at most [`crate::base::limits::PEER_TEXT_BYTES_MAX`] bytes.
        address: String,
        /// A random id for the entry. If it is taken, the next free id is used.
        candidate: PeerId,
    },
    /// EMNet's ASK_IP: answer with the address kept under `id` and forget it.
    AskIp {
        /// The connection that asked.
        session: SessionId,
        /// The id that ADD_PEER gave out.
        id: PeerId,
    },
    /// A client's CONNECT: join the chain, or come back to it.
    Connect {
        /// The session that gets the response.
        session: SessionId,
        /// The connection's source address, which owns the client.
        source: Source,
        /// The chain; empty for clients of the original implementation, which name no chain.
        chain: ChainName,
        /// The socket that faces the later neighbour.
        head: HeadAddr,
        /// The socket that faces the earlier neighbour.
        tail: TailAddr,
    },
    /// Confirms an effect that was sent with [`super::AfterSend::Confirm`]. Either the kernel of a
    /// half-closed client has acknowledged the bytes of an offer, or a protocol 2 client has
    /// answered a probe.
    Delivered {
        /// The session on which the effect was sent.
        session: SessionId,
    },
    /// The session has ended (reset, keepalive timeout, eviction): its pending requests are
    /// cancelled.
    Disconnect {
        /// The session that is gone.
        session: SessionId,
    },
    /// The client closed its sending side: a legal half-close, or a process that exited.
    HalfClose {
        /// The session that is half-closed.
        session: SessionId,
    },
    /// A legacy client's RECONNECT: the socket `orphan` has lost its partner.
    Reconnect {
        /// The session that gets the response.
        session: SessionId,
        /// The connection's source address.
        source: Source,
        /// The repair id, which the client has chosen. Two requests with the same id may be paired.
        id: RepairId,
        /// The caller's socket that lost its partner.
        orphan: OrphanAddr,
    },
    /// Replaces the registry's timeouts and limits.
    SetPolicy(Policy),
    /// Starts a new incarnation of an instance. The sessions of its earlier incarnations end, and
    /// their pending requests wait for the resume grace. An instance proposes this for itself, and
    /// the leader proposes it for an instance that it presumes dead.
    Start {
        /// The instance.
        instance: InstanceId,
        /// The new incarnation; ignored unless it is higher than the instance's current
        /// incarnation.
        incarnation: Incarnation,
    },
    /// Only advances log time, so that due deadlines are processed.
    Tick,
    /// Sets the cluster's history id. The first leader proposes it; it is ignored if the id is
    /// already set.
    SetHistoryId {
        /// The id, chosen at random.
        history: HistoryId,
    },
    /// Upgrades the cluster to a rules version; ignored unless it is newer than the current
    /// version.
    UpgradeRules {
        /// The new version.
        rules: Rules,
    },
    /// Protocol 2's CONNECT: a client joins, resumes, or changes its sockets. It is boxed so that
    /// it does not enlarge every other command.
    SignIn(Box<SignIn>),
    /// Protocol 2's LOST: the partner of this link does not answer.
    Lose {
        /// The connection of the client.
        session: SessionId,
        /// The client's socket that has lost its partner.
        part: Part,
        /// The number of the link. The report is ignored unless this is the socket's current link.
        link: Serial,
    },
    /// Protocol 2's LEAVE: the client leaves its chain permanently.
    Leave {
        /// The connection of the client.
        session: SessionId,
    },
    /// Protocol 2's STATUS: respond with the chain's totals.
    QueryStatus {
        /// The connection that asked.
        session: SessionId,
    },
    /// An operator sets a chain's join policy.
    SetJoinPolicy(Box<JoinPolicy>),
    /// An operator removes a chain's join policy.
    DeleteJoinPolicy {
        /// The chain.
        chain: ChainName,
    },
    /// A legacy CONNECT or RECONNECT that was delayed in an instance; see [`Self::delayed`].
    #[serde(with = "crate::base::codec::Only::<3>")]
    Late(Box<LateRequest>),
    /// The protocol 2 client of this session answers probes.
    #[serde(with = "crate::base::codec::Only::<3>")]
    AcceptProbes(SessionId),
    /// Sets how long abandoned clients are kept, in milliseconds of log time; 0 means for ever.
    #[serde(with = "crate::base::codec::Only::<3>")]
    SetAbandonedRetention(u64),
    /// An operator removes all clients of a chain. Its join policy stays.
    #[serde(with = "crate::base::codec::Only::<3>")]
    DropChain(ChainName),
    /// Protocol 2's SIGNAL: forward data to the partner of a link.
    #[serde(with = "crate::base::codec::Only::<4>")]
    Signal(Box<LinkSignal>),
    /// Protocol 2's PATH: record whether a link is relayed.
    #[serde(with = "crate::base::codec::Only::<4>")]
    ReportPath(PathReport),
    /// Sets the key with which the cluster signs certificates; ignored if a key is already set.
    #[serde(with = "crate::base::codec::Only::<7>")]
    SetIssuer(IssuerSeed),
    /// Protocol 2's CONNECT with IDENTIFY: as [`Self::SignIn`], and binds the client's keys.
    #[serde(with = "crate::base::codec::Only::<7>")]
    SignInWithKeys(Box<IdentifiedSignIn>),
    /// Protocol 2's CONNECT that has an access token, or lacks a required access token.
    #[serde(with = "crate::base::codec::Only::<7>")]
    SignInChecked(Box<CheckedSignIn>),
    /// A member changes its own data, or a host or moderator changes the room.
    #[serde(with = "crate::base::codec::Only::<7>")]
    Room(Box<MemberCommand>),
    /// An operator removes a member.
    #[serde(with = "crate::base::codec::Only::<7>")]
    Expel(Box<Expulsion>),
    /// A back end changes a room.
    #[serde(with = "crate::base::codec::Only::<8>")]
    BackEnd(Box<BackEndCommand>),
    /// The client of this session has connected over a WebSocket.
    #[serde(with = "crate::base::codec::Only::<8>")]
    MarkPage(SessionId),
    /// The client of this session has read its WELCOME. A later disconnect therefore does not count
    /// as an aborted handshake (rule 29).
    #[serde(with = "crate::base::codec::Only::<8>")]
    EndHandshake(SessionId),
    /// The leader gets no response from this instance, so probes may not reach its clients.
    #[serde(with = "crate::base::codec::Only::<8>")]
    Unresponsive(InstanceId),
    /// Clients connect to this instance faster than it can complete their handshakes.
    #[serde(with = "crate::base::codec::Only::<9>")]
    Behind(InstanceId),
    /// A full instance has turned away the CONNECT of the member with this secret.
    #[serde(with = "crate::base::codec::Only::<9>")]
    TurnedAway(Box<SecretHash>),
    /// An operator changes a chain's join policy, or removes one or all of its clients, if the
    /// operation's condition holds. From rules version 12 on, instances propose this in place of
    /// [`Self::SetJoinPolicy`], [`Self::DeleteJoinPolicy`], [`Self::DropChain`] and
    /// [`Self::Expel`].
    #[serde(with = "crate::base::codec::Only::<12>")]
    Operate(Box<OperatorCommand>),
    /// Protocol 2's FAREWELL: a node that is ending names the messages that it holds.
    #[serde(with = "crate::base::codec::Only::<15>")]
    Farewell(Box<Farewell>),
    /// Increments a counter of the test-only rules version 18.
    #[cfg(feature = "test-rules")]
    #[serde(with = "crate::base::codec::Only::<18>")]
    Mark(super::Mark),
}

/// A legacy request, and how long ago it reached the instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LateRequest {
    pub(super) age_ms: u64,
    pub(super) session: SessionId,
    pub(super) source: Source,
    pub(super) body: LateBody,
}

/// The delayed request. This is not a boxed [`Command`], because with a recursive type, crafted
/// input could nest deeply enough to overflow the decoder's stack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LateBody {
    Connect { chain: ChainName, head: HeadAddr, tail: TailAddr },
    Reconnect { id: RepairId, orphan: OrphanAddr },
}

impl LateRequest {
    /// Returns the request without its age.
    pub fn command(&self) -> Command {
        let (session, source) = (self.session, self.source);
        match self.body.clone() {
            LateBody::Connect { chain, head, tail } => {
                Command::Connect { session, source, chain, head, tail }
            }
            LateBody::Reconnect { id, orphan } => {
                Command::Reconnect { session, source, id, orphan }
            }
        }
    }

    /// Returns a lower bound of the log time that has passed since it reached the instance.
    pub fn age_ms(&self) -> u64 {
        self.age_ms
    }

    /// Caps the age at `max_ms`. Underestimating is safe: the request is then treated as fresh.
    pub(crate) fn limit_age(&mut self, max_ms: u64) {
        self.age_ms = self.age_ms.min(max_ms);
    }
}

impl Command {
    /// Adds the age to a legacy CONNECT or RECONNECT; other commands are returned unchanged.
    #[must_use]
    pub fn delayed(self, age_ms: u64) -> Self {
        let (session, source, body) =
            if let Self::Connect { session, source, chain, head, tail } = self {
                (session, source, LateBody::Connect { chain, head, tail })
            } else if let Self::Reconnect { session, source, id, orphan } = self {
                (session, source, LateBody::Reconnect { id, orphan })
            } else {
                return self;
            };
        Self::Late(Box::new(LateRequest { age_ms, session, source, body }))
    }

    /// Returns the oldest rules version that supports this command. Until that version is in force,
    /// the command must not be written to the log, and applying it changes nothing.
    pub fn rules(&self) -> Rules {
        #[cfg(feature = "test-rules")]
        if matches!(self, Self::Mark(_)) {
            return Rules(18);
        }
        if matches!(self, Self::Farewell(_)) {
            return Rules::V15;
        }
        if self.chain().is_some_and(|chain| chain.seats().is_some())
            || matches!(self, Self::SignInChecked(it) if it.grants.write)
        {
            return Rules::V13;
        }
        if matches!(self, Self::Operate(_))
            || matches!(self, Self::SignInChecked(it) if it.relies_on_shared_token)
        {
            return Rules::V12;
        }
        let has_grace = |keys: BoundKeys| keys.grace_ms > 0;
        if matches!(self, Self::SignInWithKeys(it) if has_grace(it.keys))
            || matches!(self, Self::SignInChecked(it) if it.keys.is_some_and(has_grace))
        {
            return Rules::V11;
        }
        if matches!(self, Self::Behind(_) | Self::TurnedAway(_)) {
            return Rules::V9;
        }
        let is_v8 = matches!(
            self,
            Self::EndHandshake(_) | Self::MarkPage(_) | Self::BackEnd(_) | Self::Unresponsive(_)
        ) || matches!(self, Self::SignInChecked(it) if it.grants != Grants::default());
        if is_v8 {
            return Rules::V8;
        }
        let is_v7 = matches!(
            self,
            Self::Expel(_)
                | Self::Room(_)
                | Self::SetIssuer(_)
                | Self::SignInChecked(_)
                | Self::SignInWithKeys(_)
        ) || matches!(self, Self::SetJoinPolicy(terms) if terms.is_strict);
        if is_v7 {
            return Rules::V7;
        }
        let is_v4 = matches!(self, Self::ReportPath(_) | Self::Signal(_))
            || matches!(self, Self::SignIn(request) if request.profile.has_ice)
            || matches!(self, Self::SetJoinPolicy(terms) if terms.requires_encryption);
        if is_v4 {
            return Rules::V4;
        }
        let is_v3 = matches!(
            self,
            Self::AcceptProbes(_)
                | Self::DropChain(_)
                | Self::Late(_)
                | Self::SetAbandonedRetention(_)
        );
        if is_v3 { Rules::V3 } else { Rules::FIRST }
    }

    /// Returns the chain that a protocol 2 client, an operator or a back end has named.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most commands name a session instead")]
    fn chain(&self) -> Option<&ChainName> {
        Some(match self {
            Self::SignIn(request) => &request.chain,
            Self::SignInWithKeys(it) => &it.request.chain,
            Self::SignInChecked(it) => &it.request.chain,
            Self::SetJoinPolicy(terms) => &terms.chain,
            Self::DeleteJoinPolicy { chain } | Self::DropChain(chain) => chain,
            Self::BackEnd(order) => &order.chain,
            Self::Operate(operation) => &operation.chain,
            _ => return None,
        })
    }

    /// Returns the size of the room's state that this writes; 0 if it writes none. All other
    /// contents of a command are small.
    pub(crate) fn state_bytes(&self) -> usize {
        if let Self::Room(command) = self
            && let MemberAction::SetState { data, .. } = &command.action
        {
            data.0.len()
        } else if let Self::BackEnd(order) = self
            && let BackEndAction::SetState { data, .. } = &order.action
        {
            data.0.len()
        } else {
            0
        }
    }

    /// Returns the session that the command comes from, if any.
    pub fn session(&self) -> Option<SessionId> {
        match self {
            Self::AcceptProbes(session)
            | Self::EndHandshake(session)
            | Self::MarkPage(session)
            | Self::AddPeer { session, .. }
            | Self::AskIp { session, .. }
            | Self::Connect { session, .. }
            | Self::QueryStatus { session }
            | Self::Delivered { session }
            | Self::Disconnect { session }
            | Self::HalfClose { session }
            | Self::Leave { session }
            | Self::Lose { session, .. }
            | Self::Reconnect { session, .. } => Some(*session),
            Self::SignIn(request) => Some(request.session),
            Self::SignInWithKeys(it) => Some(it.request.session),
            Self::SignInChecked(it) => Some(it.request.session),
            Self::Room(command) => Some(command.session),
            Self::Signal(signal) => Some(signal.session),
            Self::Farewell(farewell) => Some(farewell.session),
            Self::ReportPath(report) => Some(report.session),
            Self::Late(request) => request.command().session(),
            Self::Behind(_)
            | Self::DropChain(_)
            | Self::DeleteJoinPolicy { .. }
            | Self::Expel(_)
            | Self::Operate(_)
            | Self::BackEnd(_)
            | Self::SetAbandonedRetention(_)
            | Self::SetHistoryId { .. }
            | Self::UpgradeRules { .. }
            | Self::SetIssuer(_)
            | Self::SetPolicy(_)
            | Self::SetJoinPolicy(_)
            | Self::Start { .. }
            | Self::Tick
            | Self::TurnedAway(_)
            | Self::Unresponsive(_) => None,
            #[cfg(feature = "test-rules")]
            Self::Mark(_) => None,
        }
    }
}
