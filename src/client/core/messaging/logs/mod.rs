//! Replication of message logs along the chain, as a sans-IO state machine that sees frames but no
//! links. The parent module defines the terms; `proto-docs/protocol/delivery.md` has the protocol.
//!
//! Each process appends its messages to its own log, and every node copies all logs from one
//! neighbour to the other. Acknowledgements start at both ends of the chain. Every node keeps an
//! entry until both acknowledgements have reached it, so a repair of the chain loses nothing.
//!
//! ```text
//!                                 sender
//!                                   | appends this node's messages
//!                                   v
//! tail neighbour <-> exchange <-> store <-> exchange <-> head neighbour
//!                                   |
//!                                   v reads all other logs
//!                                receiver
//! ```
//!
//! | part | decides |
//! |---|---|
//! | [`store`] | when an entry is stable, and how long it is kept |
//! | [`sender`] | when this node's messages enter its log, and what a flush reports |
//! | [`receiver`] | which messages and gaps this node gets |
//! | [`exchange`] | which frames a neighbour is sent |
//! | [`audience`] | whether a side without a link is waiting, broken or the end of the chain |
//! | [`farewell`] | which messages were lost because their holders have ended |
//!
//! Each part has private fields. The sender, the receiver and the exchange do not know each other:
//! they call the store, which queues events about what has changed. [`ChainLogs`] passes those
//! events to all parts before it returns from any call, so no part is ever out of date.

mod audience;
mod exchange;
mod farewell;
mod receiver;
mod rotation;
mod sender;
mod store;
mod view;

use std::{ops::Range, sync::Arc, time::Duration};

use self::{
    audience::Audience,
    exchange::NeighbourExchange,
    farewell::FarewellWatch,
    receiver::LogReceiver,
    sender::{LogSender, QUEUED_BYTES_MAX},
    store::MessageStore,
    view::NodeView,
};
pub(crate) use self::{
    receiver::{Delivery, LogMessage, LogPlace, ReaderState, SenderFilter},
    sender::{LossTally, Outcomes, RecipientLosses, WaitingMessage},
    store::{ENTRY_OVERHEAD_BYTES, ForgottenLog, ProvenEntry},
    view::{LogLimits, SideMode},
};
use super::{
    clock::LocalTime,
    timing::{self, ABSENCE_MAX, HISTORY_TIME, REPAIR_TIME, TICK_INTERVAL},
    trust::{BatchProof, Keyring},
};
use crate::{
    base::{
        farewell::HeldMessage,
        ids::{MemberId, Part, PartExt as _, Sides},
    },
    client::{core::channel::LinkId, node_event::NodeEvent},
    wire::{
        certificate::MemberCertificate,
        delivery::{ControlFrame, EntryFrame, LogOffset, MessageChunk, MessageKind, MessageLogId},
        direct::LogLength,
        farewell::FarewellNews,
        presence::{PresenceReply, PresenceRequest},
    },
};

/// Owns the parts of log replication, passes each call to the part concerned, and routes the
/// resulting events. Methods that only forward a call are documented in that part.
#[derive(Debug)]
pub(crate) struct ChainLogs {
    pub(crate) limits: LogLimits,
    /// Whether the application receives messages. If not, the node only sends and forwards.
    pub(crate) is_receiving: bool,
    own_log: MessageLogId,
    id: Option<MemberId>,
    now: LocalTime,
    /// When the process last ran again after it had been paused or suspended.
    resumed_at: LocalTime,
    /// See [`NodeView::owed_since`].
    owed_since: LocalTime,
    /// When this node was last out of the chain, until it has been back for 40 s.
    absence: Option<Range<LocalTime>>,
    store: MessageStore,
    sender: LogSender,
    receiver: LogReceiver,
    exchanges: Sides<NeighbourExchange>,
    audience: Audience,
    farewells: FarewellWatch,
}

