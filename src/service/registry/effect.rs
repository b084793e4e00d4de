//! The output of applying a command: messages for sessions, and events for metrics and the event
//! log. Every replica computes the same effects, and the instance that holds a session executes
//! them in order.

use serde::{Deserialize, Serialize};

use super::{
    ChainTotals, DepartureCause, LinkSignal, Profile, RefusalCause, RoomNotice, Serial,
    UnlinkedReason,
};
use crate::base::ids::{ChainName, Endpoint, Part, PeerId, RepairId, SessionId, Socket};

/// The outcome of a proposal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// Its commands took effect.
    #[default]
    Applied,
    /// The batch was proposed twice, and its commands have already taken effect.
    Duplicate,
    /// An earlier batch of the same instance has not been applied; propose again from there.
    Early,
    /// The batch belongs to an earlier incarnation of its instance, or to an incarnation that was
    /// never started.
    Stale,
}

/// An action that an instance performs on one of its sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a message.
    Tell {
        /// The recipient.
        session: SessionId,
        /// The message.
        message: Message,
        /// The next step for the connection afterwards.
        then: AfterSend,
    },
    /// Close the connection without sending anything more.
    Release {
        /// The session to close.
        session: SessionId,
        /// The reason for closing it.
        why: CloseReason,
    },
    /// The request is refused. A legacy client gets no response, and its connection stays open.
    Refuse {
        /// The session that sent the request.
        session: SessionId,
        /// The reason for the refusal.
        why: Refusal,
    },
    /// Deliver a signal from the partner.
    Signal(LinkSignal),
    /// Refuse a CONNECT without the capability, because its room requires encryption.
    EncryptionRequired(SessionId),
    /// Refuse a CONNECT without keys, because its room is strict.
    IdentityRequired(SessionId),
    /// Send a notice about the room.
    Room(SessionId, RoomNotice),
}

impl Effect {
    /// Returns the session that it concerns.
    pub fn session(&self) -> SessionId {
        match self {
            Self::Tell { session, .. }
            | Self::Release { session, .. }
            | Self::Refuse { session, .. }
            | Self::Signal(LinkSignal { session, .. })
            | Self::EncryptionRequired(session)
            | Self::IdentityRequired(session)
            | Self::Room(session, _) => *session,
        }
    }
}

/// A message to a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// The response to a legacy CONNECT: the client's socket `part` is to connect to `ip`.
    Link {
        /// Which of the client's sockets.
        part: Part,
        /// The neighbour's socket.
        ip: Socket,
    },
    /// The response to a RECONNECT: the socket that lost its partner is to connect to `ip`.
    Repair {
        /// The new neighbour's socket.
        ip: Socket,
    },
    /// EMNet: the address is kept under `id`.
    PeerAdded {
        /// The id under which the address is stored.
        id: PeerId,
    },
    /// EMNet: the address that was kept.
    PeerFound {
        /// The text given to ADD_PEER.
        address: String,
    },
    /// EMNet: the id is unknown, or no id is free.
    PeerFailed,
    /// Protocol 2: any message of the registry.
    News(Notification),
}

/// A message from the registry to a protocol 2 client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notification {
    /// One of the client's sockets has no partner.
    Alone {
        /// The socket.
        part: Part,
        /// The version of this update.
        link: Serial,
        /// Why the socket has no partner.
        why: UnlinkedReason,
    },
    /// One of the client's sockets has a partner.
    Partner(Box<PartnerUpdate>),
    /// The totals of the client's chain.
    Status(ChainTotals),
    /// The client should check a link, because the partner's connection to the service broke, or
    /// because a client further along was reported (rule 41). The link stays in place.
    Suspect {
        /// The socket that faces the suspect client.
        part: Part,
        /// The number of the link.
        link: Serial,
    },
    /// The client has joined its chain, or has resumed.
    Welcome {
        /// The client's id, as its neighbours see it.
        node: Serial,
        /// The chain.
        chain: ChainName,
        /// Whether the client was already known, and has resumed.
        is_resumed: bool,
    },
}

/// The partner of a socket, as protocol 2 reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartnerUpdate {
    /// Which of the client's sockets.
    pub part: Part,
    /// The partner's socket.
    pub ip: Socket,
    /// The number of the link.
    pub link: Serial,
    /// The cause of the link.
    pub by: LinkedBy,
    /// The partner's id and profile, if it uses protocol 2 too.
    pub peer: Option<(Serial, Profile)>,
}

/// The next step for the connection once a message is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AfterSend {
    /// Everything this session asked for is answered: close it.
    Close,
    /// The far end had half-closed: report [`super::Command::Delivered`] once its kernel has
    /// acknowledged the bytes, or [`super::Command::Disconnect`] if it resets the connection. For a
    /// protocol 2 session: probe the client, and report the same command when it answers.
    Confirm,
    /// More answers will come.
    Stay,
}

/// Why a session is closed without a further message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CloseReason {
    /// All of its requests have been answered.
    Answered,
    /// The request timed out, or an operator dropped the chain.
    Expired,
    /// The client sent LEAVE.
    Left,
    /// The same client has sent a newer request over another connection.
    Superseded,
    /// The client was evicted, or a newer client of the same source took one of its sockets. It may
    /// retry.
    TakenOut,
}

/// Why a request changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Refusal {
    /// A socket of the request belongs to another source address, or to a node.
    NotOwner,
    /// Protocol 2: another client uses this socket.
    AddressTaken(Part),
    /// Protocol 2: this CONNECT is outdated, because the client has connected again since sending
    /// it.
    TakenOver {
        /// The highest `seq` that was accepted for the client's secret.
        newest: u64,
    },
    /// The chain's join policy bars the client (by its token, protocol or lack of encryption), the
    /// chain does not exist, or its room is closed to the client.
    BadToken,
    /// Protocol 2: the chain has reached its size limit.
    ChainFull,
}

