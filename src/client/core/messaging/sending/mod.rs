//! The sending half of reliable delivery. It numbers the application's messages, and passes each
//! broadcast to the log and each addressed message to its recipient's queue.
//!
//! # Invariants
//!
//! Messages are dispatched in the order in which the application sent them. The log and a link can
//! overtake each other, so both carry what a recipient needs to restore that order: an addressed
//! message names the part of the log that precedes it, and a broadcast is preceded by a barrier
//! that names the addressed messages which are still unsettled. An addressed message stays in its
//! queue until its recipient acknowledges it or the log takes it over.
//!
//! The driver's budget bounds the queues: each message holds a permit while it is here.

mod backlog;
mod flush;
mod probe;
mod recipient;
mod transfer;
mod unreached;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
};

pub(crate) use self::flush::RecipientFlush;
use self::{
    recipient::{AddressedMessage, RecipientQueue},
    unreached::UnreachedWatch,
};
use super::{
    clock::LocalTime, logs::WaitingMessage, timing::TRANSFER_TIME_MAX, transport::MessageTransport,
};
use crate::{
    base::{clock::Instant, ids::MemberId},
    client::core::{bound::TableBound, channel::FrameLinks},
    wire::{
        call::CallTag,
        delivery::{ADDRESSEE_MAX, MessageKind},
        direct::{BARRIER_ADDRESSEES_MAX, LogLength, MessageNumber, encode_barrier},
    },
};

const MIB: usize = 1 << 20;

/// The bytes of broadcasts that may be sent after an addressed message which is still unsettled.
/// The recipient must buffer them until that message arrives, so the recent senders share this
/// amount equally, within the next two limits.
pub(super) const OVERTAKING_SHARED_BYTES: usize = 16 * MIB;
const OVERTAKING_BYTES_MIN: usize = MIB;
const OVERTAKING_BYTES_MAX: usize = 4 * MIB;

/// When this many recipients have a queue, the empty queues are removed.
const RECIPIENTS_MAX: TableBound = TableBound::new(4096, 3);

/// A message's share of the caller's send budget. Dropping it makes room for another message.
pub(crate) trait BudgetShare: fmt::Debug + Send + Sync {
    /// Returns whether another call for this message's recipient would have to wait.
    fn is_queue_full(&self) -> bool;
}

#[cfg(test)]
impl BudgetShare for () {
    fn is_queue_full(&self) -> bool {
        false
    }
}

type QueuePermit = Box<dyn BudgetShare>;

/// A reliable message as the application has sent it.
#[derive(Debug)]
pub(crate) struct SubmittedMessage {
    /// The recipient, or `None` for a broadcast.
    pub(crate) to: Option<MemberId>,
    pub(crate) bytes: Vec<u8>,
    /// Set for a request or an answer.
    pub(crate) call: Option<CallTag>,
    /// When the call began, which is long ago if it had to wait for room.
    pub(crate) called_at: Instant,
    pub(crate) permit: QueuePermit,
}

#[cfg(test)]
impl SubmittedMessage {
    pub(crate) fn unbudgeted(to: Option<MemberId>, bytes: Vec<u8>, called_at: Instant) -> Self {
        Self { to, bytes, call: None, called_at, permit: Box::new(()) }
    }
}

/// The application's reliable messages, from their acceptance until a link has delivered them or
/// the log has taken them.
#[derive(Debug, Default)]
pub(super) struct OutgoingMessages {
    /// A message that the log has no room for, usually a broadcast, and all later messages. Their
    /// recipients must get that broadcast first, so they would gain nothing by passing it.
    waiting: VecDeque<(WaitingMessage, QueuePermit)>,
    /// How many messages have left `waiting`, which is also the number that the next message gets.
    dispatched: MessageNumber,
    recipients: BTreeMap<MemberId, RecipientQueue>,
    /// The recipients whose queues are not empty.
    active: BTreeSet<MemberId>,
    /// The length of this node's log up to and including the latest broadcast.
    broadcast_count: LogLength,
    /// The total cost of all broadcasts so far, for enforcing [`OVERTAKING_SHARED_BYTES`].
    broadcast_bytes: u64,
    /// The highest `after` of any queue that was removed. New queues inherit it, so that a message
    /// on a link cannot overtake an earlier message to the same recipient that went into the log.
    forgotten_after: LogLength,
    /// When the node last had a neighbour.
    accompanied_at: Option<LocalTime>,
    /// The latest time until which any recipient of an interrupted transfer is waited for.
    awaited_until: Option<LocalTime>,
    /// Translates a flush mark into a log length. Each pair has the number of a recently logged
    /// message, and the log's length up to that message. Both values rise from pair to pair.
    logged: VecDeque<(MessageNumber, LogLength)>,
    unreached: UnreachedWatch,
}

