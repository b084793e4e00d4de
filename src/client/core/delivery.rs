//! Accounts for reliable messages: each is acknowledged by a neighbour or counted as undelivered.
//! A broadcast that reaches an end of the chain has no addressee left, and is neither,
//! unless it never left the node that sent it.

use std::{sync::Arc, time::Duration};

use super::{Core, PARTS};
use crate::{
    base::ids::{Part, Sides},
    client::event::Trouble,
    wire::v2::client::Beyond,
};

/// Least time between two events about dropped messages.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A position in the send queues of tail and head. A flush does not wait for later messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FlushMark(Sides<u64>);

impl Core {
    pub(crate) fn flush_mark(&self) -> FlushMark {
        FlushMark(self.sides.map(|side| side.outgoing.end()))
    }

    /// Returns whether nothing before the mark is worth waiting for. What is left is then dropped,
    /// so that a message that was reported as undelivered does not arrive later.
    pub(crate) fn try_flush(&mut self, FlushMark(ends): FlushMark) -> bool {
        if PARTS.into_iter().any(|part| self.sides[part].is_flushing(ends[part], self.now)) {
            return false;
        }
        for part in PARTS {
            self.sides[part].outgoing.abandon(ends[part]);
        }
        self.count_dropped();
        true
    }

    /// Counts all that is still queued when the node has ended.
    pub(crate) fn abandon_queues(&mut self) {
        let now = self.now;
        self.multicast.abandon();
        for side in self.sides.iter_mut() {
            let end = side.outgoing.end();
            let was_flushing = side.is_flushing(end, now);
            side.outgoing.restart();
            side.outgoing.abandon(end);
            side.count_dropped(was_flushing);
        }
        self.count_dropped();
    }

    /// Returns the undelivered messages of tail and head since the last call.
    pub(crate) fn take_undelivered(&mut self) -> [u64; 2] {
        PARTS.map(|part| std::mem::take(&mut self.sides[part].undelivered))
    }

    fn count_dropped(&mut self) {
        for part in PARTS {
            let is_in_chain = self.sides[part.opposite()].is_up();
            let side = &mut self.sides[part];
            // Broadcasts into such a gap only count once a node turns out to be behind it.
            side.count_dropped(!(side.may_be_end() && is_in_chain));
        }
    }

    /// Emits an event for dropped messages, for applications that never flush.
    pub(super) fn report_dropped(&mut self) {
        self.count_dropped();
        let now = self.now;
        for part in PARTS {
            let side = &mut self.sides[part];
            if side.unreported == 0 || side.report_at.is_some_and(|at| now < at) {
                continue;
            }
            side.report_at = Some(now + REPORT_INTERVAL);
            let count = std::mem::take(&mut side.unreported);
            let text = format!("no {part} neighbour answered in time; messages dropped: {count}");
            self.report(Arc::new(Trouble::of_side(Trouble::UNDELIVERED, part, text)));
        }
    }

    /// Records what the service knows about the chain beyond a side.
    pub(super) fn set_beyond(&mut self, part: Part, beyond: Beyond) {
        self.sides[part].beyond = beyond;
        if beyond == Beyond::End {
            self.sides[part].outgoing.release_broadcasts();
            self.clear_unreachable(part);
        }
    }
}