impl ChainLogs {
    pub(crate) fn new(own_log: MessageLogId) -> Self {
        Self {
            limits: LogLimits::default(),
            is_receiving: true,
            own_log,
            id: None,
            now: LocalTime::START,
            resumed_at: LocalTime::START,
            owed_since: LocalTime::START,
            absence: None,
            store: MessageStore::new(own_log),
            sender: LogSender::default(),
            receiver: LogReceiver::default(),
            exchanges: Sides(Part::BOTH.map(NeighbourExchange::new)),
            audience: Audience::default(),
            farewells: FarewellWatch::default(),
        }
    }

    /// Advances the time, takes the mode that each side's link suggests, and runs all timeouts.
    pub(crate) fn drive(&mut self, links: Sides<SideMode>, now: LocalTime) {
        // The modes of the sides are updated first, because whether the sender gives up a message
        // in this step depends on whether the node still has or expects a neighbour.
        self.set_time(now);
        self.audience.set_links(links, &self.view());
        self.update_modes();

        let mut is_retry_due = false;
        for exchange in self.exchanges.iter_mut() {
            if self.receiver.is_blocked() {
                exchange.signal_busy_reader(now);
            }
            is_retry_due |= exchange.take_due_retry(now);
        }
        if is_retry_due {
            self.apply(|logs, view| logs.store.refresh_all(view));
        }
        self.apply(|logs, view| logs.receiver.sweep_early(&mut logs.store, view));
        self.apply(|logs, view| logs.sender.expire(&mut logs.store, &mut logs.audience, view));
        self.apply(|logs, view| logs.receiver.expire_partial_messages(&mut logs.store, view));
        self.settle_farewells();
        // Eviction comes last, because entries that the sender has just given up have moved to the
        // history, and may have pushed the history over its size limit.
        self.apply(|logs, view| logs.store.evict(view));
    }

