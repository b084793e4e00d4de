//! Keeps a *backlog*, a large amount of messages for a recipient without a link, out of the log.
//!
//! Every member downloads what the log holds for an absent recipient, and gets the sender's later
//! broadcasts only afterwards. So a backlog takes the chain only while *probes* find its recipient
//! there. A probe is a small addressed entry without content, for which the recipient sends a
//! receipt. Otherwise the backlog stays here until its recipient returns, leaves or restarts, or
//! until it is as old as the history's oldest entries. Like the history, a full backlog gives up
//! its oldest messages, because calls wait for an absent member only during a [`super::transfer`].
//!
//! # Invariants
//!
//! No message is dropped silently. The sender counts it as failed, and the last of each dropped run
//! leaves a withdrawal in the log, which is a gap for any process that is owed it.

use super::{
    super::{
        clock::LocalTime,
        logs::WaitingMessage,
        timing::{HISTORY_TIME, TRANSIT_TIME},
        transport::{Keying, MessageTransport},
    },
    OutgoingMessages,
    probe::{BacklogStep, ProbeFinding, auxiliary},
    recipient::{AddressedMessage, RecipientQueue, log_number},
};
use crate::{
    base::ids::MemberId,
    client::core::channel::FrameLinks,
    wire::direct::{ENVELOPE_BYTES, encode_withdrawal},
};

/// Why messages of a backlog are dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DropCause {
    Left,
    /// The recipient has restarted, or the history would not have kept them either.
    Obsolete,
}

impl RecipientQueue {
    /// Counts the oldest messages that were clearly sent before the recipient restarted: the
    /// earlier process was still heard afterwards, or the new process reports a later start.
    fn count_outdated(&self, transport: &MessageTransport, member: MemberId) -> usize {
        let Some(current) = transport.keyring.certificate_of(member) else { return 0 };
        let clocks =
            transport.peers.links_to(member).filter_map(|it| transport.peers.get(it.id)?.clock);
        let started_by = clocks.map(|clock| clock.started_by.minus_drift(transport.now())).min();
        let is_outdated = |queued: &&AddressedMessage| {
            let heard_at = self.heard.filter(|it| Some(it.0) == queued.process).map(|it| it.1);
            queued.process.is_some_and(|process| process != current.log)
                && Some(queued.message.since + TRANSIT_TIME) < started_by.max(heard_at)
        };
        self.messages.iter().take_while(is_outdated).count()
    }

    /// Counts the oldest messages that a full queue drops. They are an eighth of its bytes, so that
    /// a stream of small messages does not log a withdrawal for each message.
    fn count_overflow(&self) -> usize {
        if !self.messages.front().is_some_and(|it| it.permit.is_queue_full()) {
            return 0;
        }
        let mut freed = 0;
        let before_last = self.messages.iter().take_while(|it| {
            freed += it.message.cost();
            freed < self.bytes / 8
        });
        before_last.count() + 1
    }

    /// Returns whether the history can hold the whole queue. `broadcast_bytes` is the sender's
    /// total so far.
    pub(super) fn fits(&self, history: usize, broadcast_bytes: u64) -> bool {
        let bytes = self.bytes + self.messages.len() * ENVELOPE_BYTES;
        self.messages[0].leaves_room(bytes, history, broadcast_bytes)
    }

    /// Counts the oldest messages that are handed over, but that the later messages which are
    /// handed over would push out of the history.
    fn count_excess(&self, history: usize, broadcast_bytes: u64) -> usize {
        if self.fits(history, broadcast_bytes) {
            return 0;
        }
        let handed = self.messages.partition_point(|it| it.number < self.backlog.handed_over);
        let mut bytes = 0;
        let fitting = self.messages.range(..handed).rev().take_while(|it| {
            bytes += it.message.cost() + ENVELOPE_BYTES;
            it.leaves_room(bytes, history, broadcast_bytes)
        });
        handed - fitting.count()
    }
}

impl AddressedMessage {
    /// Returns whether an upload of `bytes` that begins with this message leaves room in the
    /// history for the broadcasts since then. They are newer, but would be evicted first.
    fn leaves_room(&self, bytes: usize, history: usize, broadcast_bytes: u64) -> bool {
        bytes as u64 + broadcast_bytes - self.broadcast_bytes <= history as u64
    }
}

