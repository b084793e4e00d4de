//! The commands that the raft log carries into the registry.

use serde::{Deserialize, Serialize};

use super::{
    BoundKeys, CheckedSignIn, Expulsion, Grants, IdentifiedSignIn, IssuerSeed, JoinPolicy,
    LinkSignal, OrderAction, PathReport, Policy, RoomAction, RoomCommand, RoomOrder, Rules,
    SecretHash, Serial, SignIn,
};
use crate::base::ids::{
    ChainName, HeadAddr, HistoryId, Incarnation, InstanceId, OrphanAddr, Part, PeerId, RepairId,
    SessionId, Source, TailAddr, Timestamp,
};

/// One raft entry's worth of commands, applied together and in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The leader's log time when it proposed; a time behind the registry's counts as "now".
    pub at: Timestamp,
    /// The instance that batched these commands, and its count of them, so that a batch proposed
    /// twice is applied once. `None` for commands that may safely be repeated.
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

/// One thing that happened at the edge of the service.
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
        /// A random id; the next free one is used if it is taken.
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
        /// The chain; empty for the seed's clients.
        chain: ChainName,
        /// The socket that faces the later neighbour.
        head: HeadAddr,
        /// The socket that faces the earlier neighbour.
        tail: TailAddr,
    },
    /// The kernel at the far end of a half-closed session took the bytes of an [`super::Effect`]
    /// that asked for a confirmation; or a protocol 2 client answered a probe.
    Delivered {
        /// Whose kernel.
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
        /// Whose.
        session: SessionId,
    },
    /// A client's RECONNECT: the partner at `orphan` is gone.
    Reconnect {
        /// The session that gets the response.
        session: SessionId,
        /// The connection's source address.
        source: Source,
        /// The id that both callers share, as its clients made it.
        id: RepairId,
        /// The caller's socket that lost its partner.
        orphan: OrphanAddr,
    },
    /// From now on these settings hold.
    SetPolicy(Policy),
    /// Starts a new incarnation of an instance. The sessions of earlier ones are gone, and their
    /// pending requests wait for the resume grace. The instance proposes this itself, or the leader
    /// does for one that has died.
    Start {
        /// The instance.
        instance: InstanceId,
        /// The new incarnation; ignored unless it is higher than the recorded one.
        incarnation: Incarnation,
    },
    /// Nothing but the passing of time.
    Tick,
    /// The first leader names the history; ignored if it has a name.
    Found {
        /// The name, drawn at random.
        history: HistoryId,
    },
    /// From the next entry on these rules hold; ignored if they are not newer.
    Raise {
        /// The rules.
        rules: Rules,
    },
    /// Protocol 2's CONNECT: join, come back or move. Few clients need the room that it takes.
    SignIn(Box<SignIn>),
    /// Protocol 2's LOST: the partner of this link does not answer.
    Lose {
        /// The connection of the client.
        session: SessionId,
        /// The socket whose partner it is.
        part: Part,
        /// The number of the link; it is ignored unless it is the present one.
        link: Serial,
    },
    /// Protocol 2's LEAVE: the client goes for good.
    Leave {
        /// The connection of the client.
        session: SessionId,
    },
    /// Protocol 2's STATUS: answer with the chain in numbers.
    Count {
        /// The connection that asked.
        session: SessionId,
    },
    /// An operator sets a chain's join policy.
    SetTerms(Box<JoinPolicy>),
    /// An operator removes a chain's join policy.
    DropTerms {
        /// The chain.
        chain: ChainName,
    },
    /// A legacy CONNECT or RECONNECT that was delayed in an instance; see [`Self::delayed`].
    #[serde(with = "crate::base::codec::Only::<3>")]
    Late(Box<LateRequest>),
    /// The protocol 2 client of this session answers probes.
    #[serde(with = "crate::base::codec::Only::<3>")]
    AcceptProbes(SessionId),
    /// Sets how long abandoned clients are kept, in milliseconds of log time; 0 for ever.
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
    /// Gives the cluster its key for certificates; ignored if it has one.
    #[serde(with = "crate::base::codec::Only::<7>")]
    SetIssuer(IssuerSeed),
    /// Protocol 2's CONNECT with IDENTIFY: as [`Self::SignIn`], and binds the client's keys.
    #[serde(with = "crate::base::codec::Only::<7>")]
    SignInWithKeys(Box<IdentifiedSignIn>),
    /// Protocol 2's CONNECT that has an access token, or needs one.
    #[serde(with = "crate::base::codec::Only::<7>")]
    SignInChecked(Box<CheckedSignIn>),
    /// A member changes its data, or the host its room.
    #[serde(with = "crate::base::codec::Only::<7>")]
    Room(Box<RoomCommand>),
    /// An operator removes a member.
    #[serde(with = "crate::base::codec::Only::<7>")]
    Expel(Box<Expulsion>),
    /// A back end changes a room.
    #[serde(with = "crate::base::codec::Only::<8>")]
    Order(Box<RoomOrder>),
    /// The client of this session has come over a WebSocket.
    #[serde(with = "crate::base::codec::Only::<8>")]
    MarkPage(SessionId),
    /// The client of this session has read its WELCOME, so a close is no aborted handshake.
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
    /// The made-up version 12 counts these.
    #[cfg(feature = "rules-3")]
    #[serde(with = "crate::base::codec::Only::<12>")]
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