    /// Returns the times at which [`Self::drive`] has work to do.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = Option<LocalTime>> {
        let tick = self.is_ticking().then(|| self.now + TICK_INTERVAL);
        [tick, self.question_due(), self.farewells.deadline()]
            .into_iter()
            .chain(self.sender.deadlines(&self.store, &self.view()))
            .chain(self.receiver.deadlines(self.now))
            .chain(self.exchanges.iter().flat_map(NeighbourExchange::deadlines))
            .chain(self.audience.deadlines())
    }

    /// Advances the time without running any timeout, and detects a pause of this process.
    pub(crate) fn set_time(&mut self, now: LocalTime) {
        let was_paused = now >= self.now + 2 * TICK_INTERVAL;
        if was_paused || !self.view().has_neighbour() {
            self.absence = Some(self.absence.as_ref().map_or(self.now, |it| it.start)..now);
            self.farewells.handle_absence(self.now..now);
        }
        self.absence.take_if(|it| it.end + HISTORY_TIME <= now);
        self.now = now;
        // A node that has yet to join has seen no logs of earlier visitors to report false gaps
        // for.
        self.owed_since = self.owed_since.min(match self.id {
            Some(_) => LocalTime::START.minus_bounded_drift(now),
            None => LocalTime::START.minus_drift(now),
        });
        if was_paused {
            self.resumed_at = now;
            // A paused process cannot hear its peers, so their silence proves nothing. The
            // acknowledgement timeout and each side's 15 s wait for a link start again, instead of
            // expiring as soon as the process wakes.
            if self.is_ticking() {
                self.sender.restart_ack_timeout(now);
                self.audience.handle_pause(now);
                self.farewells.handle_pause(now);
            }
        }
    }

    /// Returns whether the node wakes up regularly, as it does while it has or expects a neighbour.
    /// So does a node that is alone and waits for the service to confirm that. Otherwise it would
    /// take a pause of 15 s for an unanswered query, and report a broken chain on waking.
    fn is_ticking(&self) -> bool {
        let view = self.view();
        view.has_neighbour() || view.has_side(SideMode::Waiting) || self.audience.is_confirming()
    }

    fn view(&self) -> NodeView {
        NodeView {
            now: self.now,
            owed_since: self.owed_since,
            own_log: self.own_log,
            id: self.id,
            modes: self.exchanges.map(NeighbourExchange::mode),
            is_confirmed_alone: self.audience.is_empty(),
            is_receiving: self.is_receiving,
            limits: self.limits,
        }
    }

    /// Runs an operation on the parts, and then routes the events that it has caused. Every call
    /// that can make the store queue an event goes through here.
    fn apply<T>(&mut self, operation: impl FnOnce(&mut Self, &NodeView) -> T) -> T {
        let view = self.view();
        let result = operation(self, &view);
        self.route_events();
        result
    }

    /// Passes the queued events to the parts. Handling an event causes no further event, so a
    /// single pass is enough.
    fn route_events(&mut self) {
        self.sender.read_feedback(&mut self.store, self.now);
        if let Some(id) = self.id {
            self.sender.outcomes().count_lost(id, self.receiver.take_lost_loopback());
        }
        while let Some((id, change)) = self.store.poll_change() {
            self.receiver.handle_change(id, change, &self.store);
            for exchange in self.exchanges.iter_mut() {
                exchange.handle_change(id, change, &self.store);
            }
        }
    }

    /// Restarts the exchange on each side whose mode has changed.
    fn update_modes(&mut self) {
        let modes = self.audience.modes(self.now);
        if modes == self.view().modes {
            return;
        }
        for part in Part::BOTH {
            let (exchange, opposite) = with_opposite(&mut self.exchanges, part);
            if exchange.mode() != modes[part] {
                exchange.restart(modes[part], &self.store, self.now);
                opposite.handle_opposite_restart(&self.store, self.now);
                self.store.reset_side(part, modes[part]);
            }
        }
        self.sender.handle_new_modes(&self.view());
        self.receiver.handle_new_neighbour();
        // A flush waits for a returning member only until the sender's 30 s acknowledgement timeout
        // expires. Restart that timeout, so that the new neighbour has time to catch up from the
        // history. If this node has unstable entries, the timeout is already running for those
        // entries, and is not extended.
        if self.store.own().unstable_bytes == 0 {
            self.sender.restart_ack_timeout(self.now);
        }
        self.apply(|logs, view| logs.store.refresh_all(view));
        // A new neighbour's first frames may confirm the messages of a parcel.
        if self.sender.is_next_copied(&self.store) {
            self.admit();
        }
    }
}

/// Queries about the node and its logs.
impl ChainLogs {
    pub(crate) fn own_log(&self) -> MessageLogId {
        self.own_log
    }

    pub(crate) fn id(&self) -> Option<MemberId> {
        self.id
    }

    pub(crate) fn now(&self) -> LocalTime {
        self.now
    }

    pub(crate) fn resumed_at(&self) -> LocalTime {
        self.resumed_at
    }

    pub(crate) fn age_of(&self, time: LocalTime) -> u32 {
        self.view().age_of(time)
    }

    pub(crate) fn side_of_neighbour(&self, member: MemberId) -> Option<Part> {
        self.view().side_of_neighbour(member)
    }

    /// Returns the side to report for a message that arrived on a link. A member link belongs to
    /// neither side, so the side on which the sender probably lies is used.
    pub(in crate::client::core) fn side_of_link(&self, id: LinkId, sender: MemberId) -> Part {
        if let LinkId::Neighbour(part) = id { part } else { self.view().likely_side_of(sender) }
    }

    /// Returns when this node last appended an entry to its copy of a log.
    pub(crate) fn appended_at(&self, id: MessageLogId) -> LocalTime {
        self.store.get(id).map_or(LocalTime::START, |log| log.active_at)
    }

    /// Returns when the newest entry of a log was sent, or the current time if there is no entry.
    pub(crate) fn newest_date(&self, id: MessageLogId) -> LocalTime {
        self.store.get(id).and_then(|log| log.sent_at).unwrap_or(self.now)
    }

    pub(crate) fn owed_since(&self) -> LocalTime {
        self.owed_since
    }
}

