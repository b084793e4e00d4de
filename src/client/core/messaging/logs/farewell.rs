//! Turns the farewells of other nodes into gaps.
//!
//! A gap normally comes from a hole in a log, which takes a neighbour that knows the log. If all
//! such members have ended while this node was away, only their farewells show what it has missed.
//! A farewell does not say whether another member has the message too, perhaps an absent member. So
//! the node first gives the chain time to bring it.
//!
//! # Invariants
//!
//! A farewell never changes a log's entries or positions. Any member can send one, so a false
//! farewell must cost no more than a false gap.

use std::ops::Range;

use super::{
    LocalTime,
    receiver::LogReceiver,
    store::{MessageStore, SenderLog},
    timing::{HISTORY_TIME, REPAIR_TIME, TRANSIT_TIME},
    view::{NodeView, SideMode},
};
use crate::{
    base::{
        farewell::HeldMessage,
        ids::{MemberId, MemberIdExt as _},
        limits::LINK_DELIVERY_TIMEOUT,
    },
    wire::{delivery::MessageLogId, farewell::FarewellNews},
};

/// A message that a farewell has named, and that this node may have missed.
#[derive(Debug)]
struct AwaitedMessage {
    log: MessageLogId,
    /// The log's length up to the message.
    count: u64,
    /// `None` if the message stands for all that the service has forgotten.
    sender: Option<MemberId>,
    /// Whether it is a forgotten message from this node's absence. A member that has joined since
    /// can supply it, but not the earlier forgotten messages.
    needs_witness: bool,
    date: LocalTime,
    told_at: LocalTime,
    /// When the message last seemed to be on its way.
    expected_at: LocalTime,
    due_at: LocalTime,
}

/// The messages in farewells that are neither here nor reported as a gap.
#[derive(Debug, Default)]
pub(super) struct FarewellWatch {
    awaited: Vec<AwaitedMessage>,
    /// The service's last list. A message is judged only when it is first named, because the
    /// service's clock stands still during an outage, which makes the message seem newer.
    last_news: FarewellNews,
    /// When this node was recently out of the chain, unless it has since linked with a *witness*: a
    /// member that was running all that time.
    unwitnessed: Option<Range<LocalTime>>,
}

impl FarewellWatch {
    pub(super) fn is_waiting(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<LocalTime> {
        self.awaited.iter().map(|it| it.due_at).min()
    }

    /// Notes a period in which this node was paused, or had no neighbour.
    pub(super) fn handle_absence(&mut self, period: Range<LocalTime>) {
        let earlier = self.unwitnessed.take().filter(|it| period.start < it.end + HISTORY_TIME);
        self.unwitnessed = Some(earlier.map_or(period.start, |it| it.start)..period.end);
    }

    /// Takes the service's list. Messages from before `owed_since` are ignored.
    pub(super) fn handle_news(
        &mut self,
        news: &FarewellNews,
        owed_since: LocalTime,
        store: &MessageStore,
        view: &NodeView,
    ) {
        let date_of = |it: &HeldMessage| view.now.minus_millis(it.age_ms);
        let last = std::mem::replace(&mut self.last_news, news.clone());
        let is_news = |it: &HeldMessage, known: &[HeldMessage]| {
            let is_same = |known: &HeldMessage| known.has_same_route(it) && known.count == it.count;
            owed_since <= date_of(it) && !known.iter().any(is_same)
        };
        for it in news.held.iter().filter(|it| is_news(it, &last.held)) {
            self.add(it, Some(MemberId::from_raw(it.sender)), false, view.now);
        }
        if let Some(it) =
            news.forgotten.as_ref().filter(|it| is_news(it, last.forgotten.as_slice()))
        {
            let has_come_promptly = |log: &SenderLog| {
                it.count <= log.end.message()
                    && log.sent_at.is_some_and(|at| log.active_at <= at + TRANSIT_TIME)
            };
            // A node notices only after some time that it has been cut off.
            let is_during =
                |at: &Range<_>| (at.start - REPAIR_TIME..=at.end).contains(&date_of(it));
            let needs_witness = self.unwitnessed.as_ref().is_some_and(is_during)
                && !store.get(MessageLogId(it.log)).is_some_and(has_come_promptly);
            self.add(it, None, needs_witness, view.now);
        }
    }

    fn add(
        &mut self,
        &HeldMessage { log, count, age_ms, .. }: &HeldMessage,
        sender: Option<MemberId>,
        needs_witness: bool,
        now: LocalTime,
    ) {
        let log = MessageLogId(log);
        let is_covered =
            |it: &AwaitedMessage| it.log == log && it.sender == sender && count <= it.count;
        if !self.awaited.iter().any(is_covered) {
            self.awaited.push(AwaitedMessage {
                log,
                count,
                sender,
                needs_witness,
                date: now.minus_millis(age_ms),
                told_at: now,
                expected_at: now,
                due_at: now,
            });
        }
    }

    /// Notes that a neighbour has sent an entry of this date. A node that is catching up on entries
    /// from before a farewell may yet get to the farewell's message.
    pub(super) fn handle_entry(&mut self, date: LocalTime, now: LocalTime) {
        for it in self.awaited.iter_mut().filter(|it| date <= it.told_at) {
            it.expected_at = now;
        }
    }

    /// Starts all waits again, because this process was paused.
    pub(super) fn handle_pause(&mut self, now: LocalTime) {
        self.awaited.iter_mut().for_each(|it| (it.told_at, it.expected_at) = (now, now));
    }

    /// Drops the messages that have come, and reports those that can no longer be expected.
    /// `has_witness` says whether the node has linked since a time, with a member that is older.
    /// `company_until` is until when a node that is alone expects an absent member to return.
    pub(super) fn settle(
        &mut self,
        has_witness: impl Fn(LocalTime) -> bool,
        company_until: LocalTime,
        receiver: &mut LogReceiver,
        store: &mut MessageStore,
        view: &NodeView,
    ) {
        let is_witnessed = self.unwitnessed.take_if(|it| has_witness(it.start)).is_some();
        let is_whole = !view.has_side(SideMode::Waiting) && !view.has_side(SideMode::Broken);
        let is_alone = view.is_confirmed_alone && !view.has_neighbour();
        self.awaited.retain_mut(|it| {
            it.needs_witness &= !is_witnessed;
            let (end, is_read) = store
                .get(it.log)
                .map_or((0, true), |log| (log.end.message(), log.delivered == log.end));
            let have = end.max(receiver.next_position(it.log, store).message());
            if it.log == view.own_log || it.count <= have && !it.needs_witness {
                return false;
            }
            // A gap must follow the sender's messages that this node has.
            if !is_read || !is_whole && view.now < it.told_at + HISTORY_TIME {
                it.expected_at = view.now;
            }
            let evicted_at = it.date + HISTORY_TIME;
            it.due_at = match is_alone && is_read {
                true => evicted_at.min(company_until),
                false => evicted_at.max(it.expected_at + LINK_DELIVERY_TIMEOUT),
            };
            let is_due = it.due_at <= view.now;
            match it.sender {
                _ if !is_due => {}
                Some(sender) => receiver.report_gone(it.log, sender, have..it.count, store, view),
                None => receiver.report_unknown_senders(),
            }
            !is_due
        });
    }
}