impl RefusalCause {
    /// Returns what the client is told, unless it gets a notice.
    pub(crate) fn refusal(&self) -> Refusal {
        match self {
            Self::AddressTaken(part) => Refusal::AddressTaken(*part),
            Self::NotOwner => Refusal::NotOwner,
            Self::TakenOver { newest } => Refusal::TakenOver { newest: *newest },
            Self::PolicyLimit | Self::TokenLimit => Refusal::ChainFull,
            Self::TokenMissing
            | Self::TokenWrong
            | Self::TokenUnchecked
            | Self::Unlisted
            | Self::Unencrypted
            | Self::Unidentified
            | Self::PlainBarred
            | Self::PlainClosed
            | Self::PlainSeatless
            | Self::Room(_) => Refusal::BadToken,
        }
    }

    /// Returns its label in metrics.
    pub(crate) fn as_str(&self) -> &'static str {
        if let Self::Room(notice) = self {
            return notice.label();
        }
        match self.refusal() {
            Refusal::AddressTaken(_) => "address_taken",
            Refusal::BadToken => "bad_token",
            Refusal::ChainFull => "chain_full",
            Refusal::NotOwner => "not_owner",
            Refusal::TakenOver { .. } => "taken_over",
        }
    }
}

/// An event, for metrics and for the event log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryEvent {
    /// The sockets that the event concerns: the head and the tail of one client, two partners, or a
    /// single socket.
    pub about: [Option<Endpoint>; 2],
    /// The session whose request caused it, or whose pending request it ended.
    pub session: Option<SessionId>,
    /// The kind of event.
    pub what: EventKind,
}

/// The kinds of events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// A socket lost its partner, and requests a new partner with this repair id.
    Asked(RepairId),
    /// A known client has sent its request again.
    CameBack,
    /// The instance that held the session is gone; the request waits for the resume grace.
    Detached,
    /// A pending request ended without a partner.
    Ended(Ended),
    /// A record has expired.
    Forgotten(Forgotten),
    /// A tail that lost its partner counts as first, because no head waits before it.
    CountsAsFirst,
    /// Clients were cut off from their run. The event's sockets are the tail of the first client
    /// and the head of the last client.
    CutOff {
        /// The number of clients.
        clients: u64,
        /// The reason for the cut.
        cause: Cause,
    },
    /// A client joined its chain at the tip.
    Joined,
    /// A cached response or an EMNet entry was evicted to make room for a newer entry.
    MadeRoom(Forgotten),
    /// Two neighbours were linked.
    Linked {
        /// The cause.
        by: LinkedBy,
        /// How long the earlier of the two requests waited, in milliseconds of log time.
        waited_ms: u64,
    },
    /// A link or a pair has ended.
    Parted,
    /// Two sockets that are not neighbours in any chain were paired by their common id.
    Paired {
        /// How long the earlier of the two requests waited, in milliseconds of log time.
        waited_ms: u64,
    },
    /// A request changed nothing.
    Refused(RefusalCause),
    /// A cut-off run was reattached behind the tip. The event's sockets are the tail of its first
    /// client and the head of its last client.
    Returned {
        /// The number of clients.
        clients: u64,
    },
    /// A client was removed from its chain.
    TakenOut(DepartureCause),
}

/// Why a pending request ended without a partner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ended {
    /// It timed out.
    Expired(Asked),
    /// The client closed or lost its connection, or its kernel did not acknowledge an offer.
    HungUp,
    /// It was evicted.
    MadeRoom,
    /// The same client has sent a newer request.
    Superseded,
}

impl From<Ended> for CloseReason {
    fn from(ended: Ended) -> Self {
        match ended {
            Ended::Expired(_) => Self::Expired,
            // The client is gone, so it never sees the reason.
            Ended::HungUp => Self::Answered,
            Ended::MadeRoom => Self::TakenOut,
            Ended::Superseded => Self::Superseded,
        }
    }
}

/// The kind of a pending request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Asked {
    /// By CONNECT.
    Connect,
    /// By RECONNECT.
    Reconnect,
}

/// The kind of record that has expired or was evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Forgotten {
    /// A response that was cached for retries.
    Answer,
    /// A client that was inactive for its retention time.
    Client,
    /// An EMNet entry.
    Peer,
    /// A room's state that was kept beyond the retention.
    State,
}

/// Why a client was cut off: [`Self::Lost`] or [`Self::Silent`]. The other variants keep the
/// positions by which these two are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    /// It was silent for the retention time, an operator dropped its chain, or it was removed by
    /// order.
    Forgotten,
    /// It was unresponsive or held down, and its neighbours have reported it lost.
    Lost,
    /// It was evicted.
    MadeRoom,
    /// A newer client of the same source uses one of its sockets.
    Replaced,
    /// It stayed silent for the gather window while another client of its run waited for a partner.
    Silent,
    /// It sent LEAVE.
    Left,
}

/// The cause of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LinkedBy {
    /// The clients between two waiting sockets stayed silent for the gather window, and were
    /// bypassed.
    Gather,
    /// One of the two sockets has never had a partner, as when a newcomer joins behind the tip.
    Join,
    /// Both had lost a partner.
    Repair,
    /// A relink: the same two sockets were linked again after one had reported the other.
    Again,
}

impl LinkedBy {
    /// All variants.
    pub const ALL: [Self; 4] = [Self::Gather, Self::Join, Self::Repair, Self::Again];

    /// Returns its name in metrics and in the operators' HTTP API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Gather => "gather",
            Self::Join => "join",
            Self::Repair => "repair",
            Self::Again => "again",
        }
    }
}