/// The calls that keep the number of logs bounded.
impl ChainLogs {
    /// Notes that a log's sender is active, so that the log is not forgotten.
    pub(crate) fn touch(&mut self, id: MessageLogId) {
        self.apply(|logs, view| _ = logs.store.wake(id, view));
    }

    pub(crate) fn begin_review(&mut self, signed_before: u64) -> Vec<MemberId> {
        self.apply(|logs, view| logs.store.begin_review(signed_before, view))
    }

    pub(crate) fn end_review(&mut self, member: MemberId, runs: impl Fn(MessageLogId) -> bool) {
        self.apply(|logs, view| logs.store.end_review(member, runs, view));
    }

    pub(crate) fn take_forgotten(&mut self) -> Vec<ForgottenLog> {
        self.store.take_forgotten()
    }
}

/// The calls that send this node's own messages.
impl ChainLogs {
    /// Returns whether [`Self::send`] can take another message for this recipient, or for all.
    pub(crate) fn has_capacity(&self, to: Option<MemberId>) -> bool {
        let is_loopback = to.is_some() && to == self.id;
        (is_loopback || self.sender.has_capacity())
            && self.receiver.loopback_bytes() < QUEUED_BYTES_MAX
    }

    /// Stamps a message from the application with its date. `to` is `None` for a broadcast.
    pub(crate) fn accept(&self, to: Option<MemberId>, bytes: Vec<u8>) -> WaitingMessage {
        WaitingMessage {
            to,
            kind: MessageKind::Plain,
            bytes,
            since: self.now,
            is_for_newcomer: !self.view().has_neighbour(),
            copied_with: None,
            is_auxiliary: false,
            is_call: false,
        }
    }

    /// Queues a message for this node's log. A message to the node itself goes to the receiver.
    pub(crate) fn send(&mut self, message: WaitingMessage) {
        if message.to.is_some() && message.to == self.id {
            return self.receiver.push_loopback(message.bytes, message.is_call);
        }
        self.sender.enqueue(message, &self.store);
        self.admit();
    }

    pub(crate) fn admit(&mut self) {
        self.apply(|logs, view| logs.sender.admit(&mut logs.store, &logs.audience, view));
    }

    /// Signs the next batch of unsigned entries in this node's log, and returns those entries.
    pub(crate) fn sign_next_batch(
        &mut self,
        keyring: &Keyring,
    ) -> Option<impl Iterator<Item = ProvenEntry>> {
        let batch =
            self.apply(|logs, view| logs.sender.sign_next_batch(keyring, &mut logs.store, view))?;
        self.exchanges.iter_mut().for_each(|exchange| exchange.hasten_acks(self.now));
        let view = self.view();
        let log = self.store.own();
        Some(log.entries.range(batch).map(move |it| log.frame_of(view.own_log, it.clone(), &view)))
    }

    pub(crate) fn accepted(&self) -> LogLength {
        self.sender.accepted(&self.store)
    }

    /// Returns how many whole messages this node's log has, without the queued messages.
    pub(crate) fn own_length(&self) -> LogLength {
        LogLength(self.store.own().end.message())
    }

    pub(crate) fn own_message(
        &self,
        number: u64,
        longest: usize,
    ) -> Option<(LocalTime, MessageChunk)> {
        self.sender.message(number, longest, &self.store, self.now)
    }

    pub(crate) fn note_copied(&mut self, count: u64) {
        self.sender.note_copied(count, &self.store, self.now);
    }

    /// Returns how many messages of this node's log are stable.
    pub(crate) fn stable_count(&self) -> LogLength {
        LogLength(self.store.own().stable.message())
    }

    /// Returns when the `count`th message of this node's log was sent, or the current time if that
    /// message is still queued.
    pub(crate) fn sent_at(&self, LogLength(count): LogLength) -> LocalTime {
        let entry = self.store.own().entry_at(LogOffset::of_message(count.saturating_sub(1)));
        entry.map_or(self.now, |entry| entry.sent_at)
    }

