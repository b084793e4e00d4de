//! The datagram protocol, for neighbours and services without ICE: hole punching, heartbeats and
//! reliable delivery over plain UDP. It does not encrypt.
//!
//! - [`state`]: hole punching, heartbeats and failure detection for one link.
//! - [`window`]: reliable, ordered delivery, and replay protection.
//! - [`auth`]: key agreement and datagram authentication.
//!
//! [`crate::wire::link`] has the format.

pub(crate) mod auth;
pub(crate) mod state;
mod window;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use self::state::{LinkTimer, PeerLink};
use super::queue::ReliableMessage;
use crate::{
    base::ids::Part,
    client::{
        core::{Action, Core},
        event::{Event, Loss},
    },
    wire::link::{Datagram, HelloBody, LinkPayload},
};

impl Core {
    pub(super) fn handle_link_datagram(&mut self, part: Part, from: SocketAddr, bytes: &[u8]) {
        let (now, micros, leave_id) = (self.now, self.micros(), self.leave_id);
        let own = self.sides[part].stun.address().map(|own| own.ip());
        let Some(link) = self.sides[part].datagram_link().filter(|it| it.is_source(from, own))
        else {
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
            LinkPayload::Unreliable { .. } if self.reader.is_behind => {}
            LinkPayload::Unreliable { bytes, .. } => {
                let event = Event::Message { part, bytes: bytes.to_vec() };
                self.actions.push(Action::Emit(event));
            }
            LinkPayload::Ack(next) => {
                if let Some((link, queue)) = self.sides[part].datagram_link_and_queue()
                    && let Some(remote) = link.remote
                {
                    link.window.acknowledge(queue, next, now, remote.round_trip);
                }
            }
        }
    }

    /// Handles a hello or ack with our tag. It proves that the neighbour receives our datagrams, so
    /// the link is up.
    fn confirm_link(&mut self, part: Part, body: HelloBody, round_trip: Option<Duration>) {
        let now = self.now;
        let side = &mut self.sides[part];
        let was_up = side.is_up();
        let Some(link) = side.datagram_link() else { return };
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
        self.report_link_up(part);
    }

    /// Buffers a reliable message, and delivers all that are now in order.
    fn receive(&mut self, part: Part, number: u32, message: ReliableMessage) {
        let now = self.now;
        // After leaving, acknowledge nothing, so that the sender keeps it for its next neighbour.
        let is_accepting = self.sides[part].is_up() && self.shutdown.is_open();
        let Some(link) = self.sides[part].datagram_link().filter(|_| is_accepting) else { return };
        if link.received.put(number, message) {
            link.mark_alive(now);
        }
        self.deliver(part, true);
    }

    /// Sends a datagram to this side's neighbour, if the link speaks this protocol.
    pub(super) fn transmit(&mut self, part: Part, payload: LinkPayload<'_>) {
        let Some(link) = self.sides[part].datagram_link() else { return };
        // Until the neighbour's tag is known, it would accept only hellos and their replies.
        if link.remote.is_some()
            || matches!(payload, LinkPayload::HelloAck(_) | LinkPayload::Hello(_))
        {
            let bytes = link.sign(Datagram { to: link.tag(), payload });
            let to = link.peer.socket;
            self.actions.push(Action::Transmit { part, to, bytes });
        }
    }

    pub(super) fn send_unreliable_datagram(&mut self, part: Part, bytes: &[u8]) {
        let link = self.sides[part].datagram_link().filter(|link| !link.is_congested());
        if let Some(number) = link.map(PeerLink::next_unreliable_number) {
            self.transmit(part, LinkPayload::Unreliable { number, bytes });
        }
    }

    /// Sends the hellos and reliable messages that are due, and handles a silent neighbour.
    pub(super) fn drive_datagram_link(&mut self, part: Part) {
        let (now, micros, leave_id) = (self.now, self.micros(), self.leave_id);
        let side = &mut self.sides[part];
        let own = side.stun.address();
        let Some(link) = side.datagram_link() else { return };
        match link.handle_timeout(now) {
            LinkTimer::SendHello => {
                let (from, time) = (link.local_tag, link.stamp(micros));
                let silent = link.seems_unreachable().then(|| Arc::clone(&link.peer));
                self.transmit(part, LinkPayload::Hello(HelloBody { from, leave_id, time }));
                if let Some((peer, own)) = silent.zip(own) {
                    self.report_no_response(part, &peer, own.ip());
                }
            }
            LinkTimer::Pending => {}
            LinkTimer::Expired => return self.close_link(part, Loss::Silent, None),
        }
        let Some((link, queue)) = self.sides[part].datagram_link_and_queue() else { return };
        let Some(remote) = link.remote else { return };
        for (number, ReliableMessage { broadcast, bytes }) in
            link.window.poll_transmit(queue, now, remote.round_trip)
        {
            self.transmit(part, LinkPayload::Reliable { number, broadcast, bytes: &bytes });
        }
    }

    /// Returns the microseconds since the node started.
    pub(in crate::client::core) fn micros(&self) -> u64 {
        u64::try_from(self.now.duration_since(self.started_at).as_micros()).unwrap_or(u64::MAX)
    }
}
