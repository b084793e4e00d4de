//! The node's head or tail side: the state of its link, and its queue of hop-by-hop messages.
//!
//! The queue outlives the link, so the next neighbour gets the messages that the previous neighbour
//! did not acknowledge. While a neighbour is expected, a full queue blocks the application.
//! Otherwise the oldest message is dropped and counted, so a lone node never blocks.

use super::timing::REPAIR_TIME;
use crate::{
    base::{
        clock::Instant,
        ids::MemberId,
        limits::{ALONE_LINGER, LINK_DELIVERY_TIMEOUT},
    },
    client::core::queue::{DeliveryReceipt, ReliableMessage, SendQueue},
    wire::v2::client::Beyond,
};

/// The link state and the hop-by-hop send queue of the node's head or tail side.
#[derive(Debug)]
pub(super) struct NodeSide {
    pub(super) link: SideLink,
    /// The id of the last neighbour whose link came up.
    pub(super) neighbour_id: Option<MemberId>,
    pub(super) outgoing: SendQueue,
    pub(super) beyond: Beyond,
    /// While the side has no link, a full queue blocks the application only until this time.
    send_deadline: Instant,
    /// While the side has no link, a flush waits for a neighbour only until this time.
    flush_deadline: Instant,
    /// Whether the neighbour that the service last introduced on this side has never answered.
    pub(super) is_unreachable: bool,
    /// The number of dropped messages that the next flush will report.
    pub(super) undelivered: u64,
    /// The number of dropped messages that the next status event will report.
    pub(super) unreported: u64,
    /// The earliest time for the next status event about dropped messages, which limits their rate.
    pub(super) report_at: Option<Instant>,
}

/// The state of a side's link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SideLink {
    Missing,
    Connecting,
    /// The link is up. If it is not encrypted, the neighbour is a legacy client, which takes no
    /// part in end-to-end delivery.
    Up {
        is_encrypted: bool,
    },
}

impl NodeSide {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            link: SideLink::Missing,
            neighbour_id: None,
            outgoing: SendQueue::default(),
            beyond: Beyond::Nodes,
            send_deadline: now + LINK_DELIVERY_TIMEOUT,
            flush_deadline: now + LINK_DELIVERY_TIMEOUT,
            is_unreachable: false,
            undelivered: 0,
            unreported: 0,
            report_at: None,
        }
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(self.link, SideLink::Up { .. })
    }

    /// Records that the link has ended. If it had been up, the periods begin in which sending and
    /// flushing wait for the chain to be repaired.
    pub(super) fn handle_link_lost(&mut self, now: Instant) {
        if self.is_up() {
            self.send_deadline = now + REPAIR_TIME;
            self.flush_deadline = now + LINK_DELIVERY_TIMEOUT;
        }
        self.link = SideLink::Missing;
        self.outgoing.restart();
    }

    /// Returns whether this side has a neighbour, or one is worth waiting for.
    fn expects_neighbour(&self, deadline: Instant, now: Instant) -> bool {
        self.is_up()
            || (self.link == SideLink::Connecting && !self.is_unreachable)
            || (self.beyond != Beyond::End && now < deadline)
    }

    /// Returns whether a flush would wait for a neighbour.
    pub(super) fn awaits_neighbour(&self, now: Instant) -> bool {
        self.expects_neighbour(self.flush_deadline, now)
    }

    /// Returns whether the break in the chain on this side may really be the chain's end. When the
    /// outermost node crashes, the service reports a break that no node will ever repair.
    pub(super) fn may_be_end(&self) -> bool {
        self.beyond == Beyond::Gap && !self.is_unreachable
    }

    /// Returns whether a message can be queued. That is always so while no neighbour is expected,
    /// because a full queue then drops its oldest message.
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

    /// Returns whether a flush still has to wait for a message before position `end` of the queue.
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

    /// Adds the messages that the queue has dropped to the counts for the next flush and for the
    /// next status event. A dropped broadcast that has reached some node is a loss only if the
    /// chain continues on this side, so such broadcasts are added only if `with_broadcasts` is set.
    pub(super) fn count_dropped(&mut self, with_broadcasts: bool) {
        let dropped = &mut self.outgoing.dropped;
        let broadcasts = if with_broadcasts { std::mem::take(&mut dropped.broadcasts) } else { 0 };
        let count = std::mem::take(&mut dropped.certain) + broadcasts;
        self.undelivered += count;
        self.unreported += count;
    }

    /// Returns the times at which one of this side's timeouts expires.
    pub(super) fn deadlines(&self) -> [Option<Instant>; 5] {
        let expiry = self.outgoing.expires_at();
        let newcomer = self.newcomer_deadline(self.outgoing.end());
        [Some(self.send_deadline), Some(self.flush_deadline), expiry, newcomer, self.report_at]
    }
}
