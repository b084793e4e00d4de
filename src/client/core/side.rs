//! The state of a node's head or tail: its public address, its link or pending repair, and its send
//! queue.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    connector::Connector,
    link::{
        NeighbourLink,
        datagram::state::PeerLink,
        ice::IceLink,
        queue::{DeliveryReceipt, ReliableMessage, SendQueue},
        quic::QuicTransport,
    },
    stun::StunClient,
};
use crate::{
    base::{
        ids::MemberId,
        limits::{ALONE_LINGER, LINK_DELIVERY_TIMEOUT},
    },
    client::event::{LinkInfo, Neighbour, Trouble},
    wire::{link::LeaveId, v2::client::Beyond},
};

/// Most repairs finish within this time, so until then a full queue blocks the sender instead of
/// dropping messages.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);

/// One side of the node.
#[derive(Debug)]
pub(super) struct NodeSide {
    pub(super) state: NodeSideState,
    /// When the current or last link was introduced.
    pub(super) linked_at: Instant,
    /// The id of the last neighbour whose link came up.
    pub(super) neighbour_id: Option<MemberId>,
    pub(super) outgoing: SendQueue,
    pub(super) beyond: Beyond,
    /// The end of the wait for the first or next neighbour: for senders, and for a flush.
    send_deadline: Instant,
    flush_deadline: Instant,
    /// Set while the last neighbour that was introduced has never answered.
    pub(super) unreachable: Option<Arc<Trouble>>,
    /// Dropped messages for the next flush, and for the next event, which waits for `report_at`.
    pub(super) undelivered: u64,
    pub(super) unreported: u64,
    pub(super) report_at: Option<Instant>,
    pub(super) stun: StunClient,
    /// The connection for legacy RECONNECT requests.
    pub(super) connector: Connector,
    /// The `link` number of the latest protocol 2 update for this side.
    pub(super) link_number: u64,
    /// Whether the current connection has yet to deliver an update for this side.
    pub(super) awaits_update: bool,
    /// The earliest time for the next LOST.
    pub(super) next_lost_at: Option<Instant>,
}

/// The state of a side, which determines its requests to the service; see [`super`].
#[derive(Debug)]
pub(super) enum NodeSideState {
    Joining,
    Linked(NeighbourLink),
    Lost(LeaveId),
}

impl NodeSide {
    pub(super) fn new(port: u16, now: Instant) -> Self {
        let (stun, connector) = (StunClient::new(port), Connector::default());
        let (state, outgoing) = (NodeSideState::Joining, SendQueue::default());
        Self {
            state,
            linked_at: now,
            neighbour_id: None,
            outgoing,
            beyond: Beyond::Nodes,
            send_deadline: now + LINK_DELIVERY_TIMEOUT,
            flush_deadline: now + LINK_DELIVERY_TIMEOUT,
            unreachable: None,
            undelivered: 0,
            unreported: 0,
            report_at: None,
            stun,
            connector,
            link_number: 0,
            awaits_update: false,
            next_lost_at: None,
        }
    }

    pub(super) fn start_link(&mut self, link: NeighbourLink, now: Instant) {
        (self.state, self.linked_at) = (NodeSideState::Linked(link), now);
    }

    pub(super) fn link(&mut self) -> Option<&mut NeighbourLink> {
        match &mut self.state {
            NodeSideState::Linked(link) => Some(link),
            NodeSideState::Joining | NodeSideState::Lost(_) => None,
        }
    }

    pub(super) fn datagram_link(&mut self) -> Option<&mut PeerLink> {
        self.datagram_link_and_queue().map(|(link, _)| link)
    }

    pub(super) fn datagram_link_and_queue(&mut self) -> Option<(&mut PeerLink, &mut SendQueue)> {
        let NodeSideState::Linked(NeighbourLink::Datagram(link)) = &mut self.state else {
            return None;
        };
        Some((link, &mut self.outgoing))
    }

    pub(super) fn ice_link(&mut self) -> Option<&mut IceLink> {
        self.ice_link_and_queue().map(|(link, _)| link)
    }

    pub(super) fn ice_link_and_queue(&mut self) -> Option<(&mut IceLink, &mut SendQueue)> {
        let NodeSideState::Linked(NeighbourLink::Ice(link)) = &mut self.state else { return None };
        Some((link, &mut self.outgoing))
    }

    /// Returns the transport, if an encrypted link is up.
    pub(super) fn open_transport(&mut self) -> Option<&mut QuicTransport> {
        self.ice_link()?.open_transport()
    }