impl OutgoingMessages {
    fn active_queues(&self) -> impl Iterator<Item = &RecipientQueue> {
        self.active.iter().filter_map(|member| self.recipients.get(member))
    }

    fn queue(
        &mut self,
        transport: &MessageTransport,
        to: MemberId,
        message: WaitingMessage,
        permit: QueuePermit,
    ) {
        if self.recipients.len() >= RECIPIENTS_MAX.get() {
            let idle = self.recipients.extract_if(.., |_, queue| queue.messages.is_empty());
            self.forgotten_after =
                idle.fold(self.forgotten_after, |count, it| it.1.after.max(count));
        }
        let cost = message.cost();
        let queue = self.recipients.entry(to).or_default();
        queue.after = queue.after.max(self.forgotten_after);
        let current = transport.keyring.certificate_of(to).map(|it| it.log);
        let process = queue.backlog.replaced_process(message.since).or(current);
        queue.messages.push_back(AddressedMessage {
            message,
            number: self.dispatched,
            follows: self.broadcast_count,
            broadcast_bytes: self.broadcast_bytes,
            process,
            ack_due_at: None,
            is_named_late: false,
            permit,
        });
        queue.bytes += cost;
        self.active.insert(to);
    }

    /// Returns the contents of the next barrier: each recipient with the number of its newest
    /// queued message. Messages that an earlier barrier has named are left out.
    fn name_unsettled(&mut self, broadcast: &WaitingMessage) -> Vec<(MemberId, MessageNumber)> {
        let mut named = Vec::new();
        for member in &self.active {
            if let Some(queue) = self.recipients.get_mut(member)
                && let Some(last) = queue.messages.back_mut()
                && queue.named != Some(last.number)
            {
                queue.named = Some(last.number);
                // A broadcast that waits for a newcomer gets its date later.
                last.is_named_late = broadcast.is_for_newcomer
                    || last.ack_due_at.is_some_and(|due| due < broadcast.since);
                named.push((*member, last.number));
            }
        }
        named
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        let busy = self.recipients.iter().filter(|(_, queue)| !queue.messages.is_empty());
        assert!(busy.map(|(member, _)| member).eq(&self.active));
        let cost = |queue: &RecipientQueue| {
            queue.messages.iter().map(|it| it.message.cost()).sum::<usize>()
        };
        assert!(self.active_queues().all(|queue| queue.bytes == cost(queue)));
        assert!(self.active_queues().all(|queue| queue.sent <= queue.messages.len()));
    }

    /// Accepts a message for one member, or for all.
    pub(super) fn accept(
        &mut self,
        transport: &mut MessageTransport,
        SubmittedMessage { to, mut bytes, call, permit, .. }: SubmittedMessage,
        date: LocalTime,
        links: &mut impl FrameLinks,
    ) {
        call.inspect(|tag| tag.append(&mut bytes));
        let mut message = transport.logs.accept(to.map(|to| to.min(ADDRESSEE_MAX)), bytes);
        (message.is_call, message.is_auxiliary) = (call.is_some(), call.is_some());
        // The call may have waited for room since before the last neighbour was lost.
        let is_for_newcomer =
            message.is_for_newcomer && self.accompanied_at.is_none_or(|at| at <= date);
        self.waiting
            .push_back((WaitingMessage { since: date, is_for_newcomer, ..message }, permit));
        self.dispatch(transport, links);
    }