/// Not a boxed [`Command`]: a recursive type would let the bytes decide the decoder's stack depth.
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

    /// Lowers the age to `max_ms`. One that is too low only makes the request look fresh.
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

    /// Returns the first rules that know it. Before they are in force it must not be written, and
    /// changes nothing.
    pub fn rules(&self) -> Rules {
        #[cfg(feature = "rules-3")]
        if matches!(self, Self::Mark(_)) {
            return Rules(12);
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
            Self::EndHandshake(_) | Self::MarkPage(_) | Self::Order(_) | Self::Unresponsive(_)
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
        ) || matches!(self, Self::SetTerms(terms) if terms.is_strict);
        if is_v7 {
            return Rules::V7;
        }
        let is_v4 = matches!(self, Self::ReportPath(_) | Self::Signal(_))
            || matches!(self, Self::SignIn(request) if request.profile.has_ice)
            || matches!(self, Self::SetTerms(terms) if terms.requires_encryption);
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

    /// Returns how many of an entry's [`crate::base::limits::ENTRY_COMMANDS_MAX`] it counts as.
    pub(crate) fn weight(&self) -> usize {
        let state_bytes = if let Self::Room(command) = self
            && let RoomAction::SetState { data, .. } = &command.action
        {
            data.0.len()
        } else if let Self::Order(order) = self
            && let OrderAction::SetState { data, .. } = &order.action
        {
            data.0.len()
        } else {
            0
        };
        1 + state_bytes / 1536
    }

    /// Returns the session that it comes from, if it comes from one.
    pub fn session(&self) -> Option<SessionId> {
        match self {
            Self::AcceptProbes(session)
            | Self::EndHandshake(session)
            | Self::MarkPage(session)
            | Self::AddPeer { session, .. }
            | Self::AskIp { session, .. }
            | Self::Connect { session, .. }
            | Self::Count { session }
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
            Self::ReportPath(report) => Some(report.session),
            Self::Late(request) => request.command().session(),
            Self::Behind(_)
            | Self::DropChain(_)
            | Self::DropTerms { .. }
            | Self::Expel(_)
            | Self::Order(_)
            | Self::SetAbandonedRetention(_)
            | Self::Found { .. }
            | Self::Raise { .. }
            | Self::SetIssuer(_)
            | Self::SetPolicy(_)
            | Self::SetTerms(_)
            | Self::Start { .. }
            | Self::Tick
            | Self::TurnedAway(_)
            | Self::Unresponsive(_) => None,
            #[cfg(feature = "rules-3")]
            Self::Mark(_) => None,
        }
    }
}