    pub(super) fn link_info(&self) -> Option<LinkInfo> {
        let NodeSideState::Linked(link) = &self.state else { return None };
        link.info()
    }

    /// Returns whether STUN must keep the announced address fresh, because no link does.
    pub(super) fn needs_discovery(&self) -> bool {
        match &self.state {
            NodeSideState::Linked(NeighbourLink::Datagram(_)) => false,
            NodeSideState::Linked(NeighbourLink::Ice(link)) => link.bypasses_announced_address(),
            NodeSideState::Joining | NodeSideState::Lost(_) => true,
        }
    }

    pub(super) fn is_linked(&self) -> bool {
        matches!(self.state, NodeSideState::Linked(_))
    }

    pub(super) fn neighbour(&self) -> Neighbour {
        let NodeSideState::Linked(link) = &self.state else { return Neighbour::Missing };
        let peer = Arc::clone(link.peer());
        match link.round_trip() {
            Some(round_trip) => Neighbour::Up { peer, round_trip },
            None => Neighbour::Greeted { peer },
        }
    }

    /// Returns the latest round-trip time, if the link is up.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        let NodeSideState::Linked(link) = &self.state else { return None };
        link.round_trip()
    }

    pub(super) fn is_up(&self) -> bool {
        self.round_trip().is_some()
    }

    /// Ends the link. If it was up, senders and flushes now wait for the repair.
    pub(super) fn handle_link_lost(&mut self, id: LeaveId, now: Instant) {
        if self.is_up() {
            self.send_deadline = now + REPAIR_TIMEOUT;
            self.flush_deadline = now + LINK_DELIVERY_TIMEOUT;
        }
        self.state = NodeSideState::Lost(id);
        self.outgoing.restart();
    }

    /// Returns whether this side has a neighbour, or one is worth waiting for.
    fn expects_neighbour(&self, deadline: Instant, now: Instant) -> bool {
        self.is_up()
            || (self.is_linked() && self.unreachable.is_none())
            || (self.beyond != Beyond::End && now < deadline)
    }

    /// Returns whether a flush would wait for a neighbour.
    pub(super) fn awaits_neighbour(&self, now: Instant) -> bool {
        self.expects_neighbour(self.flush_deadline, now)
    }

    /// Returns whether the gap on this side may be where the chain ends. When the outermost node
    /// crashes, its gap never closes.
    pub(super) fn may_be_end(&self) -> bool {
        self.beyond == Beyond::Gap && self.unreachable.is_none()
    }

    /// Returns whether a message can be queued. That is always so while no neighbour is expected,
    /// because the oldest is then dropped.
    pub(super) fn has_capacity(&self, now: Instant) -> bool {
        self.outgoing.has_capacity() || !self.expects_neighbour(self.send_deadline, now)
    }

    pub(super) fn enqueue(
        &mut self,
        message: ReliableMessage,
        receipt: Option<DeliveryReceipt>,
        now: Instant,
    ) {
        let has_addressee = message.broadcast.is_none() || self.beyond != Beyond::End;
        self.outgoing.push(message, receipt, has_addressee, now);
        if !self.expects_neighbour(self.send_deadline, now) {
            self.outgoing.trim();
        }
    }

    /// Returns whether a flush has to wait for messages before this position.
    pub(super) fn is_flushing(&self, end: u64, now: Instant) -> bool {
        if self.is_up() {
            return self.outgoing.holds(end);
        }
        self.outgoing.is_pending(end) && self.awaits_neighbour(now)
            || self.newcomer_deadline(end).is_some_and(|at| now < at)
    }

    /// Returns until when a flush waits for a newcomer to take broadcasts that reached no node.
    fn newcomer_deadline(&self, end: u64) -> Option<Instant> {
        let since = (self.beyond == Beyond::End).then(|| self.outgoing.unreceived_since(end))??;
        Some(since + ALONE_LINGER)
    }

    pub(super) fn count_dropped(&mut self, with_broadcasts: bool) {
        let dropped = &mut self.outgoing.dropped;
        let broadcasts = if with_broadcasts { std::mem::take(&mut dropped.broadcasts) } else { 0 };
        let count = std::mem::take(&mut dropped.certain) + broadcasts;
        self.undelivered += count;
        self.unreported += count;
    }

    /// Returns the times at which waiting messages need attention.
    pub(super) fn deadlines(&self) -> [Option<Instant>; 5] {
        let expiry = self.outgoing.expires_at();
        let newcomer = self.newcomer_deadline(self.outgoing.end());
        [Some(self.send_deadline), Some(self.flush_deadline), expiry, newcomer, self.report_at]
    }
}