    /// Advances a flush of the first `count` messages of this node's log. Returns `true` once they
    /// all have an outcome; any failures are then in [`Self::losses`].
    pub(crate) fn try_flush(&mut self, LogLength(count): LogLength) -> bool {
        let has_waited = self.apply(|logs, view| {
            logs.sender.advance_flush(count, &mut logs.store, &mut logs.audience, view)
        });
        // A message from this node to itself can still be lost if the application stops reading,
        // so a flush waits for such messages too.
        if !has_waited || self.receiver.loopback_bytes() > 0 {
            return false;
        }
        self.sender.try_settle(count)
    }

    /// Like [`Self::try_flush`], for the messages to one recipient among the first `count`.
    pub(crate) fn try_flush_to(&mut self, to: MemberId, count: LogLength) -> bool {
        // Messages that have their receipts need not wait for a third member that is catching up.
        let has_waited = self.is_confirmed_by(to, count)
            || self.apply(|logs, view| {
                logs.sender.advance_flush(count.0, &mut logs.store, &mut logs.audience, view)
            });
        has_waited
            && (Some(to) != self.id || self.receiver.loopback_bytes() == 0)
            && self.outcomes().try_settle_for(to, count.0)
    }

    /// Returns whether the first `count` messages are stable, and a recipient owes no receipt.
    pub(crate) fn is_confirmed_by(&mut self, to: MemberId, count: LogLength) -> bool {
        count <= self.stable_count() && !self.outcomes().has_unmet(to)
    }

    /// Returns the outcomes, to count the failures of messages that never enter the log.
    pub(crate) fn outcomes(&mut self) -> &mut Outcomes {
        self.sender.outcomes()
    }

    pub(crate) fn expected_until(&self, member: MemberId) -> LocalTime {
        self.store.expected_until(member)
    }

    pub(crate) fn has_neighbour(&self) -> bool {
        self.view().has_neighbour()
    }

    /// Returns whether the node has no neighbour and expects none.
    pub(crate) fn is_alone(&self) -> bool {
        !self.has_neighbour() && !self.view().has_side(SideMode::Waiting)
    }

    /// Returns how many logs have been active since a time.
    pub(crate) fn senders_since(&self, time: LocalTime) -> usize {
        self.store.all().filter(|(_, log)| log.sent_at >= Some(time)).count()
    }

    pub(crate) fn abandon(&mut self) {
        self.receiver.abandon_loopback();
        self.apply(|logs, view| logs.sender.abandon(&mut logs.store, &logs.audience, view));
    }

    /// Returns the tally of failures that the next flush will report.
    pub(crate) fn losses(&mut self) -> &mut LossTally {
        self.sender.losses()
    }

    /// Returns the next `Unreached` event, about addressed messages that found no recipient.
    pub(crate) fn poll_unreached(&mut self) -> Option<NodeEvent> {
        self.sender.poll_unreached()
    }
}

/// The calls that deliver messages to this node.
impl ChainLogs {
    pub(crate) fn poll_delivery(
        &mut self,
        reader: ReaderState,
        admits: SenderFilter<'_>,
    ) -> Option<(LogPlace, Delivery)> {
        self.apply(|logs, view| logs.receiver.poll_delivery(reader, admits, &mut logs.store, view))
    }

    /// Returns how many messages of a log this node has delivered, skipped or missed.
    pub(crate) fn passed(&self, id: MessageLogId) -> LogLength {
        LogLength(self.receiver.next_position(id, &self.store).message())
    }

    pub(crate) fn mark_unowed(&mut self, id: MessageLogId, count: LogLength) {
        self.apply(|logs, view| _ = logs.store.open(id, view));
        self.receiver.mark_unowed(id, count);
    }

    /// Rejects the `count`th message of a log, which [`Self::poll_delivery`] has just returned. The
    /// application gets a gap in its place, and the sender is told of the loss.
    pub(crate) fn refuse(&mut self, id: MessageLogId, LogLength(count): LogLength) {
        let cause = "it is unverified, or does not open";
        self.apply(|logs, view| {
            logs.receiver.miss(id, count - 1..count, cause, &mut logs.store, view)
        });
    }

