//! The node's head or tail side: the state of its link, and whether a neighbour is expected.

use super::{logs::SideMode, timing::REPAIR_TIME};
use crate::{
    base::{clock::Instant, ids::MemberId, limits::LINK_DELIVERY_TIMEOUT},
    wire::v2::client::Beyond,
};

/// The state of the node's head or tail side.
#[derive(Debug)]
pub(super) struct NodeSide {
    pub(super) link: SideLink,
    pub(super) beyond: Beyond,
    /// While the side has no link, a full queue blocks the application only until this time.
    send_deadline: Instant,
    /// While the side has no link, a flush waits for a neighbour only until this time.
    flush_deadline: Instant,
    /// Whether the neighbour that the service last introduced on this side has never answered.
    pub(super) is_unreachable: bool,
}

/// The state of a side's link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SideLink {
    Missing,
    Connecting,
    /// The link is up. It has the id that the service gave the neighbour, if that is well-formed.
    Up(Option<MemberId>),
}

impl NodeSide {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            link: SideLink::Missing,
            beyond: Beyond::Nodes,
            send_deadline: now + LINK_DELIVERY_TIMEOUT,
            flush_deadline: now + LINK_DELIVERY_TIMEOUT,
            is_unreachable: false,
        }
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(self.link, SideLink::Up(_))
    }

    /// Records that the link has ended. If it had been up, the periods begin in which sending and
    /// flushing wait for the chain to be repaired.
    pub(super) fn handle_link_lost(&mut self, now: Instant) {
        if self.is_up() {
            self.send_deadline = now + REPAIR_TIME;
            self.flush_deadline = now + LINK_DELIVERY_TIMEOUT;
        }
        self.link = SideLink::Missing;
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

    /// Returns whether a full queue of messages for the neighbour blocks the application.
    pub(super) fn blocks_sender(&self, now: Instant) -> bool {
        self.expects_neighbour(self.send_deadline, now)
    }

    /// Returns the mode that the link suggests. `may_end` says whether a neighbour that was lost
    /// and never replaced may be taken to have been the last node on this side.
    pub(super) fn mode(&self, may_end: bool, now: Instant) -> SideMode {
        // When the outermost node crashes, the service reports a break that no node will repair.
        let may_be_end = self.beyond == Beyond::Gap && !self.is_unreachable;
        match self.link {
            SideLink::Up(neighbour) => SideMode::Linked(neighbour),
            _ if self.awaits_neighbour(now) => SideMode::Waiting,
            _ if self.beyond == Beyond::End || may_be_end && may_end => SideMode::End,
            SideLink::Missing | SideLink::Connecting => SideMode::Broken,
        }
    }

    /// Returns the times at which one of this side's timeouts expires.
    pub(super) fn deadlines(&self) -> [Option<Instant>; 2] {
        [Some(self.send_deadline), Some(self.flush_deadline)]
    }
}
