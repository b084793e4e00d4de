//! The links to the two neighbours, and the messages on them.

pub(crate) mod auth;
pub(super) mod state;
pub(super) mod window;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use self::{state::Due, window::Parcel};
use super::{Action, Core, connector::GOOD_AFTER};
use crate::{
    base::ids::Part,
    client::event::{Event, Loss},
    wire::link::{Cast, Content, Datagram, Greeting, LeaveId},
};

/// Origins whose messages to the chain are told apart from those seen before.
const ORIGINS_MAX: usize = 256;

impl Core {
    pub(super) fn hear(&mut self, part: Part, from: SocketAddr, bytes: &[u8]) {
        if self.half(part).mirror.hear(from, bytes) {
            return;
        }
        let (now, micros, leave_id) = (self.now, self.micros(), self.leave_id);
        let own = self.half(part).mirror.address().map(|own| own.ip());
        let Some(partner) = self.half(part).partner().filter(|it| it.is_source(from, own)) else {
            return;
        };
        let Some(bytes) = partner.open(bytes) else { return };
        let Some(Datagram { to, content }) = Datagram::parse(&bytes) else { return };
        let is_ours = to == partner.mine && partner.is_new(content, now);
        if let Content::Hello(greeting) = content {
            if greeting.from == partner.mine {
                return; // a stranger returns it to its sender
            }
            // A hello without our tag is answered as well: the answer is how the neighbour learns
            // it. It is as long as the question, and goes to the neighbour alone.
            let own = Greeting { from: partner.mine, leave_id, ..greeting };
            let mut words = Vec::new();
            if partner.known.is_some_and(|known| known.tag != greeting.from) {
                // It has begun another link, or this is an old hello. Its answer will tell, and has
                // to be here before the first message, which may follow as soon as it is answered.
                words.push(Content::Hello(Greeting { time: partner.stamp(micros), ..own }));
            }
            words.push(Content::Alive(own));
            let datagrams = words.into_iter().map(|content| {
                let bytes = partner.close(Datagram { to: greeting.from, content });
                Action::Send { part, to: from, bytes }
            });
            let datagrams: Vec<_> = datagrams.collect();
            self.actions.extend(datagrams);
        }
        if !is_ours {
            return;
        }
        match content {
            Content::Hello(greeting) => self.learn(part, greeting, None),
            Content::Alive(greeting) => {
                let round_trip = self.micros().saturating_sub(greeting.time);
                self.learn(part, greeting, Some(Duration::from_micros(round_trip)));
            }
            Content::Left(id) => self.lose(part, Loss::Left, Some(id)),
            Content::Numbered { number, cast, bytes } => {
                self.receive(part, number, Parcel { cast, bytes: bytes.into() });
            }
            Content::Plain { .. } if self.is_reader_behind => {}
            Content::Plain { bytes, .. } => {
                let event = Event::Message { part, bytes: bytes.to_vec() };
                self.actions.push(Action::Tell(event));
            }
            Content::Taken(next) => {
                let now = self.now;
                let half = self.half(part);
                if let Some(round_trip) = half.round_trip() {
                    half.outgoing.acknowledge(next, now, round_trip);
                }
            }
        }
    }

    /// Takes a greeting that proves that the neighbour reads what we send: now the link is up.
    fn learn(&mut self, part: Part, greeting: Greeting, round_trip: Option<Duration>) {
        let now = self.now;
        let half = self.half(part);
        let was_up = half.is_up();
        let Some(partner) = half.partner() else { return };
        let peer = Arc::clone(&partner.peer);
        if !partner.learn(greeting, round_trip, now) {
            return;
        }
        half.outgoing.restart();
        half.mirror.stop();
        self.renew_leave_id();
        if was_up {
            let event = Event::Down { part, why: Loss::Restarted };
            self.actions.push(Action::Tell(event));
        }
        self.actions.push(Action::Tell(Event::Up { part, peer }));
        self.clear_unreachable(part);
    }

    /// Takes a numbered message, and all that waited for it.
    fn receive(&mut self, part: Part, number: u32, parcel: Parcel) {
        let now = self.now;
        // What comes when this node has left is for the next one.
        let takes = self.half(part).is_up() && self.departure.is_open();
        let Some(partner) = self.half(part).partner().filter(|_| takes) else { return };
        if partner.received.put(number, parcel) {
            partner.hear(now);
        }
        self.deliver(part, true);
    }

