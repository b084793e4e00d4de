//! The messages of `send_to_neighbour`. They are for whichever node is the neighbour on one side,
//! cross only that link, and are independent of the logs.
//!
//! While a neighbour is expected, a full queue blocks the application. Otherwise the oldest message
//! is dropped, so a lone node never blocks.
//!
//! # Invariants
//!
//! Every queued message is either acknowledged by a neighbour or counted as lost.

mod queue;

use self::queue::SendQueue;
use super::{Messaging, MessagingEvent, timing::REFRESH_INTERVAL};
use crate::{
    base::{
        clock::Instant,
        ids::{Part, PartExt as _, Sides},
    },
    client::{
        core::channel::{LinkChannels, NeighbourMessage},
        event::Trouble,
        node_event::NodeEvent,
    },
};

/// A position in the send queues of tail and head. A flush does not wait for later messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FlushMark(Sides<u64>);

/// The messages for the neighbour on one side, and the reports about their losses.
#[derive(Debug, Default)]
pub(super) struct NeighbourOutbox {
    pub(super) queue: SendQueue,
    /// The number of dropped messages that the next status event will report.
    unreported: u64,
    /// The earliest time for that event, which limits their rate.
    report_at: Option<Instant>,
}

impl NeighbourOutbox {
    pub(super) fn deadlines(&self) -> [Option<Instant>; 2] {
        [self.queue.expires_at(), self.report_at]
    }
}

impl Messaging {
    pub(crate) fn send_to_neighbour(&mut self, part: Part, bytes: Vec<u8>) {
        let queue = &mut self.outboxes[part].queue;
        queue.push(bytes, self.now);
        if !self.sides[part].blocks_sender(self.now) {
            queue.trim();
        }
    }

    /// Returns whether the application may send one more message to a neighbour.
    pub(crate) fn has_capacity(&self) -> bool {
        Part::BOTH.into_iter().all(|part| {
            self.outboxes[part].queue.has_capacity() || !self.sides[part].blocks_sender(self.now)
        })
    }

    /// Delivers and acknowledges a neighbour's messages, as far as the event queue has room.
    pub(super) fn receive_from_neighbour(&mut self, part: Part, links: &mut impl LinkChannels) {
        if let Some(acked) = links.poll_ack(part) {
            self.outboxes[part].queue.acknowledge(acked, self.now);
        }
        // The certificate takes another stream, so a message can overtake it.
        let peer = self.reliable.transport.peers.get(part.into());
        let Some(peer) = peer.filter(|peer| peer.has_presented()) else { return };
        let sender = peer.certificate.as_ref().map(|it| (it.member, it.keys.signing));
        // A stalled reader loses the messages, because the neighbour would drop a stalled link.
        let is_stalled = self.reader.is_stalled;
        while (!self.reader.is_full() || is_stalled)
            && let Some(message) = links.take_message(part, || {
                is_stalled || sender.is_none_or(|it| self.newcomers.admits(it.0, None, self.now))
            })
        {
            let (NeighbourMessage::Payload(bytes), Some((from, key))) = (message, sender) else {
                self.reader.take(0);
                self.deliver(NodeEvent::Gap { from: None, messages: 1 });
                continue;
            };
            self.reader.take(bytes.len());
            self.deliver(NodeEvent::Message {
                from: Some(from),
                key: Some(key),
                bytes,
                is_broadcast: false,
                is_reliable: true,
                part: Some(part),
            });
        }
    }

    /// Writes the queued messages to a neighbour's link, as far as it has room.
    pub(super) fn write_to_neighbour(&mut self, part: Part, links: &mut impl LinkChannels) {
        let queue = &mut self.outboxes[part].queue;
        let Some(window) = links.window(part) else { return };
        queue.set_window(window);
        queue.send_with(self.now, |bytes| links.send_message(part, bytes));
        if queue.is_stalled(self.now) {
            self.events.push_back(MessagingEvent::Stalled { part });
        }
    }

    /// Returns whether a flush still has to wait for a message before the mark.
    fn is_flushing(&self, FlushMark(ends): FlushMark) -> bool {
        Part::BOTH.into_iter().any(|part| {
            self.outboxes[part].queue.holds(ends[part])
                && self.sides[part].awaits_neighbour(self.now)
        })
    }

    /// Returns whether a closing node has no message for a neighbour left to wait for. A node
    /// without links keeps its messages until `alone_by`, in case a newcomer arrives.
    pub(super) fn are_queues_drained(&self, alone_by: Instant) -> bool {
        let awaits_newcomer = self.now < alone_by
            && self.sides.iter().all(|side| !side.is_up())
            && self.outboxes.iter().any(|outbox| !outbox.queue.is_empty());
        !awaits_newcomer && !self.is_flushing(self.flush_mark())
    }

    pub(crate) fn flush_mark(&self) -> FlushMark {
        FlushMark(self.outboxes.map(|outbox| outbox.queue.end()))
    }

    /// Returns whether a flush of the messages before the mark has finished waiting. Undelivered
    /// messages are then dropped, so that none arrives after it was reported as lost.
    pub(crate) fn try_flush(&mut self, mark: FlushMark) -> bool {
        if self.is_flushing(mark) {
            return false;
        }
        for part in Part::BOTH {
            self.outboxes[part].queue.abandon(mark.0[part]);
        }
        self.count_dropped();
        true
    }

    /// Counts all queued messages as lost, because the node has ended.
    pub(super) fn abandon_outboxes(&mut self) {
        for NeighbourOutbox { queue, .. } in self.outboxes.iter_mut() {
            queue.restart();
            queue.abandon(queue.end());
        }
        self.count_dropped();
    }

    fn count_dropped(&mut self) {
        for outbox in self.outboxes.iter_mut() {
            let count = outbox.queue.take_dropped();
            outbox.unreported += count;
            self.reliable.transport.logs.losses().lost += count;
        }
    }

    /// Drops the messages that have waited too long for a link, and emits an event about dropped
    /// messages, for applications that never flush.
    pub(super) fn expire_outboxes(&mut self) {
        let now = self.now;
        for part in Part::BOTH.into_iter().filter(|part| !self.sides[*part].is_up()) {
            self.outboxes[part].queue.expire(now);
        }
        self.count_dropped();
        for part in Part::BOTH {
            let outbox = &mut self.outboxes[part];
            if outbox.unreported == 0 || outbox.report_at.is_some_and(|at| now < at) {
                continue;
            }
            outbox.report_at = Some(now + REFRESH_INTERVAL);
            let count = std::mem::take(&mut outbox.unreported);
            let text = format!("no {part} neighbour answered in time; messages dropped: {count}");
            let trouble = Trouble::of_side(Trouble::UNDELIVERED, part, text);
            self.events.push_back(MessagingEvent::Undelivered(trouble));
        }
    }
}