impl OutgoingMessages {
    /// Decides whether the oldest message for a recipient without a link may enter the log.
    pub(super) fn advance_backlog(
        &mut self,
        transport: &mut MessageTransport,
        member: MemberId,
        keying: Keying,
        links: &mut impl FrameLinks,
    ) -> BacklogStep {
        let Some(queue) = self.recipients.get_mut(&member) else { return BacklogStep::Wait };
        // Messages without a key are dropped, so they need no probe. If the recipient has left a
        // node that is alone, the log reports that node's messages as `Alone`.
        let is_alone = transport.logs.is_alone();
        let is_awaited = queue.transfer.is_waiting(transport, member);
        let history = transport.logs.limits.kept_messages();
        if !queue.backlog.check(queue.bytes, &transport.logs)
            || keying == Keying::Keyless
            || is_alone && keying == Keying::Gone
        {
            queue.backlog.forget_probes();
            return BacklogStep::Send;
        }
        let (count, cause) = match keying {
            Keying::Gone => (queue.messages.len(), DropCause::Left),
            Keying::Sealed | Keying::Keyless | Keying::Unknown(_) => {
                (queue.count_outdated(transport, member), DropCause::Obsolete)
            }
        };
        if count > 0 {
            queue.backlog.replaced = queue.messages[0].process.map(|it| (it, transport.now()));
            return self.drop_oldest(transport, member, count, cause);
        }
        let now = transport.now();
        let is_probing =
            queue.backlog.read_probe(&mut transport.logs) && transport.logs.has_neighbour();
        if is_probing {
            // A newcomer that is owed one entry is owed all later broadcasts, so a probe must not
            // be dated after a broadcast that has yet to enter the log.
            let date = self.waiting.front().map_or(now, |(message, _)| message.since);
            queue.backlog.send_probe(member, date, &mut transport.logs);
        }
        if is_alone && !queue.backlog.is_absent() {
            queue.backlog.forget_probes();
            queue.backlog.finding = ProbeFinding::Absent(now);
        }
        let absent_since = match queue.backlog.finding {
            ProbeFinding::Unknown => return BacklogStep::Wait,
            ProbeFinding::Present => return queue.backlog.await_link(member, links, now),
            ProbeFinding::Absent(since) => since,
        };
        if queue.has_before(queue.backlog.handed_over) {
            return match queue.count_excess(history, self.broadcast_bytes) {
                0 => BacklogStep::Send,
                excess => self.drop_oldest(transport, member, excess, DropCause::Obsolete),
            };
        }
        if !is_awaited && let overflow @ 1.. = queue.count_overflow() {
            // A node that is alone burdens nobody, so it moves the overflow to its log's queue,
            // unless that could evict later broadcasts.
            if is_alone && queue.messages[0].broadcast_bytes == self.broadcast_bytes {
                return BacklogStep::Send;
            }
            return self.drop_oldest(transport, member, overflow, DropCause::Obsolete);
        }
        // Messages expire in batches, once for each probe. A node that is alone sends no probes.
        if !is_probing && !is_alone {
            return BacklogStep::Wait;
        }
        self.expire_backlog(transport, member, absent_since)
    }

    /// Reports a backlog whose recipient is absent, and drops the messages that are too old.
    fn expire_backlog(
        &mut self,
        transport: &mut MessageTransport,
        member: MemberId,
        absent_since: LocalTime,
    ) -> BacklogStep {
        let Some(queue) = self.recipients.get_mut(&member) else { return BacklogStep::Wait };
        let now = transport.now();
        // This asks the service, whose answer shows a departure or a restart in a later turn.
        if let Some(process) = transport.keyring.certificate_of(member).cloned() {
            transport.has_ended(&process);
        }
        let untold =
            queue.messages.iter().rev().take_while(|it| queue.backlog.notified <= it.number);
        transport.logs.outcomes().notify_unreached(member, untold.count() as u64, false);
        queue.backlog.notified =
            queue.messages.back().map_or(self.dispatched, |it| it.number.next());
        let is_expired =
            |it: &&AddressedMessage| it.message.since.max(absent_since) + HISTORY_TIME <= now;
        match queue.messages.iter().take_while(is_expired).count() {
            0 => BacklogStep::Wait,
            expired => self.drop_oldest(transport, member, expired, DropCause::Obsolete),
        }
    }

    /// Drops a recipient's oldest `count` messages. The last enters the log as an addressed
    /// withdrawal, and gets its outcome there.
    fn drop_oldest(
        &mut self,
        transport: &mut MessageTransport,
        member: MemberId,
        count: usize,
        cause: DropCause,
    ) -> BacklogStep {
        let logs = &mut transport.logs;
        let queue = &self.recipients[&member];
        let order = queue.order_of(&queue.messages[count - 1], logs);
        let is_named = Some(queue.messages[0].number) <= queue.named;
        let expected_until = logs.expected_until(member);
        let mut dropped =
            Vec::from_iter((0..count).filter_map(|_| Some(self.take_oldest(member)?.message)));
        let bytes = dropped.iter().map(WaitingMessage::cost).sum();
        let Some(WaitingMessage { to, since, is_auxiliary, .. }) = dropped.pop() else {
            return BacklogStep::Wait;
        };
        for message in dropped.iter().filter(|it| !it.is_auxiliary) {
            if cause == DropCause::Left {
                logs.outcomes().count_not_received(member, message.since < expected_until);
            } else {
                logs.outcomes().count_not_confirmed(member);
            }
        }
        // The log reports no auxiliary message, so one that a flush has counted is reported here.
        let given_up = dropped.len() as u64 + u64::from(is_auxiliary);
        logs.outcomes().notify_unreached(member, given_up, true);
        let withdrawal = encode_withdrawal(member, order.number);
        logs.send(WaitingMessage { is_auxiliary, ..auxiliary(to, withdrawal.clone(), since) });
        // A barrier may wait for these messages at a process that is not owed that entry. A
        // broadcast withdrawal would end that wait with a gap, which a restarted recipient must not
        // get, and this node may not know of the restart yet. So that process learns the number
        // from an envelope that it skips.
        if is_named && !log_number(transport, member, order, since) {
            transport.logs.send(auxiliary(None, withdrawal, since));
        }
        let after = self.note_logged(transport, order.number);
        if let Some(queue) = self.recipients.get_mut(&member) {
            queue.after = after;
            // The rest of an interrupted transfer is a backlog too.
            queue.backlog.charge(bytes, &transport.logs);
        }
        BacklogStep::Reroute
    }
}
