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
use super::{LinkEvent, LinkProtocol, Links, spec::LinkSpec};
use crate::{
    base::clock::Instant,
    client::{
        core::{
            action::Action,
            channel::LinkId,
            network::{NetworkView, likely_cause},
            queue::{ReliableMessage, SendQueue},
        },
        event::{Loss, PeerInfo},
    },
    wire::link::{Datagram, HelloBody, LinkPayload, Tag},
};

impl Links {
    /// Starts a link in this protocol to a peer that the service introduced.
    pub(super) fn open_datagram(&mut self, spec: LinkSpec, peer: PeerInfo) {
        let id = spec.id;
        let peer = Arc::new(peer);
        if self.key.is_weak_with(&peer.key.0) {
            if self.info(id).is_none() {
                self.abandon(id);
                let cause = "its X25519 key gives an all-zero secret".to_owned();
                self.events.push_back(LinkEvent::Unreachable { id, peer, cause });
            }
            return;
        }
        if let Some(link) = self.table.datagram(id)
            && link.peer.socket == peer.socket
            && (link.peer.key == peer.key || link.link_key.is_none() || peer.key.0.is_empty())
        {
            // A repeated introduction, perhaps with more details. An existing link keeps its key.
            link.peer = peer;
            return;
        }
        // The service is authoritative: the new neighbour was introduced too, and is waiting.
        self.close(id, Loss::Replaced);
        // 0 stands for an unknown tag.
        let link = PeerLink::new(peer, Tag((self.rng)() as u64 | 1), &self.key, self.now);
        self.insert(spec, LinkProtocol::Datagram(Box::new(link)));
    }

    /// Handles a datagram from the address of this link's peer.
    pub(super) fn handle_link_datagram(&mut self, spec: LinkSpec, from: SocketAddr, bytes: &[u8]) {
        let LinkSpec { id, socket, .. } = spec;
        let now = self.now;
        let micros = self.micros();
        let leave_id = self.leave_id;
        let Some(link) = self.table.datagram(id) else { return };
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
            self.actions.extend(replies.into_iter().map(|payload| {
                let bytes = link.sign(Datagram { to: body.from, payload });
                Action::Transmit { socket, to: from, bytes }
            }));
        }
        if !is_ours {
            return;
        }
        match payload {
            LinkPayload::Hello(body) => return self.confirm(id, body, None),
            LinkPayload::HelloAck(body) => {
                let round_trip = Duration::from_micros(micros.saturating_sub(body.time));
                return self.confirm(id, body, Some(round_trip));
            }
            LinkPayload::Leave(repair_id) => {
                return self.end(id, Loss::Left, Some(repair_id), None);
            }
            _ if link.remote.is_none() => return,
            LinkPayload::Reliable { number, broadcast, bytes } => {
                if link.received.put(number, ReliableMessage { broadcast, bytes: bytes.into() }) {
                    link.mark_alive(now);
                }
                link.owes_ack = true;
            }
            LinkPayload::Unreliable { bytes, .. } => link.unreliable = Some(bytes.to_vec()),
            LinkPayload::Ack(next) => link.ack = Some(next),
        }
        self.events.push_back(LinkEvent::Readable { id });
    }

    /// Handles a hello or ack with our tag. It proves that the neighbour receives our datagrams, so
    /// the link is up.
    fn confirm(&mut self, id: LinkId, body: HelloBody, round_trip: Option<Duration>) {
        let Some(link) = self.table.datagram(id) else { return };
        let was_up = link.remote.is_some();
        if !link.confirm(body, round_trip, self.now) {
            return;
        }
        self.renew_leave_id();
        if was_up {
            self.events.push_back(LinkEvent::Restarted { id });
        }
        self.report_up(id);
    }

    /// Sends a datagram to a link's peer, if the link speaks this protocol.
    pub(super) fn send_payload(&mut self, id: LinkId, payload: LinkPayload<'_>) {
        let (Some(spec), Some(link)) = (self.table.spec(id), self.table.datagram(id)) else {
            return;
        };
        // Until the neighbour's tag is known, it would accept only hellos and their replies.
        if link.remote.is_some()
            || matches!(payload, LinkPayload::HelloAck(_) | LinkPayload::Hello(_))
        {
            let bytes = link.sign(Datagram { to: link.tag(), payload });
            self.actions.push(Action::Transmit {
                socket: spec.socket,
                to: link.peer.socket,
                bytes,
            });
        }
    }

    /// Sends the hello and the reliable messages that are due, and handles a silent neighbour.
    pub(super) fn transmit_datagrams(&mut self, spec: LinkSpec, network: &NetworkView<'_>) {
        let id = spec.id;
        let micros = self.micros();
        let leave_id = self.leave_id;
        let Some(link) = self.table.datagram(id) else { return };
        let due = std::mem::take(&mut link.due);
        match link.handle_timeout(self.now) {
            LinkTimer::SendHello => {
                let from = link.local_tag;
                let time = link.stamp(micros);
                if let Some(own) = network.sockets[spec.socket].address
                    && link.seems_unreachable()
                {
                    let peer = Arc::clone(&link.peer);
                    let cause = likely_cause(own.ip(), peer.socket.ip()).to_owned();
                    self.events.push_back(LinkEvent::Unreachable { id, peer, cause });
                }
                self.send_payload(id, LinkPayload::Hello(HelloBody { from, leave_id, time }));
            }
            LinkTimer::Pending => {}
            LinkTimer::Expired => return self.close(id, Loss::Silent),
        }
        for (number, ReliableMessage { broadcast, bytes }) in due {
            self.send_payload(id, LinkPayload::Reliable { number, broadcast, bytes: &bytes });
        }
    }

    /// Returns the microseconds since the node started.
    pub(in crate::client::core) fn micros(&self) -> u64 {
        u64::try_from(self.now.duration_since(self.started_at).as_micros()).unwrap_or(u64::MAX)
    }
}

impl PeerLink {
    pub(super) fn read_acks(&mut self, queue: &mut SendQueue, now: Instant) {
        if let Some((next, remote)) = self.ack.take().zip(self.remote) {
            self.window.acknowledge(queue, next, now, remote.round_trip);
        }
    }

    /// Takes the messages that are due. They wait for the hello that brings the other end up.
    pub(super) fn send_messages(&mut self, queue: &mut SendQueue, now: Instant) {
        if let Some(remote) = self.remote {
            self.due.extend(self.window.poll_transmit(queue, now, remote.round_trip));
        }
    }

    /// Returns the acknowledgement to send, if one is due.
    pub(super) fn poll_ack(&mut self, has_accepted: bool) -> Option<LinkPayload<'static>> {
        let is_due = std::mem::take(&mut self.owes_ack) || has_accepted;
        is_due.then(|| LinkPayload::Ack(self.received.next()))
    }

    /// Numbers an unreliable message, unless the link is too congested for it.
    pub(super) fn unreliable_payload<'a>(&mut self, bytes: &'a [u8]) -> Option<LinkPayload<'a>> {
        if self.is_congested() {
            return None;
        }
        let number = self.next_unreliable_number();
        Some(LinkPayload::Unreliable { number, bytes })
    }
}