    /// Tells the sender that the `count`th message of its log was lost. No gap is produced, because
    /// the caller has already informed the application.
    pub(crate) fn report_lost(&mut self, id: MessageLogId, LogLength(count): LogLength) {
        self.apply(|logs, view| logs.store.add_missed(id, count - 1..count, view));
    }

    /// Takes back the receipt for the message that [`Self::poll_delivery`] has just returned, so
    /// that its sender counts it as not confirmed.
    pub(crate) fn withhold_receipt(&mut self, id: MessageLogId, LogLength(count): LogLength) {
        self.apply(|logs, _| logs.store.withhold_receipt(id, LogOffset::of_message(count)));
    }

    pub(crate) fn miss_own(&mut self) {
        self.apply(|logs, view| logs.receiver.miss_loopback(view));
    }

    pub(crate) fn is_news(&self, frame: &EntryFrame) -> bool {
        self.receiver.is_news(frame, &self.store, &self.view())
    }

    pub(crate) fn handle_early(
        &mut self,
        frame: &EntryFrame,
        proof: &Arc<BatchProof>,
        served: Option<Sides<bool>>,
    ) -> bool {
        let is_kept = self.apply(|logs, view| {
            logs.receiver.handle_early(frame, proof, served, &mut logs.store, view)
        });
        self.append_bypassed(frame.log);
        is_kept
    }

    pub(crate) fn skip_early(&mut self, id: MessageLogId, end: LogOffset, date: LocalTime) {
        self.apply(|logs, view| logs.receiver.skip_early(id, end, date, &mut logs.store, view));
    }

    /// Appends the entries that the mesh or a tree has brought, as far as they continue their log.
    /// They must not wait for the chain's copy like other early entries, because normally none
    /// comes.
    fn append_bypassed(&mut self, id: MessageLogId) {
        while let Some((entry, served)) = self.receiver.take_bypassed(id, &self.store) {
            self.note_served(id, entry.span.clone(), served);
            self.apply(|logs, view| logs.store.append(id, entry, view));
        }
    }

    pub(crate) fn owes_receipt(&self) -> bool {
        self.receiver.owes_receipt(&self.store, &self.view())
    }
}

/// The calls that exchange frames with the neighbours.
impl ChainLogs {
    pub(crate) fn handle_link_opened(&mut self, part: Part) {
        self.exchanges[part].handle_link_opened(self.now);
    }

    pub(crate) fn handle_control(&mut self, part: Part, frame: ControlFrame) {
        // `Busy` says that acknowledgements are late because an application reads slowly. That is
        // backpressure and not a failure, so the sender keeps waiting.
        if matches!(frame, ControlFrame::Busy) {
            self.sender.restart_ack_timeout(self.now);
        }
        self.apply(|logs, view| {
            let (exchange, opposite) = with_opposite(&mut logs.exchanges, part);
            exchange.handle_control(frame, opposite, &mut logs.store, view);
        });
    }

    pub(crate) fn handle_entry(&mut self, part: Part, entry: ProvenEntry) {
        let id = entry.0.log;
        self.farewells.handle_entry(self.now.minus_millis(entry.0.age), self.now);
        self.apply(|logs, view| logs.exchanges[part].handle_entry(entry, &mut logs.store, view));
        self.append_bypassed(id);
    }

    /// Notes which neighbours get the newest entries of a log from the mesh or a tree.
    pub(crate) fn note_served(
        &mut self,
        id: MessageLogId,
        span: Range<LogOffset>,
        served: Sides<bool>,
    ) {
        for part in Part::BOTH.into_iter().filter(|part| served[*part]) {
            self.exchanges[part].note_served(id, span.clone(), self.now);
        }
    }

    pub(crate) fn forward_lazy_entries(&mut self, part: Part) {
        self.exchanges[part].forward_lazy_entries();
    }

