//! Decides when a flush is complete, for all messages or for one recipient, and settles what is
//! left when the node ends.

use super::{super::transport::MessageTransport, OutgoingMessages};
use crate::{
    base::ids::MemberId,
    wire::{
        delivery::ADDRESSEE_MAX,
        direct::{LogLength, MessageNumber},
    },
};

/// The progress of a flush for one recipient.
#[derive(Debug)]
pub(crate) struct RecipientFlush {
    to: MemberId,
    /// The flush covers the messages below this number.
    end: MessageNumber,
    /// The part of the log that holds covered messages. It is fixed once they have all left the
    /// recipient's queue, so that later messages cannot prolong the flush.
    logged: Option<LogLength>,
}

impl RecipientFlush {
    /// Begins a flush of the messages to a member among the application's first `count`.
    pub(crate) fn new(to: MemberId, count: u64) -> Self {
        Self { to: to.min(ADDRESSEE_MAX), end: MessageNumber(count), logged: None }
    }
}

impl OutgoingMessages {
    /// Returns whether the application's first `count` messages have all been delivered, or counted
    /// as failed.
    pub(crate) fn try_flush(&mut self, transport: &mut MessageTransport, count: u64) -> bool {
        let end = MessageNumber(count);
        let mut is_queued = self.dispatched < end;
        let mut kept = Vec::new();
        let history = transport.logs.limits.kept_messages();
        for member in &self.active {
            let Some(queue) = self.recipients.get_mut(member).filter(|it| it.has_before(end))
            else {
                continue;
            };
            // A program may exit after a flush, so the other members must then have the backlog of
            // an absent recipient. That is pointless if their history cannot hold it.
            if queue.backlog.is_absent() && !queue.fits(history, self.broadcast_bytes) {
                kept.push(*member);
            } else {
                queue.backlog.hand_over(end);
                is_queued = true;
            }
        }
        let logged = self.logged_before(transport, end);
        let is_complete = !is_queued && transport.logs.try_flush(logged);
        if is_complete {
            kept.into_iter().for_each(|member| self.report_kept(transport, member, end));
        }
        is_complete
    }

    /// Returns the length of the log that holds all logged messages below a number.
    fn logged_before(&self, transport: &MessageTransport, end: MessageNumber) -> LogLength {
        let logged = &self.logged;
        let last = logged.partition_point(|(number, _)| *number < end).checked_sub(1);
        // Pairs are removed from `logged` once they are stable. If no pair is left for this flush,
        // it uses a length that is already stable, so that it never waits for a later message.
        let stable = logged
            .front()
            .map_or(LogLength::ZERO, |(_, end)| transport.logs.stable_count().min(*end));
        last.map_or(stable, |last| logged[last].1)
    }

    /// Like [`Self::try_flush`], for one recipient. It leaves a backlog with this node, and waits
    /// for the recipient of an interrupted transfer.
    pub(crate) fn try_flush_to(
        &mut self,
        transport: &mut MessageTransport,
        flush: &mut RecipientFlush,
    ) -> bool {
        let RecipientFlush { to, end, .. } = *flush;
        let undispatched = end.0.saturating_sub(self.dispatched.0) as usize;
        if self.waiting.iter().take(undispatched).any(|(message, _)| message.to == Some(to)) {
            return false;
        }
        let logged = match self.recipients.get(&to) {
            Some(queue) if !queue.has_before(end) => *flush.logged.get_or_insert(queue.after),
            Some(queue) if queue.backlog.is_absent() => queue.after,
            Some(_) => return false,
            None => *flush.logged.get_or_insert(self.forgotten_after),
        };
        if let Some(queue) = self.recipients.get(&to)
            && (queue.has_before(end) || !transport.logs.is_confirmed_by(to, logged))
            && queue.transfer.is_waiting(transport, to)
        {
            return false;
        }
        let is_complete = transport.logs.try_flush_to(to, logged);
        if is_complete {
            self.report_kept(transport, to, end);
        }
        is_complete
    }

    /// Counts the messages below `end` that stay queued for an absent recipient as not confirmed.
    fn report_kept(&mut self, transport: &mut MessageTransport, to: MemberId, end: MessageNumber) {
        let queued = self.recipients.get_mut(&to).into_iter().flat_map(|it| &mut it.messages);
        for queued in queued.take_while(|it| it.number < end) {
            if !std::mem::replace(&mut queued.message.is_auxiliary, true) {
                transport.logs.outcomes().count_not_confirmed(to);
            }
        }
    }

    /// Returns whether a node that leaves has nothing left to wait for.
    pub(crate) fn try_drain(&mut self, transport: &mut MessageTransport) -> bool {
        let count = self.accepted();
        for member in &self.active {
            if let Some(queue) = self.recipients.get_mut(member) {
                queue.backlog.hand_over(MessageNumber(count));
            }
        }
        self.active.is_empty() && self.try_flush(transport, count) && !transport.logs.owes_receipt()
    }

    /// Gives every unsettled message its final outcome, because the node has ended. An addressed
    /// message that was written to its link may have arrived, so it counts as not confirmed rather
    /// than lost.
    pub(crate) fn abandon(&mut self, transport: &mut MessageTransport) {
        let outcomes = transport.logs.outcomes();
        for (to, queue) in std::mem::take(&mut self.recipients) {
            for queued in queue.messages.iter().filter(|it| !it.message.is_auxiliary) {
                if queued.number < queue.written_until {
                    outcomes.count_not_confirmed(to);
                } else {
                    outcomes.count_lost(to, 1);
                }
            }
        }
        self.dispatched = MessageNumber(self.accepted());
        self.active.clear();
        for (message, _) in std::mem::take(&mut self.waiting) {
            match message.to {
                None => transport.logs.send(message),
                Some(to) => transport.logs.outcomes().count_lost(to, (!message.is_call).into()),
            }
        }
        transport.logs.abandon();
    }
}