    pub(super) fn dispatch(
        &mut self,
        transport: &mut MessageTransport,
        links: &mut impl FrameLinks,
    ) {
        if transport.logs.has_neighbour() {
            self.accompanied_at = Some(transport.now());
        }
        while self.waiting.front().is_some_and(|(next, _)| self.may_dispatch(transport, next))
            && let Some((message, permit)) = self.waiting.pop_front()
        {
            match message.to {
                None => self.broadcast(transport, message),
                Some(to) => {
                    self.queue(transport, to, message, permit);
                    self.route(transport, to, links);
                }
            }
            self.dispatched = self.dispatched.next();
        }
    }

    fn may_dispatch(&self, transport: &MessageTransport, message: &WaitingMessage) -> bool {
        match message.to {
            None => transport.logs.has_capacity(None) && self.may_overtake(transport, message),
            to if to == transport.logs.id() => transport.logs.has_capacity(to),
            Some(to) => self.active.len() < BARRIER_ADDRESSEES_MAX || self.active.contains(&to),
        }
    }

    /// Returns whether all recipients can buffer another broadcast behind their unsettled messages.
    /// An absent recipient does not count: on its return it gets no more than the history holds.
    fn may_overtake(&self, transport: &MessageTransport, broadcast: &WaitingMessage) -> bool {
        let present = self.active_queues().filter(|queue| !queue.backlog.is_absent());
        let oldest =
            present.filter_map(|queue| Some(queue.messages.front()?.broadcast_bytes)).min();
        let ahead = oldest.map_or_default(|it| self.broadcast_bytes + broadcast.cost() as u64 - it);
        let share = || {
            let senders = transport.logs.senders_since(transport.now() - TRANSFER_TIME_MAX);
            (OVERTAKING_SHARED_BYTES / senders.max(1)).min(OVERTAKING_BYTES_MAX)
        };
        ahead <= OVERTAKING_BYTES_MIN as u64 || ahead <= share() as u64
    }

    fn broadcast(&mut self, transport: &mut MessageTransport, message: WaitingMessage) {
        let named = self.name_unsettled(&message);
        if !named.is_empty() {
            let kind = MessageKind::Barrier;
            let bytes = encode_barrier(&named);
            transport.logs.send(WaitingMessage { kind, bytes, is_auxiliary: true, ..message });
        }
        self.broadcast_bytes += message.cost() as u64;
        transport.logs.send(message);
        self.broadcast_count = self.note_logged(transport, self.dispatched);
    }

    /// Records that the message with this number has been handed to the log, and returns the log's
    /// length up to that message.
    fn note_logged(&mut self, transport: &MessageTransport, number: MessageNumber) -> LogLength {
        let logged = &mut self.logged;
        let count = transport.logs.accepted();
        // An addressed message whose link has failed enters the log after messages that were sent
        // later. A flush of those must wait for this message too, so its pair replaces theirs.
        while logged.pop_back_if(|(later, _)| *later > number).is_some() {}
        logged.push_back((number, count));
        while logged.get(1).is_some_and(|(_, count)| *count <= transport.logs.stable_count()) {
            logged.pop_front();
        }
        count
    }

    pub(super) fn has_logged_for(&self, member: MemberId) -> bool {
        self.recipients.get(&member).is_some_and(|queue| queue.after > LogLength::ZERO)
    }

    /// Returns when the recipients' queues need routing again. Any queue with messages is checked
    /// at `tick` at the latest, and so is a flush that waits for an absent recipient.
    pub(super) fn deadlines(&self, tick: LocalTime) -> impl Iterator<Item = Option<LocalTime>> {
        let queues = self.active_queues().flat_map(move |queue| [Some(tick), queue.wake_at]);
        queues.chain([self.awaited_until.map(|until| until.min(tick)), self.unreached.due_at])
    }

    /// Returns how many messages the application has sent so far. A flush that begins now waits for
    /// exactly these messages.
    pub(super) fn accepted(&self) -> u64 {
        self.dispatched.0 + self.waiting.len() as u64
    }
}
