//! Restores each sender's order across the two paths, its log and a link.
//!
//! An addressed message that overtakes the log waits on its link. If the log overtakes an addressed
//! message, a barrier in the log says so, and the log's later messages are *parked* here until the
//! addressed message arrives.
//!
//! The node keeps reading and acknowledging the log while it parks messages. If the link fails, the
//! awaited message comes through the log itself, behind the barrier, so a node that stopped at the
//! barrier would never get it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem::take,
    ops::Range,
    sync::Arc,
};

use super::super::{clock::LocalTime, logs::ENTRY_OVERHEAD_BYTES};
use crate::{
    base::{
        ids::{MemberId, Part},
        keys::MemberKey,
    },
    client::core::channel::LinkId,
    wire::{
        certificate::MemberCertificate,
        delivery::MessageLogId,
        direct::{LogLength, MessageNumber, MessageOrder},
    },
};

/// A message for the application, whose sender is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ArrivedMessage {
    pub(crate) from: MemberId,
    pub(crate) key: MemberKey,
    pub(crate) bytes: Vec<u8>,
    pub(crate) is_broadcast: bool,
    pub(crate) is_call: bool,
    pub(crate) part: Option<Part>,
}

impl ArrivedMessage {
    pub(super) fn addressed(
        sender: &MemberCertificate,
        bytes: Vec<u8>,
        is_call: bool,
        part: Option<Part>,
    ) -> Self {
        let (from, key) = (sender.member, sender.keys.signing);
        Self { from, key, bytes, is_broadcast: false, is_call, part }
    }
}

/// An event of reliable delivery for the application: a message or a gap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReaderEvent {
    Message(ArrivedMessage),
    /// This node has missed up to `messages` messages of one sender.
    Gap {
        from: Option<MemberId>,
        messages: u64,
    },
}

#[derive(Debug)]
pub(super) enum Parked {
    Barrier {
        number: MessageNumber,
        signer: Arc<MemberCertificate>,
        since: LocalTime,
        may_be_older: bool,
    },
    Event(ReaderEvent),
}

impl Parked {
    fn cost(&self) -> usize {
        let Self::Event(ReaderEvent::Message(message)) = self else { return ENTRY_OVERHEAD_BYTES };
        ENTRY_OVERHEAD_BYTES + message.bytes.len()
    }
}

/// The ordering state for the messages of one sending process.
#[derive(Debug, Default)]
pub(super) struct SenderOrder {
    pub(super) member: Option<MemberId>,
    /// All addressed messages below this number have been delivered or given up.
    pub(super) next: MessageNumber,
    /// The latest run of addressed messages that were given up. If one of them still arrives, its
    /// sender is told that it was lost.
    pub(super) lost: Range<MessageNumber>,
    /// A message from a link has been delivered ahead of the log up to this length. Messages from
    /// that part of the log would now be out of order, and are dropped.
    pub(super) overtaken: LogLength,
    /// The barriers and the events held back behind them, in log order. Each is paired with the
    /// log's length up to and including it.
    pub(super) parked: VecDeque<(LogLength, Parked)>,
    /// Where in the sender's log the latest broadcast ends that the application has been given, as
    /// a number of messages. An addressed message from before it is too late to be delivered.
    broadcast_at: LogLength,
    /// Where in the sender's log the latest gap ends that the application has been given, as a
    /// number of messages.
    gap_at: LogLength,
    /// The size of a gap that was reported ahead of the last addressed message, although its
    /// messages were sent later. It is reported again where it belongs.
    early_gap: u64,
    /// The log's length at the end of its latest hole, which may have held the message that an
    /// earlier barrier waits for.
    pub(super) hole_end: LogLength,
    /// Until when such a barrier waits for a further sign that the sender still has messages for
    /// this node: a probe, an envelope, or a message on a link.
    pub(super) expected_until: LocalTime,
    /// The number of missed messages that are reported only before the sender's next message.
    deferred: u64,
    /// The first part of an envelope that was split over two log messages, with the log length at
    /// which the second part is expected.
    pub(super) envelope: Option<(LogLength, Vec<u8>)>,
    /// When to tell the store again that this sender's log is in use.
    pub(super) next_touch_at: LocalTime,
    /// Whether a message of the log has been shown to be no replay.
    pub(super) is_fresh: bool,
    /// When an addressed message from this sender was last arriving, or waiting, on a link.
    pub(super) heard_at: LocalTime,
    /// When a piece of such a message last showed that the sender was running.
    pub(super) alive_at: LocalTime,
    pub(super) signed_at: Option<u64>,
}

