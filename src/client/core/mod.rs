//! The whole behaviour of a node, without sockets, clock or chance: [`Core::handle`] takes what
//! happened and the time, and returns what is to be done.
//!
//! Each side of a node is in one of three states, whichever protocol the service speaks:
//!
//! - *Joining*: it waits for the service to name a partner.
//! - *Linked*: it has a partner. A service that is gone changes nothing about that.
//! - *Lost*: its partner is gone, and the service has yet to hear it.
//!
//! `asks` has the calls to the service. Until it says HELLO, it may be an original. What the states
//! mean for the service is said in one of two ways:
//!
//! | | `legacy` | `talk`, protocol 2 |
//! |---|---|---|
//! | a call | is a question, and is over with its answer | stays, and is made again when it ends |
//! | Joining | CONNECT, one call for both sides | nothing: the service knows it |
//! | Lost | RECONNECT, a call of its own | LOST |
//!
//! `handshake` and `failover` find an instance that serves, and `outage` hastens that after a
//! network outage. `links` has the datagrams between neighbours, `delivery` accounts for their
//! messages, and `leave` is the end.

pub(super) mod connector;
mod delivery;
mod failover;
mod handshake;
mod leave;
mod legacy;
pub(super) mod link;
mod outage;
mod reachability;
mod service;
mod session;
mod side;
pub(super) mod stun;
#[cfg(test)]
mod tests;

use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

pub(super) use self::delivery::FlushMark;
pub use self::leave::CloseMode;
use self::{
    connector::{Alternatives, CallId, Inquiry},
    failover::Failover,
    leave::Departure,
    link::{
        auth::NodeKey,
        state::Partner,
        window::{DeliveryReceipt, Parcel},
    },
    session::Conversation,
    side::{Half, HalfState},
    stun::Surroundings,
};
use super::{
    event::{Event, Status, Trouble},
    url::{HostPort, ServiceUrl},
};
use crate::{
    base::ids::Part,
    wire::{
        Object, WireError,
        link::{Cast, Content, Datagram, LeaveId},
        v2::client::Credentials,
    },
};

const PARTS: [Part; 2] = [Part::Tail, Part::Head];

/// Between two looks at the own addresses, while a side waits: it also keeps the routers on the way
/// from forgetting its socket, which some do after 30 s.
const LOOK_EVERY: Duration = Duration::from_secs(15);