    pub(crate) fn poll_control(&mut self, part: Part, is_urgent: bool) -> Option<ControlFrame> {
        // A node notices only after some time that it has been cut off. A newcomer that has got its
        // first link in the usual time has missed nothing.
        let absence = self.absence.as_ref().filter(|it| LocalTime::START + REPAIR_TIME < it.end);
        let own = absence.map(|it| (it.start - ABSENCE_MAX).max(LocalTime::START));
        let absent_since =
            own.into_iter().chain(self.exchanges[part.opposite()].absent_since()).min();
        self.apply(|logs, view| {
            logs.exchanges[part].poll_control(is_urgent, absent_since, &mut logs.store, view)
        })
    }

    pub(crate) fn poll_entry(&mut self, part: Part, round_trip: Duration) -> Option<ProvenEntry> {
        let view = self.view();
        let (exchange, opposite) = with_opposite(&mut self.exchanges, part);
        exchange.poll_entry(opposite, self.sender.withhold_until(), round_trip, &self.store, &view)
    }

    pub(crate) fn pass_broken_sides(&mut self) {
        for part in Part::BOTH {
            if self.exchanges[part].mode() == SideMode::Broken {
                self.apply(|logs, view| logs.exchanges[part].pass_over(&mut logs.store, view));
            }
        }
    }
}

/// The calls that depend on which members are present.
impl ChainLogs {
    /// Begins a session with the service.
    pub(crate) fn handle_welcome(&mut self, id: MemberId) {
        self.id = Some(id);
        self.audience.handle_welcome(self.now);
        self.apply(|logs, view| logs.store.set_own_sender(view));
    }

    /// Notes that the service has introduced or withdrawn a neighbour, so that its last answer
    /// about who is present is out of date.
    pub(crate) fn handle_link_update(&mut self) {
        self.audience.forget_answer();
    }

    /// Records evidence that a member is in the chain, which stays valid for `time`. If a message
    /// sent within that time finds the member gone, the flush reports the failure as expected.
    pub(crate) fn note_member(&mut self, member: &MemberCertificate, time: Duration) {
        self.apply(|logs, view| logs.store.note_member(member, view.now + time, view));
    }

    /// Returns a process whose later entries wait while its earlier entries are searched for. The
    /// caller finds out whether it has ended, and then calls [`Self::note_ended`].
    pub(crate) fn poll_awaited_sender(&mut self) -> Option<Arc<MemberCertificate>> {
        std::iter::from_fn(|| self.exchanges.iter_mut().find_map(NeighbourExchange::poll_held_up))
            .find_map(|id| self.store.get(id)?.entries.iter().find_map(|it| it.proof.as_ref()))
            .map(|proof| Arc::clone(&proof.signer))
    }

    pub(crate) fn note_ended(&mut self, process: &MemberCertificate) {
        self.store.mark_ended(process.log);
    }

    pub(crate) fn may_end_at(&self, part: Part) -> bool {
        self.audience.may_end_at(part)
    }

    /// Returns whether this node has processed every entry of a log that any present member has.
    /// A side without a link leaves that open, so the call also requests a presence query.
    pub(crate) fn has_all_of(&mut self, id: MessageLogId) -> bool {
        self.audience.request_answer();
        let Some(log) = self.store.get(id) else { return true };
        let view = self.view();
        let has_no_more = |part| view.is_end(part) || self.exchanges[part].is_level(id, log);
        log.delivered == log.end && Part::BOTH.into_iter().all(has_no_more)
    }

    /// Returns whether a closing node should stay, because a joining or returning member may need
    /// its entries. Otherwise members that leave one after another would take with them the last
    /// copies of messages that a newcomer is owed. The call also requests a presence query.
    pub(crate) fn is_handing_over(&mut self) -> bool {
        self.audience.request_answer();
        self.store.has_chunks_to_hand_over(&self.view())
    }

    fn question_due(&self) -> Option<LocalTime> {
        let has_unsettled =
            self.store.unstable_bytes() > 0 || self.sender.has_queued() || self.sender.has_doubt();
        let has_unmet = self.sender.unmet_recipient().is_some();
        self.audience.question_due(has_unsettled, has_unmet, &self.view())
    }

