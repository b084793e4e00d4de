//! Works out which of this node's messages have failed, and why, for the next flush to report.
//!
//! A definite loss is counted immediately. Two other cases stay open, because the message may still
//! arrive: a message *in doubt*, whose acknowledgement timed out, and an *unmet* message, which is
//! addressed and became stable without a receipt. A flush reports an open case only if no
//! confirmation has come by then, so a short absence of a member causes no false alarm.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

use super::super::{
    LocalTime,
    store::{LossSnapshot, UnmetMessage},
    timing::ANSWER_WAIT,
};
use crate::{
    base::ids::MemberId,
    client::node_event::NodeEvent,
    wire::delivery::{ADDRESSEE_MAX, LogOffset, add_run},
};

/// The most unmet messages that are tracked. Beyond it the oldest is counted as not confirmed, and
/// a late receipt can no longer clear it.
const UNMET_MAX: usize = 65_536;
/// The most recipients that are named in a tally, or that have a query or an event pending.
const RECIPIENTS_MAX: usize = 1024;

/// Counts of this node's messages that are not known to have reached all their recipients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LossTally {
    /// Messages that at least one recipient has definitely missed.
    pub(crate) lost: u64,
    /// Addressed messages whose recipient is no longer in the chain, or never was.
    pub(crate) not_received: u64,
    /// Messages whose delivery was not confirmed in time, but that may still arrive.
    pub(crate) not_confirmed: u64,
    /// Messages that were dropped because the chain had no other member.
    pub(crate) alone: u64,
    /// How many of `not_received` were sent so close to their recipient's departure that the sender
    /// could not have known of it.
    pub(crate) just_left: u64,
    /// For each recipient, how many of its messages were not received or not confirmed. Messages
    /// that are counted in `just_left` are excluded.
    pub(crate) addressees: BTreeMap<MemberId, u64>,
}

impl LossTally {
    pub(crate) fn add(&mut self, other: Self) {
        self.lost = self.lost.saturating_add(other.lost);
        self.not_received += other.not_received;
        self.not_confirmed = self.not_confirmed.saturating_add(other.not_confirmed);
        self.alone += other.alone;
        self.just_left += other.just_left;
        other.addressees.into_iter().for_each(|(to, count)| self.add_recipient(to, count));
    }

    fn add_recipient(&mut self, to: MemberId, count: u64) {
        if self.addressees.len() < RECIPIENTS_MAX || self.addressees.contains_key(&to) {
            *self.addressees.entry(to).or_default() += count;
        }
    }

    fn add_unmet(&mut self, to: MemberId) {
        self.not_confirmed += 1;
        self.add_recipient(to, 1);
    }
}

/// The failures of addressed messages, by recipient.
#[derive(Debug, Default)]
pub(crate) struct RecipientLosses {
    /// Each tally, with the value of `changes` at its last change.
    tallies: BTreeMap<MemberId, (LossTally, u64)>,
    changes: u64,
}

impl RecipientLosses {
    /// Most programs never ask for these tallies. To make room, a recipient that has left is
    /// forgotten, or else the recipient whose last failure is the oldest.
    fn of(&mut self, to: MemberId) -> &mut LossTally {
        if self.tallies.len() >= 4 * RECIPIENTS_MAX && !self.tallies.contains_key(&to) {
            let oldest = self.tallies.iter().min_by_key(|(_, (it, at))| (it.not_received == 0, at));
            oldest.map(|(id, _)| *id).and_then(|id| self.tallies.remove(&id));
        }
        self.changes += 1;
        let (tally, changed_at) = self.tallies.entry(to).or_default();
        *changed_at = self.changes;
        tally
    }

    pub(crate) fn add(&mut self, other: Self) {
        other.tallies.into_iter().for_each(|(to, (tally, _))| self.of(to).add(tally));
    }

    pub(crate) fn take(&mut self, to: MemberId) -> LossTally {
        self.tallies.remove(&to.min(ADDRESSEE_MAX)).unwrap_or_default().0
    }
}

