//! What became of this node's own messages.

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

/// Beyond these, messages are only counted: no late receipt clears them, or no addressee is named.
const UNMET_MAX: usize = 65_536;
const RECIPIENTS_MAX: usize = 1024;

/// Own messages that are not known to have reached all their addressees.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LossTally {
    /// An addressee has missed them.
    pub(crate) lost: u64,
    /// Their addressee is no longer in the chain, or never was.
    pub(crate) not_received: u64,
    /// They may still arrive.
    pub(crate) not_confirmed: u64,
    /// There was no other node.
    pub(crate) alone: u64,
    /// Some were handed to an older neighbour.
    pub(crate) is_unconfirmed: bool,
    /// Of those not received, how many were for a member that had only just left.
    pub(crate) just_left: u64,
    /// How many of the others that were not received or not confirmed were for each member.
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

/// The accounts of own messages.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    tally: LossTally,
    /// The last chunk of each message without a receipt, until a flush reports it.
    unmet: BTreeMap<LogOffset, (MemberId, LocalTime)>,
    /// The addressees to ask the service about, each with the first of its new messages.
    questions: VecDeque<(MemberId, LogOffset)>,
    /// Since when the service has owed an answer.
    waiting_since: LocalTime,
    notices: VecDeque<NodeEvent>,
    /// The numbers of the latest messages that are not the application's.
    auxiliary: BTreeSet<u64>,
    /// Messages that were given up, and have been neither confirmed nor reported since.
    doubted: Range<u64>,
    /// The latest run that `tally` has as lost, and the ends of the log's loss report so far.
    missed: Range<u64>,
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

    /// Adds the news in the own log's loss report to the tally.
    pub(super) fn count_losses(&mut self, log: &LossSnapshot) {
        let end = log.loss.lost.end.min(log.end + 1);
        let start = log.loss.lost.start.max(self.counted_lost).min(end);
        let doubt = log.doubt.clamp(start, end);
        // A member that returns may doubt what all who were present have confirmed.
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

    /// Counts a message that is dropped before it has left the node whole.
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

    /// A member has returned, and got a chunk from the history.
    pub(super) fn handle_receipt(&mut self, position: LogOffset) {
        self.unmet.remove(&position);
    }

    pub(super) fn unmet_recipient(&self) -> Option<MemberId> {
        self.questions.front().map(|(to, _)| *to)
    }

    /// Takes the service's answer about an addressee: until when it was expected, if it has left.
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
            // The sender cannot have known of a departure so close to its message.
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

    /// Settles the questions that get no answer. A service that answers none leaves only the chain
    /// to go by, in which the addressee was not found.
    pub(super) fn expire_questions(&mut self, has_answers: bool, now: LocalTime) {
        if !has_answers || self.deadline().is_some_and(|at| at <= now) {
            while let Some(to) = self.unmet_recipient() {
                // A message that was given up has not searched the whole chain.
                let is_gone = !has_answers && !self.has_doubt();
                self.handle_recipient(to, is_gone.then_some(LocalTime::MIN), now);
            }
        }
    }

    /// Reports the open outcomes among the first `count` messages, unless an answer is awaited.
    pub(super) fn try_settle(&mut self, count: u64) -> bool {
        if self.questions.iter().any(|(_, first)| first.message() < count) {
            return false;
        }
        let doubted = self.doubted.start..self.doubted.end.min(count).max(self.doubted.start);
        let mut open = self.count(doubted.clone());
        while let Some(first) = self.unmet.first_entry().filter(|it| it.key().message() < count) {
            open = open.saturating_sub(doubted.contains(&first.key().message()).into());
            self.tally.add_unmet(first.remove().0);
        }
        self.tally.not_confirmed += open;
        self.doubted.start = doubted.end;
        true
    }
}