    pub(crate) fn has_question(&self) -> bool {
        self.question_due().is_some_and(|at| at <= self.now)
    }

    /// Returns a presence query if one is due. The query counts as sent, so call this only while
    /// the node has a session with the service.
    pub(crate) fn poll_question(&mut self) -> Option<PresenceRequest> {
        if !self.has_question() {
            return None;
        }
        self.audience.handle_question_sent(self.now);
        Some(PresenceRequest { node: self.sender.unmet_recipient() })
    }

    /// Takes the service's answer to a presence query, or `None` if it has refused the query.
    pub(crate) fn handle_answer(&mut self, reply: Option<PresenceReply>) {
        let Some(reply) = reply else { return self.audience.handle_refusal(self.now) };
        if let Some((member, may_return)) = reply.node.zip(reply.returns) {
            let left = (!may_return).then(|| self.store.expected_until(member));
            self.sender.handle_recipient(member, left, self.now);
        }
        if self.audience.handle_answer(&reply, self.now) {
            self.update_modes();
            self.apply(|logs, view| logs.store.refresh_all(view));
        }
    }
}

/// The calls that concern the messages of nodes that end.
impl ChainLogs {
    /// Returns what this node's farewell names.
    pub(crate) fn held_messages(&self) -> Vec<HeldMessage> {
        let mut held = self.store.held_messages();
        self.sender.add_queued(&mut held, &self.store, &self.view());
        held.with_ages(self.now)
    }

    pub(crate) fn handle_farewells(&mut self, news: &FarewellNews) {
        // A node that has long been in the chain has had the messages of its first seconds. An
        // allowance for drift would only make it report senders from before its start.
        let owed_since = if self.absence.is_some() { self.owed_since } else { LocalTime::START };
        self.farewells.handle_news(news, owed_since, &self.store, &self.view());
        self.settle_farewells();
    }

    fn settle_farewells(&mut self) {
        self.apply(|logs, view| {
            let has_witness = |time| logs.exchanges.iter().any(|it| it.has_witness_of(time));
            let until = logs.audience.company_until();
            logs.farewells.settle(has_witness, until, &mut logs.receiver, &mut logs.store, view);
        });
        // A node that is alone need not wait for the chain.
        if self.farewells.is_waiting() {
            self.audience.request_answer();
        }
    }
}

/// Returns the exchange on side `part`, and the exchange on the opposite side.
fn with_opposite(
    Sides([tail, head]): &mut Sides<NeighbourExchange>,
    part: Part,
) -> (&mut NeighbourExchange, &mut NeighbourExchange) {
    match part {
        Part::Tail => (tail, head),
        Part::Head => (head, tail),
    }
}

#[cfg(test)]
impl ChainLogs {
    /// Panics if a part breaks its invariants. The simulator calls this after every turn of a node.
    pub(crate) fn check_invariants(&self) {
        let view = self.view();
        self.store.check_invariants(&view);
        self.sender.check_invariants();
        self.receiver.check_invariants(&self.store, &view);
        for exchange in self.exchanges.iter() {
            exchange.check_invariants(&self.store, &view);
        }
    }

    /// Returns the bytes in unstable entries, in the history, and in partly received messages.
    pub(crate) fn usage(&self) -> [usize; 3] {
        [self.store.unstable_bytes(), self.store.history_bytes(), self.receiver.partial_bytes()]
    }

    pub(crate) fn payloads(&self) -> impl Iterator<Item = &[u8]> {
        let entries = self.store.iter().flat_map(|(_, log)| &log.entries);
        entries.filter_map(|entry| Some(&entry.chunk.as_ref()?.bytes[..]))
    }

    /// Adds up the cost of all stored entries, so that a test can check the store's counters.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.store.iter().flat_map(|(_, log)| &log.entries).map(|entry| entry.cost()).sum()
    }
}