/// The failures of this node's messages that are counted, and the cases that are still open.
#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    tally: LossTally,
    /// The failures in `tally` that concern addressed messages, counted again by recipient.
    by_recipient: RecipientLosses,
    /// The recipient and the time of the call of each recent addressed message, by its number. A
    /// loss report has only numbers. The date in the log may be later than the call, because a
    /// message that has waited for a neighbour is dated anew.
    addressed: BTreeMap<u64, (MemberId, LocalTime)>,
    /// The numbers of recent auxiliary messages that have a receipt.
    received: BTreeSet<u64>,
    /// The recipient and the time of the call of each stable addressed message that has no receipt,
    /// by the position of its last chunk.
    unmet: BTreeMap<LogOffset, (MemberId, LocalTime)>,
    /// The recipients to ask the service about, each with the position of the unmet message that
    /// raised the question.
    questions: VecDeque<(MemberId, LogOffset)>,
    /// Since when the first of `questions` has been waiting for the service's answer.
    waiting_since: LocalTime,
    notices: VecDeque<NodeEvent>,
    /// Whether the application reads the notices.
    pub(crate) is_watched: bool,
    /// The recipient of each message that a notice has called unreached for now, and the time of
    /// that notice. Unlike in `unmet`, the message stays here after a flush has reported it.
    awaited: BTreeMap<LogOffset, (MemberId, LocalTime)>,
    /// The numbers of recent log messages that the protocol made, such as barriers. They are left
    /// out of all counts, because the application did not send them.
    auxiliary: BTreeSet<u64>,
    /// The messages whose acknowledgement timed out, and that have been neither confirmed nor
    /// reported by a flush since.
    doubted: Range<u64>,
    /// The latest run of message numbers that was counted as definitely lost.
    missed: Range<u64>,
    /// The loss report has been processed up to this message number. The store repeats the whole
    /// report on every change, and no message must be counted twice.
    counted_lost: u64,
}

impl Outcomes {
    pub(super) fn tally(&mut self) -> &mut LossTally {
        &mut self.tally
    }

    pub(crate) fn take_recipient_losses(&mut self) -> RecipientLosses {
        std::mem::take(&mut self.by_recipient)
    }

    pub(crate) fn count_lost(&mut self, to: MemberId, messages: u64) {
        if messages > 0 {
            self.tally.lost += messages;
            self.by_recipient.of(to).lost += messages;
        }
    }

    pub(crate) fn count_not_confirmed(&mut self, to: MemberId) {
        self.tally.add_unmet(to);
        self.by_recipient.of(to).add_unmet(to);
    }

    /// Counts a message whose recipient has left. `is_expected` if the node could not have known
    /// that when it sent the message, which is normal when members quit together.
    pub(crate) fn count_not_received(&mut self, to: MemberId, is_expected: bool) {
        for tally in [&mut self.tally, self.by_recipient.of(to)] {
            tally.not_received += 1;
            if is_expected {
                tally.just_left += 1;
            } else {
                tally.add_recipient(to, 1);
            }
        }
    }

    /// Queues an `Unreached` event for the application.
    pub(crate) fn notify_unreached(&mut self, to: MemberId, messages: u64, is_final: bool) {
        if messages > 0 && self.notices.len() < RECIPIENTS_MAX {
            self.notices.push_back(NodeEvent::Unreached { to, messages, is_final });
        }
    }

    /// Returns whether an auxiliary message has found its recipient. A node that takes no messages
    /// answers with a loss report for that one message instead of a receipt.
    pub(crate) fn is_answered(&self, number: u64) -> bool {
        self.received.contains(&number) || self.missed.end == number + 1
    }

    pub(super) fn mark_addressed(&mut self, number: u64, to: MemberId, called_at: LocalTime) {
        self.addressed.insert(number, (to, called_at));
        if self.addressed.len() > UNMET_MAX {
            self.addressed.pop_first();
        }
    }

    pub(super) fn poll_notice(&mut self) -> Option<NodeEvent> {
        self.notices.pop_front()
    }

