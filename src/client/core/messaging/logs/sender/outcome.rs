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
    wire::multicast::{LogOffset, add_run},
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
    /// Whether any message was handed to a legacy node, which cannot confirm delivery end to end.
    pub(crate) is_unconfirmed: bool,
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
        self.is_unconfirmed |= other.is_unconfirmed;
        other.addressees.into_iter().for_each(|(to, count)| self.add_recipient(to, count));
    }

    fn add_recipient(&mut self, to: MemberId, count: u64) {
        if self.addressees.len() < RECIPIENTS_MAX || self.addressees.contains_key(&to) {
            *self.addressees.entry(to).or_default() += count;
        }
    }

    pub(crate) fn add_unmet(&mut self, to: MemberId) {
        self.not_confirmed += 1;
        self.add_recipient(to, 1);
    }
}

/// The failures of this node's messages that are counted, and the cases that are still open.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    tally: LossTally,
    /// The recipient and date of each stable addressed message that has no receipt, by the position
    /// of its last chunk.
    unmet: BTreeMap<LogOffset, (MemberId, LocalTime)>,
    /// The recipients to ask the service about, each with the position of the unmet message that
    /// raised the question.
    questions: VecDeque<(MemberId, LogOffset)>,
    /// Since when the first of `questions` has been waiting for the service's answer.
    waiting_since: LocalTime,
    notices: VecDeque<NodeEvent>,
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
    counted_unconfirmed: u64,
}

impl Outcomes {
    pub(super) fn tally(&mut self) -> &mut LossTally {
        &mut self.tally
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
        let end = log.loss.lost.end.min(log.end + 1);
        let start = log.loss.lost.start.max(self.counted_lost).min(end);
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
            add_run(&mut self.missed, run);
        }
        self.counted_lost = self.counted_lost.max(end);
        self.tally.is_unconfirmed |= log.loss.unconfirmed > self.counted_unconfirmed;
        self.counted_unconfirmed = log.loss.unconfirmed;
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
            if was_alone {
                self.tally.alone += count;
            } else {
                self.tally.lost += count;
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
        self.unmet.insert(position, (to, date));
        if self.unmet.len() > UNMET_MAX
            && let Some((_, (oldest_to, _))) = self.unmet.pop_first()
        {
            self.tally.add_unmet(oldest_to);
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
        let messages = self.unmet.range(first..).filter(|it| it.1.0 == to).count() as u64;
        if messages > 0 && self.notices.len() < RECIPIENTS_MAX {
            self.notices.push_back(NodeEvent::Unreached { to, messages, is_final: left.is_some() });
        }
        let Some(expected_until) = left else { return };
        for (_, (_, date)) in self.unmet.extract_if(.., |_, it| it.0 == to) {
            self.tally.not_received += 1;
            // When it sent this message, the node could not have known that the recipient was
            // leaving. That is normal when members quit together, so it is counted separately.
            if date < expected_until {
                self.tally.just_left += 1;
            } else {
                self.tally.add_recipient(to, 1);
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<LocalTime> {
        self.questions.front().map(|_| self.waiting_since + ANSWER_WAIT)
    }

    /// Stops waiting for answers about recipients that are overdue. If the service does not support
    /// presence queries, a recipient that a message did not find in the chain is taken to have
    /// left.
    pub(super) fn expire_questions(&mut self, has_answers: bool, now: LocalTime) {
        if !has_answers || self.deadline().is_some_and(|at| at <= now) {
            while let Some(to) = self.unmet_recipient() {
                // A message in doubt may not have crossed the whole chain, so its missing receipt
                // does not show that the recipient has left.
                let is_gone = !has_answers && !self.has_doubt();
                self.handle_recipient(to, is_gone.then_some(LocalTime::MIN), now);
            }
        }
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
            self.tally.add_unmet(first.remove().0);
        }
        self.tally.not_confirmed += open;
        self.doubted.start = doubted.end;
        true
    }
}
