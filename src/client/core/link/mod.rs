//! Links between neighbours. This file has what both link protocols share: starting and ending a
//! link, and delivering and forwarding its messages.
//!
//! - [`ice`]: finds a path to the neighbour, directly or through a [`turn`] relay.
//! - [`quic`]: carries encrypted messages over that path.
//! - [`datagram`]: the unencrypted protocol, for neighbours and services without ICE.
//! - [`queue`]: the messages that no neighbour has accepted yet.

pub(crate) mod datagram;
pub(crate) mod ice;
pub(crate) mod queue;
pub(crate) mod quic;
pub(crate) mod turn;

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use self::{
    datagram::state::PeerLink, ice::IceLink, queue::ReliableMessage, quic::TransportOptions,
};
use super::{Action, Core, connector::STABLE_AFTER};
use crate::{
    base::ids::Part,
    client::{
        event::{Event, LinkInfo, LinkPath, Loss, PeerInfo},
        node_event::NodeEvent,
    },
    wire::link::{BroadcastId, LeaveId, LinkPayload},
};

/// The number of origins tracked for deduplicating broadcasts.
const ORIGINS_MAX: usize = 256;

/// The application's settings for its links.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LinkOptions {
    pub(crate) transport: TransportOptions,
    pub(crate) requires_encryption: bool,
}

/// A link to the neighbour that the service introduced.
#[derive(Debug)]
pub(crate) enum NeighbourLink {
    Datagram(Box<PeerLink>),
    Ice(Box<IceLink>),
}

impl NeighbourLink {
    pub(crate) fn peer(&self) -> &Arc<PeerInfo> {
        match self {
            Self::Datagram(link) => &link.peer,
            Self::Ice(link) => &link.peer,
        }
    }

    /// Returns the latest round-trip time, if the link is up.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        match self {
            Self::Datagram(link) => Some(link.remote?.round_trip),
            Self::Ice(link) => link.round_trip(),
        }
    }

    /// Returns how the link runs, if it is up.
    pub(crate) fn info(&self) -> Option<LinkInfo> {
        match self {
            Self::Datagram(link) => {
                link.remote.map(|_| LinkInfo { path: LinkPath::Direct, is_encrypted: false })
            }
            Self::Ice(link) => link.path().map(|path| LinkInfo { path, is_encrypted: true }),
        }
    }

    /// Checks on the neighbour now, because the service suggests that it is gone.
    pub(crate) fn suspect(&mut self, now: Instant) {
        match self {
            Self::Datagram(link) => link.send_hello_now(now),
            Self::Ice(link) => link.suspect(now),
        }
    }

    /// Handles another introduction of the same neighbour, which `is_new` if it has a new number.
    pub(crate) fn reintroduce(&mut self, is_new: bool, now: Instant) {
        match self {
            Self::Datagram(link) if is_new => link.reset_timeout(now),
            Self::Datagram(_) => {}
            Self::Ice(link) => link.reintroduce(is_new, now),
        }
    }

    pub(crate) fn deadlines(&self) -> Vec<Option<Instant>> {
        match self {
            Self::Datagram(link) => link.deadlines().into(),
            Self::Ice(link) => link.deadlines(),
        }
    }

    /// Takes the next reliable message, if it has arrived and `may_pass`.
    fn take_message(
        &mut self,
        may_pass: impl FnOnce(&ReliableMessage) -> bool,
    ) -> Option<ReliableMessage> {
        match self {
            Self::Datagram(link) => link.received.take(may_pass),
            Self::Ice(link) => link.take_message(may_pass),
        }
    }
}

impl Core {
    pub(super) fn handle_datagram(&mut self, part: Part, from: SocketAddr, bytes: &[u8]) {
        let now = self.now;
        let side = &mut self.sides[part];
        if side.stun.handle_datagram(from, bytes) {
            return;
        }
        match side.link() {
            Some(NeighbourLink::Datagram(_)) => self.handle_link_datagram(part, from, bytes),
            Some(NeighbourLink::Ice(link)) => link.handle_datagram(from, bytes, now),
            None => {}
        }
    }

    pub(super) fn send_unreliable(&mut self, part: Part, bytes: &[u8]) {
        let now = self.now;
        match self.sides[part].link() {
            Some(NeighbourLink::Datagram(_)) => self.send_unreliable_datagram(part, bytes),
            Some(NeighbourLink::Ice(link)) => link.send_unreliable(bytes, now),
            None => {}
        }
    }

    fn report_link_up(&mut self, part: Part) {
        let Some(link) = self.sides[part].link() else { return };
        let peer = Arc::clone(link.peer());
        self.sides[part].neighbour_id = peer.id.parse().ok();
        self.actions.push(Action::Emit(Event::Up { part, peer }));
        self.report_link_info(part);
        self.clear_unreachable(part);
    }

    fn report_link_info(&mut self, part: Part) {
        let event = self.sides[part].link_info().map(|info| NodeEvent::Link { part, info });
        self.actions.extend(event.map(Action::EmitToNode));
    }