    pub(super) fn mark_auxiliary(&mut self, number: u64) {
        self.auxiliary.insert(number);
        if self.auxiliary.len() > UNMET_MAX {
            self.auxiliary.pop_first();
        }
    }

    /// Returns the number of the application's messages in a range.
    fn count(&self, numbers: Range<u64>) -> u64 {
        numbers.end - numbers.start - self.auxiliary.range(numbers).count() as u64
    }

    /// Processes the part of the loss report for this node's log that has not been seen before.
    /// Definite losses go into the tally, and messages in doubt are remembered.
    pub(super) fn count_losses(&mut self, log: &LossSnapshot) {
        let end = log.lost.end.min(log.end + 1);
        let start = log.lost.start.max(self.counted_lost).min(end);
        let doubt = log.doubt.clamp(start, end);
        // Doubts about messages that were already stable are ignored. A member that returns from an
        // absence may raise them, although all members that were present have acknowledged.
        let first = start.max(log.stable);
        if first < doubt {
            self.doubted = if self.has_doubt() { self.doubted.start } else { first }..doubt;
        }
        self.doubted.start = self.doubted.start.max(log.confirmed);
        for run in [log.missed.start..log.missed.end.min(end), doubt..end] {
            let run = run.start.max(self.missed.end).min(run.end)..run.end;
            self.tally.lost += self.count(run.clone());
            for (_, (to, _)) in self.addressed.range(run.clone()) {
                self.by_recipient.of(*to).lost += 1;
            }
            add_run(&mut self.missed, run);
        }
        self.counted_lost = self.counted_lost.max(end);
    }

    pub(super) fn has_doubt(&self) -> bool {
        !self.doubted.is_empty()
    }

    /// Counts a message that the sender has dropped before all its chunks were in the log.
    pub(super) fn count_dropped(&mut self, number: u64, was_alone: bool) {
        if self.counted_lost <= number {
            self.counted_lost = number + 1;
            self.missed = number..number + 1;
            let count = self.count(number..number + 1);
            let of_recipient = self.addressed.get(&number).map(|(to, _)| self.by_recipient.of(*to));
            for tally in of_recipient.into_iter().chain([&mut self.tally]) {
                if was_alone {
                    tally.alone += count;
                } else {
                    tally.lost += count;
                }
            }
        }
    }

    /// Remembers an addressed message that has become stable without a receipt, and schedules a
    /// presence query to learn whether its recipient is only absent or has left.
    pub(super) fn handle_unmet(&mut self, message: UnmetMessage, now: LocalTime) {
        let UnmetMessage { last_chunk: position, to, date } = message;
        let number = position.message();
        if self.missed.contains(&number) || self.auxiliary.contains(&number) {
            return;
        }
        let called_at = self.addressed.get(&number).map_or(date, |(_, called_at)| *called_at);
        self.unmet.insert(position, (to, called_at));
        if self.unmet.len() > UNMET_MAX
            && let Some((_, (oldest_to, _))) = self.unmet.pop_first()
        {
            self.count_not_confirmed(oldest_to);
        }
        if self.questions.is_empty() {
            self.waiting_since = now;
        }
        if self.questions.len() < RECIPIENTS_MAX && self.questions.iter().all(|it| it.0 != to) {
            self.questions.push_back((to, position));
        }
    }

    /// Clears an unmet message whose receipt has come late, as happens when its recipient returns
    /// from an absence and gets the message from the history.
    pub(super) fn handle_receipt(&mut self, position: LogOffset) {
        self.unmet.remove(&position);
        self.awaited.remove(&position);
        if self.auxiliary.contains(&position.message()) {
            self.received.insert(position.message());
            if self.received.len() > 4 * RECIPIENTS_MAX {
                self.received.pop_first();
            }
        }
    }

    pub(super) fn unmet_recipient(&self) -> Option<MemberId> {
        self.questions.front().map(|(to, _)| *to)
    }

