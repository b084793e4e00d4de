//! Reliable messages that are acknowledged only by the next neighbour. The `Chain` API uses them,
//! and so does all reliable traffic with legacy neighbours. Unlike a message in a log, such a
//! message is lost if a node crashes after acknowledging it and before forwarding it.
//!
//! # Invariants
//!
//! Every queued message is either acknowledged by a neighbour or counted as undelivered. The
//! exception is a broadcast at an end of the chain, where nobody is left to receive it: it counts
//! as undelivered only if it is this node's own and has reached no node at all.

use super::{Messaging, MessagingEvent, side::SideLink, timing::REFRESH_INTERVAL};
use crate::{
    base::{
        clock::Instant,
        ids::{Part, PartExt as _, Sides},
    },
    client::{
        core::{
            bound::TableBound,
            channel::LinkChannels,
            queue::{DeliveryReceipt, ReliableMessage},
        },
        event::Trouble,
        node_event::NodeEvent,
    },
    wire::{direct::LogLength, link::BroadcastId, multicast::MessageLogId, v2::client::Beyond},
};

/// The most senders whose latest broadcast is remembered in order to drop duplicates.
const ORIGINS_MAX: TableBound = TableBound::new(256, 4);

/// The gap that strict mode delivers in place of a hop-by-hop message whose sender is unverified.
const REFUSED: NodeEvent = NodeEvent::Gap { from: None, messages: 1 };

/// A position in the send queues of tail and head. A flush does not wait for later messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FlushMark(Sides<u64>);

impl Messaging {
    /// Queues a broadcast of the earlier API, which each neighbour acknowledges and passes on.
    pub(crate) fn broadcast_hop_by_hop(&mut self, bytes: &[u8]) {
        self.broadcast.count += 1;
        let message = ReliableMessage { broadcast: Some(self.broadcast), bytes: bytes.into() };
        let receipt = Some(DeliveryReceipt::default());
        for side in self.sides.iter_mut() {
            side.enqueue(message.clone(), receipt.clone(), self.now);
        }
    }

    /// Queues a message for one neighbour.
    pub(crate) fn send_to_neighbour(&mut self, part: Part, bytes: &[u8]) {
        let message = ReliableMessage { broadcast: None, bytes: bytes.into() };
        self.sides[part].enqueue(message, None, self.now);
    }

    /// Returns whether the application may send one more message hop by hop.
    pub(crate) fn has_capacity(&self) -> bool {
        self.sides.iter().all(|side| side.has_capacity(self.now))
    }

    /// Delivers, forwards and acknowledges received messages as far as the queues allow.
    pub(super) fn accept_messages(&mut self, part: Part, links: &mut impl LinkChannels) {
        let now = self.now;
        let forwards = self.forwards_from(part);
        let own_origins = [self.broadcast.origin, self.reliable.transport.logs.own_log().0];
        // Only an encrypted link is read no faster than the event queue has room. A legacy link's
        // window is too small to flood the application in one burst.
        let SideLink::Up { is_encrypted: is_paced } = self.sides[part].link else { return };
        let is_strict = self.reliable.transport.keyring.is_strict;
        let mut has_accepted = false;
        // Accept a broadcast only if it can be forwarded. A slow link thus applies backpressure
        // upstream instead of losing messages.
        while !self.reader.is_behind
            && (!is_paced || !self.reader.is_full() || self.reader.is_stalled)
            && let Some(message) = links.take_message(part.into(), |message| {
                if message.broadcast.is_some() {
                    return forwards && self.sides[part.opposite()].has_capacity(now);
                }
                let sender = self.sides[part].neighbour_id.filter(|_| !self.reader.is_stalled);
                sender.is_none_or(|sender| self.newcomers.admits(sender, None, now))
            })
        {
            has_accepted = true;
            self.reader.take(message.bytes.len());
            let bytes = message.bytes.to_vec();
            match message.broadcast {
                None if is_strict && self.neighbour_key(part).is_none() => self.deliver(REFUSED),
                None => self.deliver_from_neighbour(part, bytes, true),
                Some(id) if !own_origins.contains(&id.origin) && is_new(&mut self.seen, id) => {
                    self.deliver_broadcast(id, bytes, part);
                    self.sides[part.opposite()].enqueue(message, None, now);
                }
                Some(_) => {}
            }
        }
        links.acknowledge(part.into(), has_accepted);
    }