    /// Delivers and forwards the received messages that there is room for, and acknowledges them.
    pub(super) fn deliver(&mut self, part: Part, must_acknowledge: bool) {
        let (now, forwards, reads) = (self.now, self.forwards_from(part), !self.is_reader_behind);
        let (half, other) = match part {
            Part::Tail => (&mut self.tail, &mut self.head),
            Part::Head => (&mut self.head, &mut self.tail),
        };
        let Some(partner) = half.partner() else { return };
        let before = partner.received.next();
        // A message for the chain is taken only if it can be passed on; else the neighbour repeats
        // it, and so a slow link slows down all before it instead of losing anything.
        while let Some(parcel) = partner
            .received
            .take(|parcel| reads && (parcel.cast.is_none() || (forwards && other.has_room(now))))
        {
            let Some(cast) = parcel.cast else {
                let event = Event::Message { part, bytes: parcel.bytes.to_vec() };
                self.actions.push(Action::Tell(event));
                continue;
            };
            if cast.origin != self.cast.origin && is_new(&mut self.seen, cast) {
                let event = Event::Broadcast { part, bytes: parcel.bytes.to_vec() };
                self.actions.push(Action::Tell(event));
                other.enqueue(parcel, None, now);
            }
        }
        let next = partner.received.next();
        if must_acknowledge || next != before {
            self.say(part, Content::Taken(next));
        }
    }

    /// Gives the neighbour up, and says so, in case it lives: then it asks for us by the same id.
    pub(super) fn lose(&mut self, part: Part, why: Loss, id: Option<LeaveId>) {
        let now = self.now;
        let by_chance = LeaveId((self.chance)());
        let half = self.half(part);
        let Some(partner) = half.partner() else { return };
        let (known, is_proven) = (partner.known, now >= partner.since + GOOD_AFTER);
        let id = id.or(known.map(|known| known.leave_id)).unwrap_or(by_chance);
        if why != Loss::Left {
            self.say(part, Content::Left(id));
        }
        let half = self.half(part);
        half.handle_link_lost(id, now);
        // One that leaves as soon as it came may be one hand that wants to keep us busy: then the
        // next question waits, longer each time.
        if is_proven {
            half.inquiry.reset();
        }
        self.renew_leave_id();
        self.look_at = now;
        if known.is_some() {
            self.note_link_loss();
            self.actions.push(Action::Tell(Event::Down { part, why }));
        }
    }

    /// Draws another id for the time when this node is gone, and tells it at once: an id joins two
    /// sockets once, and both neighbours must have the same.
    fn renew_leave_id(&mut self) {
        self.leave_id = LeaveId((self.chance)());
        for half in [&mut self.tail, &mut self.head] {
            half.partner().into_iter().for_each(|partner| partner.hurry(self.now));
        }
    }

    /// Does what is due on one side.
    pub(super) fn tend(&mut self, part: Part) {
        let (now, micros, leave_id) = (self.now, self.micros(), self.leave_id);
        let half = self.half(part);
        let question = half.mirror.due(now);
        let round_trip = half.round_trip();
        let own = half.mirror.address();
        if let Some(partner) = half.partner() {
            let (due, from) = (partner.due(now), partner.mine);
            match due {
                Due::Hello => {
                    let time = partner.stamp(micros);
                    let silent = partner.seems_unreachable().then(|| Arc::clone(&partner.peer));
                    self.say(part, Content::Hello(Greeting { from, leave_id, time }));
                    if let Some((peer, own)) = silent.zip(own) {
                        self.report_no_response(part, &peer, own.ip());
                    }
                }
                Due::Nothing => {}
                Due::Silent => return self.lose(part, Loss::Silent, None),
            }
        }
        if let Some((to, bytes)) = question {
            self.actions.push(Action::Send { part, to, bytes });
        }
        let half = self.half(part);
        let Some(round_trip) = round_trip else {
            return half.outgoing.expire(now);
        };
        if half.outgoing.is_stuck(now) {
            return self.lose(part, Loss::Silent, None);
        }
        for (number, Parcel { cast, bytes }) in half.outgoing.due(now, round_trip) {
            self.say(part, Content::Numbered { number, cast, bytes: &bytes });
        }
    }
}

/// Returns whether a message to the chain was not seen before, and remembers it.
fn is_new(seen: &mut Vec<Cast>, cast: Cast) -> bool {
    let known = seen.iter().position(|known| known.origin == cast.origin);
    if known.is_some_and(|at| seen[at].count >= cast.count) {
        return false;
    }
    if let Some(at) = known.or((seen.len() == ORIGINS_MAX).then_some(0)) {
        seen.remove(at);
    }
    seen.push(cast);
    true
}