/// The messages that have reached this node and have not been given to the application yet.
#[derive(Debug, Default)]
pub(crate) struct IncomingMessages {
    pub(super) senders: BTreeMap<MessageLogId, SenderOrder>,
    /// The senders that have a barrier or messages parked.
    pub(super) parking: BTreeSet<MessageLogId>,
    pub(super) parked_bytes: usize,
    /// The events that are in their final order, and wait for room in the application's queue.
    pub(super) ready: VecDeque<ReaderEvent>,
    /// For each sender, the missed messages that are not in `ready` yet. They are added up here, so
    /// that consecutive losses become a single gap event.
    pub(super) gaps: BTreeMap<MessageLogId, (Option<MemberId>, u64)>,
    /// The links that may still have an addressed message to read in this turn.
    pub(super) unread_links: VecDeque<LinkId>,
    /// When this node was last unable to receive, because it was paused or its application's queue
    /// was full. Waits for a sender count from then, since the delay was not the sender's fault.
    pub(super) resumed_at: LocalTime,
}

impl IncomingMessages {
    /// Releases a message or gap from a log to the application, and records its place in the log.
    fn emit_logged(&mut self, log: MessageLogId, count: LogLength, arrival: ReaderEvent) {
        let sender = self.senders.entry(log).or_default();
        match arrival {
            ReaderEvent::Gap { from, messages } => {
                sender.gap_at = count;
                return self.add_gap(log, from, messages);
            }
            ReaderEvent::Message(ref it) if it.is_broadcast => sender.broadcast_at = count,
            ReaderEvent::Message(_) => {}
        }
        self.emit(log, arrival);
    }

    /// Releases an addressed message to the application.
    ///
    /// If a hole has hidden the message's barrier, the hole's gap has overtaken the message.
    /// Dropping the message for that would let one missed broadcast destroy a whole backlog.
    pub(super) fn emit_addressed(
        &mut self,
        log: MessageLogId,
        order: MessageOrder,
        message: ArrivedMessage,
    ) {
        let is_parking = self.parking.contains(&log);
        let sender = self.senders.entry(log).or_default();
        // No message can be missing between consecutive numbers.
        if sender.next == order.number {
            sender.early_gap = 0;
        } else if order.follows < order.after && order.after <= sender.hole_end && is_parking {
            // The hole may have held the previous message, and its own gap is still parked.
            sender.early_gap = sender.early_gap.max(order.number.0 - sender.next.0);
        }
        sender.next = order.number.next();
        let early_gap = sender.gap_at.0.saturating_sub(order.precedes.0);
        self.emit(log, ReaderEvent::Message(message));
        self.senders.entry(log).or_default().early_gap = early_gap;
    }

    /// Queues an event for the application, after any gap that is pending for the same sender.
    fn emit(&mut self, log: MessageLogId, arrival: ReaderEvent) {
        if let Some(sender) = self.senders.get_mut(&log)
            && let messages @ 1.. =
                take(&mut sender.deferred).saturating_add(take(&mut sender.early_gap))
        {
            let from = sender.member;
            self.add_gap(log, from, messages);
        }
        if let Some((from, messages)) = self.gaps.remove(&log) {
            self.ready.push_back(ReaderEvent::Gap { from, messages });
        }
        self.ready.push_back(arrival);
    }

    pub(super) fn add_gap(&mut self, log: MessageLogId, from: Option<MemberId>, messages: u64) {
        let (_, total) = self.gaps.entry(log).or_insert((from, 0));
        *total = total.saturating_add(messages);
    }

    /// Holds a sender's pending gap back until that sender's next message.
    pub(super) fn defer_gap(&mut self, log: MessageLogId) {
        if let Some((sender, (_, messages))) =
            self.senders.get_mut(&log).zip(self.gaps.remove(&log))
        {
            sender.deferred = sender.deferred.saturating_add(messages);
        }
    }

