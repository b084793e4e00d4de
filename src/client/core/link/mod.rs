//! The link protocol, which neighbours speak over UDP. This file handles a node's datagrams and
//! link timers, and forwards broadcasts.
//!
//! - [`state`]: hole punching, heartbeats and failure detection for one link.
//! - [`window`]: reliable, ordered delivery, and replay protection.
//! - [`auth`]: key agreement and datagram authentication.
//!
//! [`crate::wire::link`] has the datagram format.

pub(crate) mod auth;
pub(super) mod state;
pub(crate) mod turn;
pub(super) mod window;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use self::{state::LinkTimer, window::ReliableMessage};
use super::{Action, Core, connector::STABLE_AFTER};
use crate::{
    base::ids::Part,
    client::event::{Event, Loss},
    wire::link::{BroadcastId, Datagram, HelloBody, LeaveId, LinkPayload},
};

/// The number of origins tracked for deduplicating broadcasts.
const ORIGINS_MAX: usize = 256;

impl Core {
    pub(super) fn handle_datagram(&mut self, part: Part, from: SocketAddr, bytes: &[u8]) {
        if self.side(part).stun.handle_datagram(from, bytes) {
            return;
        }
        let (now, micros, leave_id) = (self.now, self.micros(), self.leave_id);
        let own = self.side(part).stun.address().map(|own| own.ip());
        let Some(link) = self.side(part).link().filter(|it| it.is_source(from, own)) else {
            return;
        };
        let Some(bytes) = link.verify(bytes) else { return };
        let Some(Datagram { to, payload }) = Datagram::parse(&bytes) else { return };
        let is_ours = to == link.local_tag && link.is_new(payload, now);
        if let LinkPayload::Hello(body) = payload {
            if body.from == link.local_tag {
                return; // our own hello, reflected by an attacker
            }
            // Answer even a hello without our tag, because that is how the neighbour learns it.
            // This cannot amplify: the reply is as long as the hello, and goes only to the
            // neighbour.
            let own = HelloBody { from: link.local_tag, leave_id, ..body };
            let mut replies = Vec::new();
            if link.remote.is_some_and(|remote| remote.tag != body.from) {
                // Either the neighbour restarted the link or this hello is stale. Its reply to ours
                // decides, and must arrive before its first message, which may follow our ack at
                // once.
                replies.push(LinkPayload::Hello(HelloBody { time: link.stamp(micros), ..own }));
            }
            replies.push(LinkPayload::HelloAck(own));
            let datagrams = replies.into_iter().map(|payload| {
                let bytes = link.sign(Datagram { to: body.from, payload });
                Action::Transmit { part, to: from, bytes }
            });
            let datagrams: Vec<_> = datagrams.collect();
            self.actions.extend(datagrams);
        }
        if !is_ours {
            return;
        }
        match payload {
            LinkPayload::Hello(body) => self.confirm_link(part, body, None),
            LinkPayload::HelloAck(body) => {
                let round_trip = self.micros().saturating_sub(body.time);
                self.confirm_link(part, body, Some(Duration::from_micros(round_trip)));
            }
            LinkPayload::Leave(id) => self.close_link(part, Loss::Left, Some(id)),
            LinkPayload::Reliable { number, broadcast, bytes } => {
                self.receive(part, number, ReliableMessage { broadcast, bytes: bytes.into() });
            }
            LinkPayload::Unreliable { .. } if self.is_reader_behind => {}
            LinkPayload::Unreliable { bytes, .. } => {
                let event = Event::Message { part, bytes: bytes.to_vec() };
                self.actions.push(Action::Emit(event));
            }
            LinkPayload::Ack(next) => {
                let now = self.now;
                let side = self.side(part);
                if let Some(round_trip) = side.round_trip() {
                    side.outgoing.acknowledge(next, now, round_trip);
                }
            }
        }
    }

    /// Handles a hello or ack with our tag. It proves that the neighbour receives our datagrams, so
    /// the link is up.
    fn confirm_link(&mut self, part: Part, body: HelloBody, round_trip: Option<Duration>) {
        let now = self.now;
        let side = self.side(part);
        let was_up = side.is_up();
        let Some(link) = side.link() else { return };
        let peer = Arc::clone(&link.peer);
        if !link.confirm(body, round_trip, now) {
            return;
        }
        side.outgoing.restart();
        side.stun.stop();
        self.renew_leave_id();
        if was_up {
            let event = Event::Down { part, why: Loss::Restarted };
            self.actions.push(Action::Emit(event));
        }
        self.actions.push(Action::Emit(Event::Up { part, peer }));
        self.clear_unreachable(part);
    }

    /// Buffers a reliable message, and delivers all that are now in order.
    fn receive(&mut self, part: Part, number: u32, message: ReliableMessage) {
        let now = self.now;
        // After leaving, acknowledge nothing, so that the sender keeps it for its next neighbour.
        let is_accepting = self.side(part).is_up() && self.shutdown.is_open();
        let Some(link) = self.side(part).link().filter(|_| is_accepting) else { return };
        if link.received.put(number, message) {
            link.mark_alive(now);
        }
        self.deliver(part, true);
    }