    fn deliver_broadcast(&mut self, id: BroadcastId, bytes: Vec<u8>, part: Part) {
        let log = MessageLogId(id.origin);
        // A broadcast from a log continues hop by hop once it meets a legacy node. A shortcut
        // around that node may have delivered the same broadcast already.
        if self.reliable.transport.logs.handle_hop_by_hop(log, id.count) {
            return;
        }
        if self.reliable.transport.keyring.is_strict {
            return self.deliver(REFUSED);
        }
        self.reliable.receiving.handle_hop_by_hop(
            &mut self.reliable.transport,
            log,
            LogLength(id.count),
        );
        self.deliver(NodeEvent::Message {
            from: None,
            key: None,
            bytes,
            is_broadcast: true,
            is_reliable: true,
            part: Some(part),
        });
    }

    /// Returns whether broadcasts from this side are accepted. A closing node must drain its
    /// queues, so it leaves new broadcasts with the neighbour, which sends them again after the
    /// chain is repaired.
    fn forwards_from(&self, part: Part) -> bool {
        let onward = &self.sides[part.opposite()];
        // Two closing neighbours that refused each other's broadcasts would deadlock. So a node
        // keeps accepting from its tail neighbour for as long as it has messages for that
        // neighbour.
        let yields = part == Part::Tail && !self.sides[Part::Tail].outgoing.is_empty();
        self.alone_by.is_none() || onward.beyond == Beyond::End || yields
    }

    /// Returns whether a closing node has no hop-by-hop message left to wait for. A node without
    /// links keeps its messages until `alone_by`, in case a newcomer arrives.
    pub(super) fn are_queues_drained(&self, alone_by: Instant) -> bool {
        let sides = &self.sides;
        let awaits_newcomer = self.now < alone_by
            && sides.iter().all(|side| !side.is_up())
            && sides.iter().any(|side| !side.outgoing.is_empty());
        !awaits_newcomer && !sides.iter().any(|it| it.is_flushing(it.outgoing.end(), self.now))
    }

    pub(crate) fn flush_mark(&self) -> FlushMark {
        FlushMark(self.sides.map(|side| side.outgoing.end()))
    }

    /// Returns whether a flush of the messages before the mark has finished waiting. Undelivered
    /// messages are then dropped, so that none arrives after it was reported as undelivered.
    pub(crate) fn try_flush(&mut self, FlushMark(ends): FlushMark) -> bool {
        if Part::BOTH.into_iter().any(|part| self.sides[part].is_flushing(ends[part], self.now)) {
            return false;
        }
        for part in Part::BOTH {
            self.sides[part].outgoing.abandon(ends[part]);
        }
        self.count_dropped();
        true
    }

    /// Gives up all reliable messages that are still queued, and counts them as failed. It is
    /// called when the node has ended.
    pub(crate) fn abandon_queues(&mut self) {
        let now = self.now;
        self.reliable.sending.abandon(&mut self.reliable.transport);
        for side in self.sides.iter_mut() {
            let end = side.outgoing.end();
            let was_flushing = side.is_flushing(end, now);
            side.outgoing.restart();
            side.outgoing.abandon(end);
            side.count_dropped(was_flushing);
        }
        self.count_dropped();
    }

    /// Returns how many messages the tail side and the head side have dropped since the last call.
    pub(crate) fn take_undelivered(&mut self) -> [u64; 2] {
        Part::BOTH.map(|part| std::mem::take(&mut self.sides[part].undelivered))
    }

    fn count_dropped(&mut self) {
        for part in Part::BOTH {
            let is_in_chain = self.sides[part.opposite()].is_up();
            let side = &mut self.sides[part];
            // If the break on this side may be the end of the chain, the broadcasts dropped there
            // may have had no recipient. They are counted only once a node turns out to be beyond
            // it.
            side.count_dropped(!(side.may_be_end() && is_in_chain));
        }
    }

    /// Emits an event for dropped messages, for applications that never flush.
    pub(super) fn report_dropped(&mut self) {
        self.count_dropped();
        let now = self.now;
        for part in Part::BOTH {
            let side = &mut self.sides[part];
            if side.unreported == 0 || side.report_at.is_some_and(|at| now < at) {
                continue;
            }
            side.report_at = Some(now + REFRESH_INTERVAL);
            let count = std::mem::take(&mut side.unreported);
            let text = format!("no {part} neighbour answered in time; messages dropped: {count}");
            let trouble = Trouble::of_side(Trouble::UNDELIVERED, part, text);
            self.events.push_back(MessagingEvent::Undelivered(trouble));
        }
    }
}

/// Records a broadcast, and returns whether it is new.
pub(super) fn is_new(seen: &mut Vec<BroadcastId>, broadcast: BroadcastId) -> bool {
    let known = seen.iter().position(|known| known.origin == broadcast.origin);
    if known.is_some_and(|at| seen[at].count >= broadcast.count) {
        return false;
    }
    if let Some(at) = known.or((seen.len() == ORIGINS_MAX.get()).then_some(0)) {
        seen.remove(at);
    }
    seen.push(broadcast);
    true
}