    /// Takes a barrier, message or gap from a log. A barrier is parked, and so is everything that
    /// follows a parked barrier. Other events are released to the application.
    pub(super) fn pass(&mut self, log: MessageLogId, count: LogLength, item: Parked) {
        let is_parking = self.parking.contains(&log);
        match (item, self.senders.get_mut(&log)) {
            (Parked::Event(arrival), _) if !is_parking => self.emit_logged(log, count, arrival),
            (item, Some(sender)) => {
                self.parked_bytes += item.cost();
                sender.parked.push_back((count, item));
                self.parking.insert(log);
            }
            (_, None) => {}
        }
    }

    /// Gives up the addressed messages up to a number, which their sender has dropped, and the
    /// barriers that await no later message.
    pub(super) fn withdraw(&mut self, log: MessageLogId, withdrawn: MessageNumber) {
        let Some(sender) = self.senders.get(&log) else { return };
        let last = sender.parked.iter().rfind(
            |(_, item)| matches!(item, Parked::Barrier { number, .. } if *number <= withdrawn),
        );
        self.release(log, last.map_or(LogLength::ZERO, |(count, _)| *count));
        if let Some(sender) = self.senders.get_mut(&log).filter(|it| it.next <= withdrawn) {
            let messages = sender.unsettled_up_to(withdrawn);
            sender.lose_until(withdrawn.next());
            let from = sender.member;
            self.add_gap(log, from, messages);
        }
    }

    /// Releases a sender's parked events, up to the first barrier whose message is still missing.
    /// Barriers among the log's first `forced` messages stop waiting, and become gaps if their
    /// message is missing.
    pub(super) fn release(&mut self, log: MessageLogId, forced: LogLength) {
        while let Some(sender) = self.senders.get_mut(&log).filter(|_| self.parking.contains(&log))
        {
            let next = sender.next;
            let may_pass = |(count, item): &mut (LogLength, Parked)| {
                *count <= forced
                    || !matches!(item, Parked::Barrier { number, .. } if next <= *number)
            };
            let Some((count, item)) = sender.parked.pop_front_if(may_pass) else { return };
            if sender.parked.is_empty() {
                sender.parked = VecDeque::new();
                self.parking.remove(&log);
            }
            self.parked_bytes -= item.cost();
            match item {
                Parked::Event(arrival) => self.emit_logged(log, count, arrival),
                Parked::Barrier { number, .. } if next <= number => {
                    let messages = sender.unsettled_up_to(number);
                    sender.lose_until(number.next());
                    let from = sender.member;
                    self.add_gap(log, from, messages);
                }
                Parked::Barrier { .. } => {}
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn check_invariants(&self) {
        let parking = self.senders.iter().filter(|(_, sender)| !sender.parked.is_empty());
        assert!(parking.clone().map(|(log, _)| log).eq(&self.parking));
        let parked = parking.flat_map(|(_, sender)| &sender.parked);
        assert_eq!(parked.map(|(_, item)| item.cost()).sum::<usize>(), self.parked_bytes);
    }
}

impl SenderOrder {
    /// Returns whether an addressed message is too late to be delivered in order, because the
    /// application has had a later broadcast from the log. That happens when this node never saw
    /// the barrier for the message.
    pub(super) fn has_passed(&self, order: MessageOrder) -> bool {
        self.broadcast_at > order.follows
    }

    /// Returns whether a message is too late although no gap can have hidden its barrier. The
    /// barrier must then predate this process, so the message is not owed and causes no gap.
    pub(super) fn has_skipped(&self, order: MessageOrder) -> bool {
        self.has_passed(order) && self.gap_at <= order.follows
    }

    /// Returns an upper bound on the unsettled messages up to and including a number. The sender's
    /// broadcasts and its messages to other members have numbers too.
    fn unsettled_up_to(&self, number: MessageNumber) -> u64 {
        number.next().0 - self.next.0
    }

    /// Marks all unsettled addressed messages with numbers below `next` as lost.
    pub(super) fn lose_until(&mut self, next: MessageNumber) {
        let start = if self.lost.end == self.next { self.lost.start } else { self.next };
        self.lost = start..next;
        self.next = next;
    }
}