    /// Delivers, forwards and acknowledges received messages as far as the queues allow.
    pub(super) fn deliver(&mut self, part: Part, must_acknowledge: bool) {
        let (now, forwards) = (self.now, self.forwards_from(part));
        let own_origins = [self.broadcast.origin, self.multicast.own_log().0];
        let (side, other) = self.sides.with_opposite_mut(part);
        let Some(link) = side.link() else { return };
        // The datagram protocol's small window cannot overrun a reader in one burst.
        let is_paced = matches!(link, NeighbourLink::Ice(_));
        let mut has_accepted = false;
        // Accept a broadcast only if it can be forwarded. A slow link thus applies backpressure
        // upstream instead of losing messages.
        while !self.reader.is_behind
            && (!is_paced || !self.reader.is_full() || self.reader.is_stalled)
            && let Some(message) = link.take_message(|message| {
                message.broadcast.is_none() || (forwards && other.has_capacity(now))
            })
        {
            has_accepted = true;
            self.reader.take(message.bytes.len());
            let bytes = message.bytes.to_vec();
            let Some(broadcast) = message.broadcast else {
                self.actions.push(Action::Emit(Event::Message { part, bytes }));
                continue;
            };
            if !own_origins.contains(&broadcast.origin) && is_new(&mut self.seen, broadcast) {
                self.actions.push(Action::Emit(Event::Broadcast { part, bytes }));
                other.enqueue(message, None, now);
            }
        }
        match link {
            _ if !must_acknowledge && !has_accepted => {}
            NeighbourLink::Datagram(link) => {
                let next = link.received.next();
                self.transmit(part, LinkPayload::Ack(next));
            }
            NeighbourLink::Ice(link) => link.acknowledge(),
        }
    }

    /// Tells the neighbour that the link is closed. The datagram protocol passes it the repair id.
    pub(super) fn send_leave(&mut self, part: Part, id: LeaveId) {
        let now = self.now;
        let side = &mut self.sides[part];
        match side.link() {
            Some(NeighbourLink::Datagram(_)) => self.transmit(part, LinkPayload::Leave(id)),
            Some(NeighbourLink::Ice(link)) => link.close(now, &mut self.actions),
            None => {}
        }
    }

    /// Frees what the link holds at a relay. Every link passes through here before it is dropped.
    pub(super) fn release_link(&mut self, part: Part) {
        let side = &mut self.sides[part];
        if let Some(link) = side.ice_link() {
            link.release_relays(self.now, &mut self.actions);
        }
    }

    /// Closes the link. The neighbour is notified in case it is alive, so that both request a
    /// repair, and under the same id.
    pub(super) fn close_link(&mut self, part: Part, why: Loss, id: Option<LeaveId>) {
        let now = self.now;
        let random_id = LeaveId((self.rng)());
        let side = &mut self.sides[part];
        if !side.is_linked() {
            return;
        }
        let (was_up, was_stable) = (side.is_up(), now >= side.linked_at + STABLE_AFTER);
        let announced_id = side.datagram_link().and_then(|link| Some(link.remote?.leave_id));
        let id = id.or(announced_id).unwrap_or(random_id);
        if !matches!(why, Loss::Left | Loss::Restarted) {
            self.send_leave(part, id);
        }
        self.release_link(part);
        let side = &mut self.sides[part];
        side.handle_link_lost(id, now);
        // A neighbour that leaves right after joining may be an attacker causing churn, so only a
        // stable link resets the backoff.
        if was_stable {
            side.connector.reset();
        }
        self.renew_leave_id();
        self.discover_at = now;
        if was_up {
            self.note_link_loss();
            self.actions.push(Action::Emit(Event::Down { part, why }));
        }
    }

    /// Renews the leave id and announces it at once: an id pairs two sockets only once, and both
    /// neighbours must hold the same one.
    fn renew_leave_id(&mut self) {
        self.leave_id = LeaveId((self.rng)());
        for side in self.sides.iter_mut() {
            side.datagram_link().into_iter().for_each(|link| link.send_hello_now(self.now));
        }
    }

    /// Sends what is due on one side, and handles its timeouts.
    pub(super) fn drive_link(&mut self, part: Part) {
        let now = self.now;
        let stun_request = self.sides[part].stun.poll_transmit(now);
        match self.sides[part].link() {
            Some(NeighbourLink::Datagram(_)) => self.drive_datagram_link(part),
            Some(NeighbourLink::Ice(_)) => self.drive_ice_link(part),
            None => {}
        }
        if let Some((to, bytes)) = stun_request {
            self.actions.push(Action::Transmit { part, to, bytes });
        }
        let side = &mut self.sides[part];
        if !side.is_up() {
            side.outgoing.expire(now);
        } else if side.outgoing.is_stalled(now) {
            self.close_link(part, Loss::Silent, None);
        }
    }
}

/// Records a broadcast, and returns whether it is new.
pub(super) fn is_new(seen: &mut Vec<BroadcastId>, broadcast: BroadcastId) -> bool {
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