    /// Delivers, forwards and acknowledges received messages as far as the queues allow.
    pub(super) fn deliver(&mut self, part: Part, must_acknowledge: bool) {
        let (now, forwards, reads) = (self.now, self.forwards_from(part), !self.is_reader_behind);
        let (side, other) = match part {
            Part::Tail => (&mut self.tail, &mut self.head),
            Part::Head => (&mut self.head, &mut self.tail),
        };
        let Some(link) = side.link() else { return };
        let before = link.received.next();
        // Accept a broadcast only if it can be forwarded; otherwise the neighbour retransmits it. A
        // slow link thus applies backpressure upstream instead of losing messages.
        while let Some(message) = link.received.take(|message| {
            reads && (message.broadcast.is_none() || (forwards && other.has_capacity(now)))
        }) {
            let Some(broadcast) = message.broadcast else {
                let event = Event::Message { part, bytes: message.bytes.to_vec() };
                self.actions.push(Action::Emit(event));
                continue;
            };
            if broadcast.origin != self.broadcast.origin && is_new(&mut self.seen, broadcast) {
                let event = Event::Broadcast { part, bytes: message.bytes.to_vec() };
                self.actions.push(Action::Emit(event));
                other.enqueue(message, None, now);
            }
        }
        let next = link.received.next();
        if must_acknowledge || next != before {
            self.transmit(part, LinkPayload::Ack(next));
        }
    }

    /// Closes the link. The neighbour is notified in case it is alive, so that both request a
    /// repair under the same id.
    pub(super) fn close_link(&mut self, part: Part, why: Loss, id: Option<LeaveId>) {
        let now = self.now;
        let random_id = LeaveId((self.rng)());
        let side = self.side(part);
        let Some(link) = side.link() else { return };
        let (remote, was_stable) = (link.remote, now >= link.since + STABLE_AFTER);
        let id = id.or(remote.map(|remote| remote.leave_id)).unwrap_or(random_id);
        if why != Loss::Left {
            self.transmit(part, LinkPayload::Leave(id));
        }
        let side = self.side(part);
        side.handle_link_lost(id, now);
        // A neighbour that leaves right after joining may be an attacker causing churn, so only a
        // stable link resets the backoff.
        if was_stable {
            side.connector.reset();
        }
        self.renew_leave_id();
        self.discover_at = now;
        if remote.is_some() {
            self.note_link_loss();
            self.actions.push(Action::Emit(Event::Down { part, why }));
        }
    }

    /// Renews the leave id and announces it at once: an id pairs two sockets only once, and both
    /// neighbours must hold the same one.
    fn renew_leave_id(&mut self) {
        self.leave_id = LeaveId((self.rng)());
        for side in [&mut self.tail, &mut self.head] {
            side.link().into_iter().for_each(|link| link.send_hello_now(self.now));
        }
    }

    /// Sends one side's due STUN requests, hellos and reliable messages, and handles its timeouts.
    pub(super) fn drive_link(&mut self, part: Part) {
        let (now, micros, leave_id) = (self.now, self.micros(), self.leave_id);
        let side = self.side(part);
        let stun_request = side.stun.poll_transmit(now);
        let round_trip = side.round_trip();
        let own = side.stun.address();
        if let Some(link) = side.link() {
            let (due, from) = (link.handle_timeout(now), link.local_tag);
            match due {
                LinkTimer::SendHello => {
                    let time = link.stamp(micros);
                    let silent = link.seems_unreachable().then(|| Arc::clone(&link.peer));
                    self.transmit(part, LinkPayload::Hello(HelloBody { from, leave_id, time }));
                    if let Some((peer, own)) = silent.zip(own) {
                        self.report_no_response(part, &peer, own.ip());
                    }
                }
                LinkTimer::Pending => {}
                LinkTimer::Expired => return self.close_link(part, Loss::Silent, None),
            }
        }
        if let Some((to, bytes)) = stun_request {
            self.actions.push(Action::Transmit { part, to, bytes });
        }
        let side = self.side(part);
        let Some(round_trip) = round_trip else {
            return side.outgoing.expire(now);
        };
        if side.outgoing.is_stalled(now) {
            return self.close_link(part, Loss::Silent, None);
        }
        for (number, ReliableMessage { broadcast, bytes }) in
            side.outgoing.poll_transmit(now, round_trip)
        {
            self.transmit(part, LinkPayload::Reliable { number, broadcast, bytes: &bytes });
        }
    }
}

/// Records a broadcast, and returns whether it is new.
fn is_new(seen: &mut Vec<BroadcastId>, broadcast: BroadcastId) -> bool {
    let known = seen.iter().position(|known| known.origin == broadcast.origin);
    if known.is_some_and(|at| seen[at].count >= broadcast.count) {
        return false;
    }
    if let Some(at) = known.or((seen.len() == ORIGINS_MAX).then_some(0)) {
        seen.remove(at);
    }
    seen.push(broadcast);
    true
}
