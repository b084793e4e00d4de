//! Turns the farewells of other nodes into gaps.
//!
//! A gap normally comes from a hole in a log, which takes a neighbour that knows the log. If all
//! such members have ended while this node was away, only their farewells show what it has missed.
//! A farewell does not say whether a member that stays has the message too. So the node first
//! gives the chain time to bring it.
//!
//! # Invariants
//!
//! A farewell never changes a log's entries or positions. Any member can send one, so a false
//! farewell must cost no more than a false gap.

use super::{
    LocalTime,
    receiver::LogReceiver,
    store::{MessageStore, SenderLog},
    timing::{HISTORY_TIME, TRANSIT_TIME},
    view::{NodeView, SideMode},
};
use crate::{
    base::{
        farewell::HeldMessage,
        ids::{MemberId, MemberIdExt as _},
        limits::LINK_DELIVERY_TIMEOUT,
    },
    wire::{farewell::FarewellNews, multicast::MessageLogId},
};

/// A message that a farewell has named, and that this node may have missed.
#[derive(Debug)]
struct AwaitedMessage {
    log: MessageLogId,
    /// The log's length up to the message.
    count: u64,
    /// `None` if the message stands for all that the service has forgotten.
    sender: Option<MemberId>,
    /// For a forgotten message that has not come promptly: when this node's absence began. Having
    /// the message does not show that the node has the earlier forgotten messages, unless it has
    /// linked with a member that was running all that time.
    absent_since: Option<LocalTime>,
    told_at: LocalTime,
    /// When the message last seemed to be on its way.
    expected_at: LocalTime,
}

/// The messages in farewells that are neither here nor reported as a gap.
#[derive(Debug, Default)]
pub(super) struct FarewellWatch {
    awaited: Vec<AwaitedMessage>,
    /// The forgotten message that the service has last named. It repeats its list in each session.
    last_forgotten: Option<(MessageLogId, u64)>,
}

impl FarewellWatch {
    pub(super) fn is_waiting(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<LocalTime> {
        self.awaited.iter().map(|it| it.expected_at + LINK_DELIVERY_TIMEOUT).min()
    }

    /// Takes the service's list. `absent_since` is set if this node was recently out of the chain.
    pub(super) fn handle_news(
        &mut self,
        news: &FarewellNews,
        absent_since: Option<LocalTime>,
        store: &MessageStore,
        view: &NodeView,
    ) {
        // A node that has long been in the chain has had the messages of its first seconds. An
        // allowance for drift would only make it report senders from before its start.
        let owed_since = if absent_since.is_some() { view.owed_since } else { LocalTime::START };
        let date_of = |it: &HeldMessage| view.now.minus_millis(it.age_ms);
        let is_owed = |it: &&HeldMessage| owed_since <= date_of(it) && it.log != view.own_log.0;
        for it in news.held.iter().filter(is_owed) {
            self.add(it, Some(MemberId::from_raw(it.sender)), None, view.now);
        }
        if let Some(it) = news.forgotten.as_ref().filter(|it| owed_since <= date_of(it))
            && let name = Some((MessageLogId(it.log), it.count))
            && std::mem::replace(&mut self.last_forgotten, name) != name
        {
            let is_prompt = |log: &SenderLog| {
                it.count <= log.end.message()
                    && log.sent_at.is_some_and(|at| log.active_at <= at + TRANSIT_TIME)
            };
            let was_there = store.get(MessageLogId(it.log)).is_some_and(is_prompt);
            self.add(it, None, absent_since.filter(|_| !was_there), view.now);
        }
    }

    fn add(
        &mut self,
        &HeldMessage { log, count, .. }: &HeldMessage,
        sender: Option<MemberId>,
        absent_since: Option<LocalTime>,
        now: LocalTime,
    ) {
        let log = MessageLogId(log);
        let is_covered =
            |it: &AwaitedMessage| it.log == log && it.sender == sender && count <= it.count;
        if !self.awaited.iter().any(is_covered) {
            let (told_at, expected_at) = (now, now);
            self.awaited.push(AwaitedMessage {
                log,
                count,
                sender,
                absent_since,
                told_at,
                expected_at,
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
    pub(super) fn settle(
        &mut self,
        has_witness: impl Fn(LocalTime) -> bool,
        receiver: &mut LogReceiver,
        store: &mut MessageStore,
        view: &NodeView,
    ) {
        let is_whole = !view.has_side(SideMode::Waiting) && !view.has_side(SideMode::Broken);
        self.awaited.retain_mut(|it| {
            it.absent_since.take_if(|since| has_witness(*since));
            let (end, is_read) = store
                .get(it.log)
                .map_or((0, true), |log| (log.end.message(), log.delivered == log.end));
            let have = end.max(receiver.next_position(it.log, store).message());
            if it.count <= have && it.absent_since.is_none() {
                return false;
            }
            // A gap must follow the sender's messages that this node has.
            if !is_read || !is_whole && view.now < it.told_at + HISTORY_TIME {
                it.expected_at = view.now;
            }
            let is_alone = view.is_confirmed_alone && !view.has_neighbour();
            let is_due = is_alone && is_read || it.expected_at + LINK_DELIVERY_TIMEOUT <= view.now;
            match it.sender {
                _ if !is_due => {}
                Some(sender) => receiver.report_gone(it.log, sender, have..it.count, store, view),
                None => receiver.report_unknown_senders(),
            }
            !is_due
        });
    }
}
