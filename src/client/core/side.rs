//! One side of a node: its socket's address, its neighbour or how it asks for one, and what waits
//! for the neighbour.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    connector::Inquiry,
    link::{
        state::Partner,
        window::{DeliveryReceipt, Parcel, SendWindow},
    },
    stun::Mirror,
};
use crate::{
    base::limits::LINK_DELIVERY_TIMEOUT,
    client::event::{Neighbour, Trouble},
    wire::{link::LeaveId, v2::client::Beyond},
};

/// The time in which most repairs bring the next neighbour. No message is given up meanwhile: the
/// application waits instead.
const REPAIR_TIME: Duration = Duration::from_secs(5);

/// The time for which a node that is alone keeps its last messages for a newcomer.
pub(super) const ALONE_LINGER: Duration = Duration::from_secs(2);

/// One side of the node.
#[derive(Debug)]
pub(super) struct Half {
    pub(super) state: HalfState,
    pub(super) outgoing: SendWindow,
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
    pub(super) mirror: Mirror,
    /// For its RECONNECTs.
    pub(super) inquiry: Inquiry,
    /// The number of the last word on this side by protocol 2.
    pub(super) link: u64,
    /// Whether the service has yet to say what this side is, by the present call.
    pub(super) awaits_word: bool,
    /// Before that, no further partner is reported as lost.
    pub(super) lost_again_at: Option<Instant>,
}

/// The state of a side, from which its questions to the service follow; see [`super`].
#[derive(Debug)]
pub(super) enum HalfState {
    Joining,
    Linked(Box<Partner>),
    Lost(LeaveId),
}

impl Half {
    pub(super) fn new(port: u16, now: Instant) -> Self {
        let (mirror, inquiry) = (Mirror::new(port), Inquiry::default());
        let (state, outgoing) = (HalfState::Joining, SendWindow::default());
        Self {
            state,
            outgoing,
            beyond: Beyond::Nodes,
            send_deadline: now + LINK_DELIVERY_TIMEOUT,
            flush_deadline: now + LINK_DELIVERY_TIMEOUT,
            unreachable: None,
            undelivered: 0,
            unreported: 0,
            report_at: None,
            mirror,
            inquiry,
            link: 0,
            awaits_word: false,
            lost_again_at: None,
        }
    }

    pub(super) fn partner(&mut self) -> Option<&mut Partner> {
        match &mut self.state {
            HalfState::Linked(partner) => Some(partner),
            HalfState::Joining | HalfState::Lost(_) => None,
        }
    }

    pub(super) fn is_linked(&self) -> bool {
        matches!(self.state, HalfState::Linked(_))
    }

    pub(super) fn neighbour(&self) -> Neighbour {
        let HalfState::Linked(partner) = &self.state else { return Neighbour::Missing };
        let peer = Arc::clone(&partner.peer);
        match partner.known {
            Some(known) => Neighbour::Up { peer, round_trip: known.round_trip },
            None => Neighbour::Greeted { peer },
        }
    }

    /// Returns the time of the neighbour's last answer, if it answers.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        let HalfState::Linked(partner) = &self.state else { return None };
        Some(partner.known?.round_trip)
    }

    pub(super) fn is_up(&self) -> bool {
        self.round_trip().is_some()
    }

    /// Ends the link. If it was up, senders and flushes now wait for the repair.
    pub(super) fn handle_link_lost(&mut self, id: LeaveId, now: Instant) {
        if self.is_up() {
            self.send_deadline = now + REPAIR_TIME;
            self.flush_deadline = now + LINK_DELIVERY_TIMEOUT;
        }
        self.state = HalfState::Lost(id);
        self.outgoing.restart();
    }

    /// Returns whether this side has a neighbour, or one is worth waiting for.
    fn expects_neighbour(&self, deadline: Instant, now: Instant) -> bool {
        self.is_up()
            || (self.is_linked() && self.unreachable.is_none())
            || (self.beyond != Beyond::End && now < deadline)
    }

    /// Returns whether a message can wait here. While no neighbour is to be expected it always can:
    /// the oldest goes.
    pub(super) fn has_room(&self, now: Instant) -> bool {
        self.outgoing.has_room() || !self.expects_neighbour(self.send_deadline, now)
    }

    pub(super) fn enqueue(
        &mut self,
        parcel: Parcel,
        receipt: Option<DeliveryReceipt>,
        now: Instant,
    ) {
        let has_addressee = parcel.cast.is_none() || self.beyond != Beyond::End;
        self.outgoing.push(parcel, receipt, has_addressee, now);
        if !self.expects_neighbour(self.send_deadline, now) {
            self.outgoing.trim();
        }
    }

    /// Returns whether a flush has to wait for messages before this position.
    pub(super) fn is_flushing(&self, end: u64, now: Instant) -> bool {
        if self.is_up() {
            return self.outgoing.holds(end);
        }
        self.outgoing.is_pending(end) && self.expects_neighbour(self.flush_deadline, now)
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