/// When the service has had a RECONNECT of both sides for this long, the node joins as if it were
/// new: the service may have forgotten it. A service takes half of this time to close a gap.
const JOIN_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Something that happened.
#[derive(Debug)]
pub(super) enum Input<'a> {
    /// The application has a message for the whole chain.
    Broadcast(&'a [u8]),
    /// A datagram came to one of the two sockets.
    Datagram { part: Part, from: SocketAddr, bytes: &'a [u8] },
    /// The instance that a call has reached proves nothing to us, or speaks no TLS.
    Distrusted { call: CallId, why: String },
    /// A call is over; `why` if the service was not reached at all.
    Ended { call: CallId, why: Option<String> },
    /// The application ends the node, which may flush for this long.
    Close { mode: CloseMode, linger: Duration },
    /// The service accepts connections in this address family only.
    OnlyFamily { is_v4: bool },
    /// The service was reached by a call, at this address.
    Reached { call: CallId, at: SocketAddr, alternatives: Alternatives },
    /// The answer to [`Action::Rebind`].
    Rebound { part: Part, port: u16 },
    /// The service said something, or something else than a message.
    Said { call: CallId, said: Result<Object, WireError> },
    /// The application has a message for a neighbour, which may be lost unless `reliable`.
    Send { part: Part, bytes: &'a [u8], reliable: bool },
    /// The answer to [`Action::Look`].
    Surroundings(io::Result<Surroundings>),
    /// Only time has passed.
    Time,
}

/// Something to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Connect to any instance behind these names, and to an address that was `tried` only if
    /// no other answers. Say `words` in one write, and report [`Input::Reached`], [`Input::Said`]
    /// and [`Input::Ended`].
    Call { call: CallId, to: Vec<HostPort>, tried: Vec<SocketAddr>, is_v4: bool, words: String },
    /// End a call.
    HangUp(CallId),
    /// Find out the [`Surroundings`], with the reflectors that the service advertised.
    Look { reflectors: Vec<HostPort>, prefers_v4: bool },
    /// Replace a socket by one with another port.
    Rebind(Part),
    /// Say something more over an open call.
    Say { call: CallId, words: String },
    /// Send a datagram from one of the two sockets.
    Send { part: Part, to: SocketAddr, bytes: Vec<u8> },
    /// Tell the application.
    Tell(Event),
}

/// The parts of a node's identity that are fixed for its lifetime.
pub(super) struct Card {
    pub(super) credentials: Credentials,
    /// The key pair whose public half is in `credentials`.
    pub(super) key: NodeKey,
}

/// A node of a chain.
pub(super) struct Core {
    tail: Half,
    head: Half,
    service: ServiceUrl,
    key: NodeKey,
    /// For calls to the chain server, with the sockets that the last CONNECT announced.
    inquiry: Inquiry,
    announced: Option<[SocketAddr; 2]>,
    failover: Failover,
    /// The address family in use, and the one to use if it has a route. Neighbours need the same
    /// family, so all prefer IPv4, which most have.
    is_v4: bool,
    prefers_v4: bool,
    /// When a pending [`Action::Look`] is reported as slow.
    slow_lookup_at: Option<Instant>,
    /// Until then, a node without a link presumes that its own network is down.
    isolated_until: Option<Instant>,
    /// While set, no messages are accepted from neighbours.
    pub(super) is_reader_behind: bool,
    /// The answers to a legacy CONNECT, and whether the head got a neighbour by one.
    answers: u32,
    is_head_told: bool,
    talk: Conversation,
    departure: Departure,
    /// The id that the neighbours use when this node is gone; another after each of its changes,
    /// because an id joins two sockets once.
    leave_id: LeaveId,
    look_at: Instant,
    id: Option<Arc<str>>,
    trouble: Option<Arc<Trouble>>,
    /// The last message to the chain that came from each node, the latest node last.
    seen: Vec<Cast>,
    cast: Cast,
    calls: u64,
    began: Instant,
    /// The time of the last input: all that was due then is done.
    now: Instant,
    chance: Chance,
    actions: Vec<Action>,
}

/// A source of random numbers that no neighbour can foresee.
pub(super) type Chance = Box<dyn FnMut() -> u128 + Send + Sync>;

impl Core {
    /// Returns a node that is about to join, with the ports of its two sockets. `seq` is the number
    /// before its first CONNECT.
    pub(super) fn new(
        [tail, head]: [u16; 2],
        service: ServiceUrl,
        (card, seq): (Card, u64),
        now: Instant,
        mut chance: Chance,
    ) -> Self {
        let origin = chance() as u64;
        Self {
            tail: Half::new(tail, now),
            head: Half::new(head, now),
            service,
            key: card.key,
            inquiry: Inquiry::default(),
            announced: None,
            failover: Failover::default(),
            is_v4: true,
            prefers_v4: true,
            slow_lookup_at: None,
            isolated_until: None,
            is_reader_behind: false,
            answers: 0,
            is_head_told: false,
            talk: Conversation::new(card.credentials, seq, now),
            departure: Departure::Staying,
            leave_id: LeaveId(chance()),
            look_at: now,
            id: None,
            trouble: None,
            seen: Vec::new(),
            cast: Cast { origin, count: 0 },
            calls: 0,
            began: now,
            now,
            chance,
            actions: Vec::new(),
        }
    }

    /// Takes something that happened at a time, and returns what is to be done, in order.
    pub(super) fn handle(&mut self, input: Input<'_>, now: Instant) -> Vec<Action> {
        self.now = now;
        match input {
            Input::Broadcast(bytes) => {
                self.cast.count += 1;
                let parcel = Parcel { cast: Some(self.cast), bytes: bytes.into() };
                let receipt = Some(DeliveryReceipt::default());
                self.tail.enqueue(parcel.clone(), receipt.clone(), now);
                self.head.enqueue(parcel, receipt, now);
            }
            Input::Datagram { part, from, bytes } => self.hear(part, from, bytes),
            Input::Distrusted { call, why } => {
                if self.inquiry.call() == Some(call) {
                    self.give_up(Trouble::new(why));
                }
            }
            Input::Ended { call, why } => self.call_ended(call, why),
            Input::Close { mode, linger } => self.close(mode, linger),
            Input::OnlyFamily { is_v4 } => self.prefer_family(is_v4),
            Input::Reached { call, at, alternatives } => self.reached(call, at, alternatives),
            Input::Rebound { part, port } => self.handle_rebound(part, port),
            Input::Said { call, said } => self.said(call, said),
            Input::Send { part, bytes, reliable: true } => {
                let parcel = Parcel { cast: None, bytes: bytes.into() };
                self.half(part).enqueue(parcel, None, now);
            }
            Input::Send { part, bytes, reliable: false } => {
                let partner = self.half(part).partner().filter(|partner| !partner.is_pressed());
                if let Some(number) = partner.map(Partner::number) {
                    self.say(part, Content::Plain { number, bytes });
                }
            }
            Input::Surroundings(around) => self.look_around(around),
            Input::Time => {}
        }
        if self.departure.is_open() {
            PARTS.into_iter().for_each(|part| self.deliver(part, false));
            PARTS.into_iter().for_each(|part| self.tend(part));
            self.ask();
            self.report_dropped();
        }
        self.depart();
        std::mem::take(&mut self.actions)
    }

    /// Returns whether the application may send one more message.
    pub(super) fn has_room(&self) -> bool {
        self.tail.has_room(self.now) && self.head.has_room(self.now)
    }

    pub(super) fn status(&self) -> Status {
        let (head, tail) = (self.head.neighbour(), self.tail.neighbour());
        let troubles = [&self.trouble, &self.tail.unreachable, &self.head.unreachable];
        let trouble = troubles.into_iter().find_map(Clone::clone);
        Status { head, tail, id: self.id.clone(), trouble }
    }

    /// Emits a trouble of one side. The last event always matches [`Self::status`].
    fn report(&mut self, trouble: Arc<Trouble>) {
        let (status, trouble) = (self.status(), Some(trouble));
        if status.trouble != trouble {
            self.actions.push(Action::Tell(Event::Status(Status { trouble, ..status.clone() })));
        }
        self.actions.push(Action::Tell(Event::Status(status)));
    }

    /// Returns when [`Input::Time`] is due if nothing else happens.
    pub(super) fn wake_at(&self) -> Instant {
        let mut times = vec![self.inquiry.wake_at(), self.slow_lookup_at];
        times.extend(self.departure.deadlines());
        times.extend(self.talk.times());
        for half in [&self.tail, &self.head] {
            times.push(half.mirror.wake_at());
            times.extend(half.deadlines());
            match &half.state {
                HalfState::Linked(partner) => {
                    times.extend([Some(partner.wake_at()), half.outgoing.wake_at()]);
                }
                HalfState::Joining => times.push(Some(self.look_at)),
                HalfState::Lost(_) => {
                    let again = half.inquiry.asked_at().map(|since| since + JOIN_AGAIN_AFTER);
                    times.extend([half.inquiry.wake_at(), again, Some(self.look_at)]);
                    times.push(half.lost_again_at);
                }
            }
        }
        // What was due by now is done, or waits for something else than time.
        let ahead = times.into_iter().flatten().filter(|at| *at > self.now);
        ahead.min().unwrap_or(self.now + LOOK_EVERY)
    }

    fn half(&mut self, part: Part) -> &mut Half {
        match part {
            Part::Tail => &mut self.tail,
            Part::Head => &mut self.head,
        }
    }

    /// Draws a number from 0 to 1.
    fn draw(&mut self) -> f64 {
        f64::from((self.chance)() as u32) / f64::from(u32::MAX)
    }

    /// Sends a datagram to the neighbour, if there is one that answers or has yet to.
    fn say(&mut self, part: Part, content: Content<'_>) {
        let Some(partner) = self.half(part).partner() else { return };
        // What is not a greeting means nothing to a neighbour whose tag is not known.
        if partner.known.is_some() || matches!(content, Content::Alive(_) | Content::Hello(_)) {
            let bytes = partner.close(Datagram { to: partner.tag(), content });
            let to = partner.peer.socket;
            self.actions.push(Action::Send { part, to, bytes });
        }
    }

    /// Returns the microseconds of this node's own clock.
    fn micros(&self) -> u64 {
        u64::try_from(self.now.duration_since(self.began).as_micros()).unwrap_or(u64::MAX)
    }
}