    /// Takes the service's answer about the recipient of unmet messages. `left` is `None` if the
    /// recipient may still return, so that the messages stay open. Otherwise they have failed, and
    /// `left` is the time until which this node had reason to think that it was a member.
    pub(super) fn handle_recipient(
        &mut self,
        to: MemberId,
        left: Option<LocalTime>,
        now: LocalTime,
    ) {
        let Some(at) = self.questions.iter().position(|it| it.0 == to) else { return };
        let Some((_, first)) = self.questions.remove(at) else { return };
        self.waiting_since = now;
        let mut messages = 0;
        for (position, _) in self.unmet.range(first..).filter(|it| it.1.0 == to) {
            messages += 1;
            if left.is_none() && self.is_watched && self.awaited.len() < UNMET_MAX {
                self.awaited.insert(*position, (to, now));
            }
        }
        self.notify_unreached(to, messages, left.is_some());
        let Some(expected_until) = left else { return };
        for (_, (_, date)) in Vec::from_iter(self.unmet.extract_if(.., |_, it| it.0 == to)) {
            self.count_not_received(to, date < expected_until);
        }
    }

    pub(crate) fn has_awaited(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Returns the recipients of the messages whose notice was not final, and that have no receipt.
    pub(crate) fn awaited_recipients(&self) -> BTreeSet<MemberId> {
        let mut recipients = BTreeSet::new();
        self.awaited.values().for_each(|(to, _)| _ = recipients.insert(*to));
        recipients
    }

    /// Queues a final notice for some of those messages. `is_hopeless` selects them by recipient,
    /// number and the time of the first notice.
    pub(crate) fn give_up_awaited(
        &mut self,
        is_hopeless: impl Fn(MemberId, u64, LocalTime) -> bool,
    ) {
        let mut counts = BTreeMap::<MemberId, u64>::new();
        for (_, (to, _)) in
            self.awaited.extract_if(.., |at, it| is_hopeless(it.0, at.message(), it.1))
        {
            *counts.entry(to).or_default() += 1;
        }
        counts.into_iter().for_each(|(to, messages)| self.notify_unreached(to, messages, true));
    }

    pub(super) fn deadline(&self) -> Option<LocalTime> {
        self.questions.front().map(|_| self.waiting_since + ANSWER_WAIT)
    }

    /// Stops waiting for answers about recipients that are overdue. They may then still return.
    pub(super) fn expire_questions(&mut self, now: LocalTime) {
        if self.deadline().is_some_and(|at| at <= now) {
            while let Some(to) = self.unmet_recipient() {
                self.handle_recipient(to, None, now);
            }
        }
    }

    pub(crate) fn has_unmet(&self, to: MemberId) -> bool {
        self.unmet.values().any(|it| it.0 == to)
    }

    /// Like [`Self::try_settle`], for the messages to one recipient.
    pub(crate) fn try_settle_for(&mut self, to: MemberId, count: u64) -> bool {
        if self.questions.iter().any(|it| it.0 == to && it.1.message() < count) {
            return false;
        }
        let open =
            self.unmet.extract_if(..LogOffset::of_message(count), |_, it| it.0 == to).count();
        (0..open).for_each(|_| self.count_not_confirmed(to));
        true
    }

    /// Completes a flush: counts the open cases among the first `count` messages as not confirmed.
    /// Returns `false`, and counts nothing, while the service has yet to answer about the recipient
    /// of one of those messages.
    pub(super) fn try_settle(&mut self, count: u64) -> bool {
        if self.questions.iter().any(|(_, first)| first.message() < count) {
            return false;
        }
        let doubted = self.doubted.start..self.doubted.end.min(count).max(self.doubted.start);
        let mut open = self.count(doubted.clone());
        while let Some(first) = self.unmet.first_entry().filter(|it| it.key().message() < count) {
            // A message that is both unmet and in doubt is counted only once.
            open = open.saturating_sub(doubted.contains(&first.key().message()).into());
            let (to, _) = first.remove();
            self.count_not_confirmed(to);
        }
        self.tally.not_confirmed += open;
        self.doubted.start = doubted.end;
        true
    }
}
