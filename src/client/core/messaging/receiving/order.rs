//! Restores each sender's order. An addressed message names the part of the log before it, and
//! waits on its link. A barrier in the log names the addressed message before it, and the rest of
//! the log is parked here, because that message may yet come by the log itself.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
};

use super::super::{
    clock::LocalTime,
    logs::{ENTRY_OVERHEAD_BYTES, LogPlace},
};
use crate::{
    base::{
        ids::{MemberId, Part},
        keys::MemberKey,
    },
    client::core::channel::LinkId,
    wire::{
        certificate::MemberCertificate,
        direct::{LogLength, MessageNumber, MessageOrder},
        multicast::MessageLogId,
    },
};

/// A message for the application.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ArrivedMessage {
    pub(crate) from: Option<MemberId>,
    /// Set if it is verified.
    pub(crate) key: Option<MemberKey>,
    pub(crate) bytes: Vec<u8>,
    pub(crate) is_broadcast: bool,
    pub(crate) part: Option<Part>,
    /// Set unless it was sealed or took a link.
    pub(crate) place: Option<LogPlace>,
    /// Whether it has taken a shortcut.
    pub(crate) is_early: bool,
}

/// What the application is given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReaderEvent {
    Message(ArrivedMessage),
    /// At most this many of a sender's messages were missed.
    Gap {
        from: Option<MemberId>,
        messages: u64,
    },
}

#[derive(Debug)]
pub(super) enum Parked {
    Barrier { number: MessageNumber, signer: Option<Arc<MemberCertificate>>, since: LocalTime },
    Event(ReaderEvent),
}

impl Parked {
    fn cost(&self) -> usize {
        let Self::Event(ReaderEvent::Message(message)) = self else { return ENTRY_OVERHEAD_BYTES };
        ENTRY_OVERHEAD_BYTES + message.bytes.len()
    }
}

/// What this node has had of one process.
#[derive(Debug, Default)]
pub(super) struct SenderOrder {
    pub(super) member: Option<MemberId>,
    /// The addressed messages below this number are settled, and these were the last to be lost.
    pub(super) next: MessageNumber,
    pub(super) lost: Range<MessageNumber>,
    /// The log's messages below this have been overtaken, and those below `unowed` predate this
    /// node.
    pub(super) overtaken: LogLength,
    pub(super) unowed: LogLength,
    /// Those below this have come hop by hop, past an older node, or cannot come.
    pub(super) bridged: LogLength,
    /// Each with the number that follows it in the log.
    pub(super) parked: VecDeque<(LogLength, Parked)>,
    /// The length of the log at the last broadcast, and at the last gap, that were passed on.
    broadcast_at: LogLength,
    gap_at: LogLength,
    /// The start of an envelope, and the number of the log's message that has the rest.
    pub(super) envelope: Option<(LogLength, Vec<u8>)>,
    pub(super) active_at: LocalTime,
    /// When a link last brought a piece of its messages.
    pub(super) heard_at: LocalTime,
    pub(super) signed_at: Option<u64>,
}

/// The receiving half of a node.
#[derive(Debug, Default)]
pub(crate) struct IncomingMessages {
    pub(super) senders: BTreeMap<MessageLogId, SenderOrder>,
    /// The senders with parked messages, and the size of those.
    pub(super) parking: BTreeSet<MessageLogId>,
    pub(super) parked_bytes: usize,
    /// In order, and waiting for the reader.
    pub(super) ready: VecDeque<ReaderEvent>,
    /// Missed messages that have no place in `ready` yet.
    pub(super) gaps: BTreeMap<MessageLogId, (Option<MemberId>, u64)>,
    /// The links that may have more in this turn.
    pub(super) unread_links: VecDeque<LinkId>,
    /// When the process last ran again after a pause, or its reader last had no room.
    pub(super) resumed_at: LocalTime,
}

impl IncomingMessages {
    /// Passes on what the log has brought.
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

    pub(super) fn emit(&mut self, log: MessageLogId, arrival: ReaderEvent) {
        if let Some((from, messages)) = self.gaps.remove(&log) {
            self.ready.push_back(ReaderEvent::Gap { from, messages });
        }
        self.ready.push_back(arrival);
    }

    pub(super) fn add_gap(&mut self, log: MessageLogId, from: Option<MemberId>, messages: u64) {
        let (_, total) = self.gaps.entry(log).or_insert((from, 0));
        *total = total.saturating_add(messages);
    }

    /// Takes what the log has brought, and passes it on unless it is behind a barrier.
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

    /// Gives up an addressed message that its sender has dropped, and the barriers that await it.
    pub(super) fn withdraw(&mut self, log: MessageLogId, withdrawn: MessageNumber) {
        let Some(sender) = self.senders.get(&log) else { return };
        let last = sender.parked.iter().rfind(
            |(_, item)| matches!(item, Parked::Barrier { number, .. } if *number <= withdrawn),
        );
        self.release(log, last.map_or(LogLength::ZERO, |(count, _)| *count));
        if let Some(sender) = self.senders.get_mut(&log).filter(|it| it.next <= withdrawn) {
            sender.lose_until(withdrawn.next());
            let from = sender.member;
            self.add_gap(log, from, 1);
        }
    }

    /// Passes on what is no longer behind a barrier. Those among the log's first `forced` messages
    /// give way.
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
                Parked::Barrier { number, signer, .. } if next <= number => {
                    // A forged barrier must not settle messages that are yet to be sent.
                    if signer.is_some() {
                        sender.lose_until(number.next());
                    }
                    let from = sender.member;
                    self.add_gap(log, from, 1);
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
    /// Returns whether the log has gone past an addressed message without its barrier.
    pub(super) fn has_passed(&self, order: MessageOrder) -> bool {
        self.broadcast_at > order.follows || self.gap_at > order.precedes
    }

    /// Returns whether no gap explains that, so that the barrier predates this process.
    pub(super) fn has_skipped(&self, order: MessageOrder) -> bool {
        self.has_passed(order) && self.gap_at <= order.follows
    }

    /// Gives up the addressed messages before this one.
    pub(super) fn lose_until(&mut self, next: MessageNumber) {
        let start = if self.lost.end == self.next { self.lost.start } else { self.next };
        self.lost = start..next;
        self.next = next;
    }
}
