//! The output of applying a command: messages for sessions, and events for metrics and the event
//! log. Every replica computes the same effects, and the instance that holds a session executes
//! them in order.

use serde::{Deserialize, Serialize};

use super::{ChainTotals, Profile, Serial, UnlinkedReason};
use crate::base::ids::{ChainName, Endpoint, Part, PeerId, RepairId, SessionId, Socket};

/// The result of applying one proposal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The outcome of the proposal.
    pub verdict: Verdict,
    /// The effects for sessions, in order.
    pub effects: Vec<Effect>,
    /// The events, for metrics and for the history.
    pub notes: Vec<RegistryEvent>,
}

/// The outcome of a proposal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// Its commands took effect.
    #[default]
    Applied,
    /// They had taken effect before: the batch was proposed twice.
    Duplicate,
    /// An earlier batch of the same instance has not been applied; propose again from there.
    Early,
    /// It belongs to an earlier incarnation of its instance, or to one that was never started.
    Stale,
}

/// One act towards one session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Close without a further byte: nothing more will come over this connection.
    Release {
        /// Which session.
        session: SessionId,
        /// Why.
        why: CloseReason,
    },
    /// The request changed nothing. A legacy client sees silence, and its connection stays open.
    Refuse {
        /// Whose request.
        session: SessionId,
        /// Why.
        why: Refusal,
    },
}

impl Effect {
    /// Returns the session that it concerns.
    pub fn session(&self) -> SessionId {
        match self {
            Self::Tell { session, .. }
            | Self::Release { session, .. }
            | Self::Refuse { session, .. } => *session,
        }
    }
}

/// A message to a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Chain server: your `part` connects to `ip`.
    Link {
        /// Which of the client's sockets.
        part: Part,
        /// The neighbour's socket.
        ip: Socket,
    },
    /// Repair server: your orphaned socket connects to `ip`.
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
    /// EMNet: no such id, or no room.
    PeerFailed,
    /// Protocol 2: any message of the registry.
    News(Notification),
}

/// A message of the registry to a client of protocol 2.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notification {
    /// One of its sockets has no partner.
    Alone {
        /// Which of them.
        part: Part,
        /// The version of this update.
        link: Serial,
        /// Why.
        why: UnlinkedReason,
    },
    /// One of its sockets has a partner.
    Partner(Box<PartnerUpdate>),
    /// Its chain in numbers.
    Status(ChainTotals),
    /// The partner's connection to the service broke. The link stands.
    Suspect {
        /// The socket whose partner it is.
        part: Part,
        /// The number of the link.
        link: Serial,
    },
    /// It is in its chain.
    Welcome {
        /// The client's id, as its neighbours see it.
        node: Serial,
        /// The chain.
        chain: ChainName,
        /// Whether it was known.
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

/// Why a session is closed without a further byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CloseReason {
    /// All of its requests have been answered.
    Answered,
    /// The request timed out, or an operator dropped the chain.
    Expired,
    /// The client sent LEAVE.
    Left,
    /// The same client asked again over another connection.
    Superseded,
    /// The client was evicted, or replaced by a newer pair of its own sockets. It may retry.
    TakenOut,
}

/// Why a request changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Refusal {
    /// A socket of the request was registered from another source address.
    NotOwner,
    /// Protocol 2: another client uses this socket.
    AddressTaken(Part),
    /// Protocol 2: the client has connected again since it sent this.
    TakenOver {
        /// The highest `seq` of its secret.
        newest: u64,
    },
    /// The chain's join policy bars the client (by its token, protocol or lack of encryption), the
    /// chain does not exist, or its room is closed to the client.
    BadToken,
    /// Protocol 2: the chain has as many clients as it may.
    ChainFull,
}

/// An event, for metrics and for the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryEvent {
    /// The sockets that it is about: the head and the tail of one client, the two that became
    /// partners, or only one.
    pub about: [Option<Endpoint>; 2],
    /// The session whose request caused it, or whose pending request it ended.
    pub session: Option<SessionId>,
    /// The kind of event.
    pub what: EventKind,
}

/// The kinds of events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// A socket lost its partner, and requests another with this repair id.
    Asked(RepairId),
    /// A known client has sent its request again.
    CameBack,
    /// The instance that held the session is gone; the request waits for the resume grace.
    Detached,
    /// A pending request ended without a partner.
    Ended(Ended),
    /// Something was forgotten.
    Forgotten(Forgotten),
    /// A tail that lost its partner counts as first, because no head waits before it.
    CountsAsFirst,
    /// Clients were cut off from their run; the note is about the tail of the first and the head
    /// of the last.
    CutOff {
        /// The number of clients.
        clients: u64,
        /// Why.
        cause: Cause,
    },
    /// A client joined its chain at the tip.
    Joined,
    /// A cached entry was evicted for a newer one.
    MadeRoom(Forgotten),
    /// Two neighbours were linked.
    Linked {
        /// The cause.
        by: LinkedBy,
        /// How long the earlier of the two requests waited, in milliseconds of log time.
        waited_ms: u64,
    },
    /// Two partners are so no more.
    Parted,
    /// Two sockets that are not neighbours in any chain were paired by their common id.
    Paired {
        /// Wait of the first of the two, in milliseconds of log time.
        waited_ms: u64,
    },
    /// A request changed nothing.
    Refused(Refusal),
    /// Clients that were cut off are behind the tip of their chain; the note is about the tail of
    /// the first and the head of the last.
    Returned {
        /// The number of clients.
        clients: u64,
    },
    /// A client was taken out of its chain.
    TakenOut(Cause),
}

/// Why a pending request ended without a partner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ended {
    /// It reached the end of its time.
    Expired(Asked),
    /// The client closed or lost its connection, or its kernel did not take what was offered.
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
            Ended::HungUp => Self::Answered, // no client is there to be told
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

/// An entry that was kept for a time, and is kept no longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Forgotten {
    /// A response that was cached for retries.
    Answer,
    /// A client that was not refreshed, or that was taken out and did not come back.
    Client,
    /// An EMNet entry.
    Peer,
}

/// Why a client was taken out, or cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    /// It was silent for the retention time, an operator dropped its chain, or it was removed by
    /// order.
    Forgotten,
    /// It was unresponsive or held down, and its neighbours have reported it lost.
    Lost,
    /// It was evicted.
    MadeRoom,
    /// Its owner uses one of its sockets in another pair.
    Replaced,
    /// It kept silent for the gather window while clients before and after it asked.
    Silent,
    /// It sent LEAVE.
    Left,
}

/// The cause of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LinkedBy {
    /// The clients between two asking sockets kept silent for the gather window.
    Gather,
    /// One of the two never had a partner: a newcomer, behind the tip.
    Join,
    /// Both had lost a partner.
    Repair,
    /// Both requested a partner again, after one had reported the other.
    Again,
}

impl LinkedBy {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Gather, Self::Join, Self::Repair, Self::Again];

    /// Returns its name in metrics and in the operators' HTTP.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Gather => "gather",
            Self::Join => "join",
            Self::Repair => "repair",
            Self::Again => "again",
        }
    }
}
