//! Delivery of the application's messages. [`Messaging`] queues, forwards, acknowledges and
//! delivers them, and reaches the links only through [`LinkChannels`].
//! `proto-docs/protocol/delivery.md` describes the protocol.
//!
//! | module | job |
//! |---|---|
//! | [`step`] | the step function, which takes inputs and runs timeouts |
//! | [`reliable`] | holds the next three modules, and passes frames between them and the links |
//! | [`sending`] | chooses the path of each reliable message: a link or the log |
//! | [`receiving`] | merges both paths back into each sender's order |
//! | [`transport`] | holds the logs, the keys and the state of each link |
//! | [`logs`] | replicates each sender's log along the chain, which guarantees delivery |
//! | [`trust`] | certificates, signatures and encryption |
//! | [`unreliable`] | messages that are neither acknowledged nor retransmitted |
//! | [`end_to_end`] | connects the modules above to the application |
//! | [`calls`] | requests and their answers, which are addressed messages |
//! | [`neighbour`] | messages for whichever node is the neighbour on one side |
//! | [`newcomers`] | makes a sender's messages wait until the application knows that member |
//! | [`side`], [`reader`] | the state of each side, and of the application's event queue |
//! | [`clock`], [`timing`] | conversions between clocks, and the timeouts |
//!
//! # Terms
//!
//! - The *service* is the server that introduces the nodes of a chain to each other. A node asks it
//!   which members are present with a *presence query* (a *question* in the code), and for a
//!   member's *certificate*, which binds that member's id to its key, with a *lookup*.
//! - A *member* keeps its id when its program restarts. Each run is a new *process*.
//! - A node has two *sides*, tail and head, with at most one *neighbour* each.
//! - The type [`Part`], and any variable named `part`, stands for a side.
//! - A side's *mode* is one of four: *linked* to a neighbour, *waiting* for a neighbour, *broken*
//!   because none came in time, or the *end* of the chain.
//! - A *peer* is the node at the other end of a link. A *newcomer* is a process that has just
//!   joined.
//! - A *member link* joins two members directly, outside the chain. A *shortcut* is a member link
//!   that also carries small log entries, which then arrive *early*: before the chain's copy.
//! - A *parcel* carries copies of a log's messages through the service, sealed for one member,
//!   while a newcomer has no link yet. They are early entries too.
//! - In a small room the links form a *mesh*, and a sender *fans out* each small broadcast: it
//!   sends a copy straight to every member, which is then *served*. In a large room, the nodes
//!   forward it along its sender's *tree* of neighbour links and shortcuts.
//! - A *broadcast* is for all members. An *addressed message* is for one *recipient*.
//! - Each process appends its messages to its own *log*. An *entry* of a log is a *chunk* of a
//!   message, or a *hole* that stands for chunks which are not available.
//! - A log's *length* counts its messages, and a *position* identifies one chunk in it.
//! - The *store* holds a node's copies of all logs. A side's *exchange* copies them to and from the
//!   neighbour there. It starts with a *summary* of how much each node has of each log, and can
//!   *fetch* from its neighbour old entries that the opposite neighbour needs.
//! - A message's *date* is the time of the sending call. A process is *owed* every message that is
//!   meant for it and not dated before its start. If it misses one, its application gets a *gap*.
//! - An entry is *stable* once it no longer waits for acknowledgements. It then stays in the
//!   *history* for a while, for members that are *absent*: silent, but allowed to return.
//! - A log is *dormant* if it has no entries left, and has not been used for as long.
//! - A sender's *window* is how many bytes of unstable entries flow control allows it. Its
//!   *acknowledgement timeout* expires after 30 s without progress; it then *gives up* waiting.
//! - A *receipt* says that an addressed chunk has reached its recipient. A message is *in doubt* if
//!   a node has stopped waiting for its acknowledgement, and *settled* once its outcome is known.
//! - An addressed message is *unmet* if it has become stable without a receipt.
//! - A *flush* is the application's call that waits until its earlier messages are settled, and
//!   reports their failures.
//! - A *farewell* tells the service which messages a node holds when it ends.
//! - A *proof* is a verified signature over a *batch* of chunks. A node delivers only messages
//!   whose sender is verified.
//! - An *envelope* is an addressed message that is *sealed*: encrypted for its recipient.
//! - A *barrier* is a log message that makes a recipient hold back the rest of the log until an
//!   earlier addressed message has arrived. A *withdrawal* says that this message will not come.
//! - A message is *parked* while a barrier holds it back.
//! - *End-to-end* messages are broadcasts and addressed messages, as opposed to the messages for a
//!   neighbour.
//! - The *reader* is the application, as the consumer of the node's event queue.
//! - A *turn* is one run of the node's core over a batch of inputs.

mod calls;
mod clock;
mod end_to_end;
mod logs;
mod neighbour;
mod newcomers;
mod reader;
mod receiving;
mod reliable;
mod sending;
mod side;
mod step;
mod timing;
mod transport;
mod trust;
mod unreliable;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

pub(super) use self::step::StepInput;
use self::{
    calls::CallTable,
    clock::LocalTime,
    neighbour::NeighbourOutbox,
    newcomers::{NewcomerGate, sender_of},
    reliable::ReliableDelivery,
    side::{NodeSide, SideLink},
    unreliable::UnreliableState,
};
pub(crate) use self::{
    logs::{LossTally, RecipientLosses},
    neighbour::FlushMark,
    reader::ReaderSpace,
    sending::{BudgetShare, RecipientFlush, SubmittedMessage},
};
use super::{
    channel::LinkChannels,
    keys::{KeyAnswer, NodeKeys},
    random::RandomSource,
};
use crate::{
    base::{
        clock::Instant,
        farewell::HeldMessage,
        ids::{MemberId, Part, Sides},
        keys::MemberKey,
        limits::ALONE_LINGER,
    },
    client::{
        event::{MemberPath, Trouble},
        link_stats::LinkStats,
        members::{Departure, Member},
        node_event::NodeEvent,
    },
    wire::{presence::PresenceRequest, v2::client::Beyond},
};

/// The least time between two measurements of the links, unless a link has changed.
const STATS_INTERVAL: Duration = Duration::from_millis(250);

/// An output of messaging, which the core routes to the application or to the links.
#[derive(Debug)]
pub(super) enum MessagingEvent {
    /// An event to append to the application's event queue.
    Deliver(NodeEvent),
    /// Messages for a neighbour were dropped because none acknowledged them in time.
    Undelivered(Trouble),
    /// A neighbour is alive but has accepted none of its messages for too long, so its link must
    /// be closed.
    Stalled { part: Part },
}

/// The application's choices about which messages and events it receives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeliveryOptions {
    pub(crate) message_bytes_max: usize,
    /// Whether the application receives messages. If not, the node only sends and forwards.
    pub(crate) is_receiving: bool,
    /// Whether the application has opted in to [`NodeEvent::Unreached`].
    pub(crate) is_watching: bool,
    /// Whether it has opted in to [`NodeEvent::Request`].
    pub(crate) takes_requests: bool,
}

/// The state of all messages that pass through a node.
pub(super) struct Messaging {
    options: DeliveryOptions,
    sides: Sides<NodeSide>,
    outboxes: Sides<NeighbourOutbox>,
    reliable: ReliableDelivery,
    unreliable: UnreliableState,
    calls: CallTable,
    /// The room that is left in the application's event queue. It is set at the start of each turn,
    /// and reduced as messages are delivered.
    reader: ReaderSpace,
    newcomers: NewcomerGate,
    /// `Some` once the node is closing: the deadline until which it stays for a newcomer that could
    /// take its remaining messages.
    alone_by: Option<Instant>,
    /// The linked members at the last change of a link, and when to measure their links again.
    paths: BTreeMap<MemberId, MemberPath>,
    stats_due_at: Instant,
    now: Instant,
    events: VecDeque<MessagingEvent>,
}

impl Messaging {
    pub(super) fn new(
        keys: Arc<NodeKeys>,
        options: DeliveryOptions,
        watches_members: bool,
        now: Instant,
        rng: RandomSource,
    ) -> Self {
        let mut reliable = ReliableDelivery::new(keys, rng, now);
        reliable.transport.logs.limits.message = options.message_bytes_max;
        reliable.transport.logs.is_receiving = options.is_receiving;
        reliable.transport.logs.outcomes().is_watched = options.is_watching;
        Self {
            options,
            sides: Sides([NodeSide::new(now), NodeSide::new(now)]),
            outboxes: Sides::default(),
            reliable,
            unreliable: UnreliableState::default(),
            calls: CallTable::default(),
            reader: ReaderSpace::UNLIMITED,
            newcomers: NewcomerGate::new(watches_members),
            alone_by: None,
            paths: BTreeMap::new(),
            stats_due_at: now,
            now,
            events: VecDeque::new(),
        }
    }

    /// Records the current time, which all calls use until it is set again.
    pub(super) fn set_time(&mut self, now: Instant) {
        self.now = now;
    }

    pub(super) fn poll_event(&mut self) -> Option<MessagingEvent> {
        self.events.pop_front()
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = Option<Instant>> {
        let sides = self.sides.iter().flat_map(NodeSide::deadlines);
        let sides = sides.chain(self.outboxes.iter().flat_map(NeighbourOutbox::deadlines));
        let times = [self.alone_by, self.newcomers.deadline(), self.calls.deadline(self.now)];
        sides.chain(self.reliable.deadlines()).chain(times)
    }

    /// Returns the members whose certificates should now be requested from the service.
    pub(super) fn poll_key_request(&mut self) -> Option<Vec<MemberId>> {
        // A sender that has left for good gets no further `Joined`, and only the service can tell.
        let transport = &mut self.reliable.transport;
        self.newcomers.waiting_senders().for_each(|sender| _ = transport.is_gone(sender));
        transport.poll_key_request()
    }

    pub(super) fn handle_key(&mut self, member: MemberId, answer: KeyAnswer) {
        if matches!(answer, KeyAnswer::Gone) {
            self.newcomers.end_wait(member);
        }
        self.reliable.transport.handle_key(member, answer);
    }

    pub(super) fn handle_pong(&mut self, time: u64, requested_at: Instant) {
        self.reliable.handle_pong(time, requested_at, self.now);
    }

    /// Takes the answer to the application's query, whose members and host must stay reachable
    /// without the service. `members` is empty unless the query was for the list.
    pub(super) fn handle_member_list(&mut self, host: MemberId, members: &[Member]) {
        let transport = &mut self.reliable.transport;
        if !members.is_empty() {
            transport.keyring.set_list(members.iter().filter_map(|it| Some((it.id, it.key?))));
        }
        transport.prefetch_key(host);
    }

    /// Returns the milliseconds since this process started, suspends included.
    pub(super) fn uptime(&self) -> u64 {
        self.reliable.clock.local(self.now).millis_since(LocalTime::START)
    }

    /// Stops delivering messages and gaps from a member that was removed from the room.
    pub(super) fn shut_out(&mut self, member: MemberId) {
        self.reliable.transport.keyring.mark_removed(member);
    }

    /// Measures the link to each linked member, if a link has changed or the last measurement is
    /// old. This sets no timer: the figures change only with packets, which cause a turn anyway.
    pub(super) fn poll_link_stats(
        &mut self,
        links: &mut impl LinkChannels,
    ) -> Option<BTreeMap<MemberId, LinkStats>> {
        let peers = &mut self.reliable.transport.peers;
        match peers.take_paths() {
            Some(paths) => self.paths = paths,
            None if self.now < self.stats_due_at => return None,
            None => {}
        }
        self.stats_due_at = self.now + STATS_INTERVAL;
        let stats = self.paths.iter().filter_map(|(&member, &path)| {
            let (round_trip, loss) = links.measure(peers.links_to(member).next()?.id)?;
            Some((member, LinkStats { path, round_trip, loss, queued_bytes: 0 }))
        });
        Some(stats.collect())
    }

    /// Returns the number of frames that were dropped for a wrong signature or seal.
    pub(super) fn rejected(&self) -> u64 {
        self.reliable.transport.keyring.rejected()
    }

    pub(super) fn has_question(&self) -> bool {
        self.reliable.transport.logs.has_question()
    }

    /// Returns a query for the service about which members are present, if one is due.
    pub(super) fn poll_question(&mut self) -> Option<PresenceRequest> {
        self.reliable.transport.logs.poll_question()
    }

    /// Advances messaging's clock by the duration of a system suspend, which the caller's monotonic
    /// clock has not counted.
    pub(super) fn handle_suspend(&mut self, time: Duration) {
        self.reliable.handle_suspend(time);
    }

    /// Records what the service says lies beyond a side: more nodes, an unrepaired break, or the
    /// end of the chain.
    pub(super) fn set_beyond(&mut self, part: Part, beyond: Beyond) {
        self.reliable.transport.logs.handle_link_update();
        self.sides[part].beyond = beyond;
    }

    /// Records whether the neighbour that the service last introduced on a side has never answered.
    pub(super) fn set_unreachable(&mut self, part: Part, is_unreachable: bool) {
        self.sides[part].is_unreachable = is_unreachable;
    }

    /// Takes the key of a side's new neighbour, which is sent parcels until its link is up.
    pub(super) fn handle_neighbour_key(&mut self, part: Part, member: MemberId, key: MemberKey) {
        if self.sides[part].link == SideLink::Connecting {
            let now = self.reliable.clock.local(self.now);
            self.reliable.transport.expect_neighbour(part, (member, key), now);
        }
    }

    /// Returns the sealed parcels that are due, with their recipients. They count as sent.
    pub(super) fn take_parcels(&mut self) -> Vec<(MemberId, Vec<u8>)> {
        self.reliable.transport.take_parcels()
    }

    pub(super) fn handle_link_up(&mut self, part: Part, neighbour: Option<MemberId>) {
        self.reliable.transport.parcels.forget_side(part);
        self.sides[part].link = SideLink::Up(neighbour);
    }

    pub(super) fn handle_link_lost(&mut self, part: Part, last_ack: Option<u32>) {
        let queue = &mut self.outboxes[part].queue;
        if let Some(count) = last_ack {
            queue.acknowledge(count, self.now);
        }
        queue.restart();
        self.reliable.transport.parcels.forget_side(part);
        self.sides[part].handle_link_lost(self.now);
    }

    pub(super) fn set_reader(&mut self, room: ReaderSpace) {
        self.reader = room;
    }

    pub(super) fn is_reader_full(&self) -> bool {
        self.reader.is_full()
    }

    /// Delivers the events about members that `next` returns, while the application's event queue
    /// has room, and then what has waited for them.
    pub(super) fn deliver_member_events(&mut self, mut next: impl FnMut() -> Option<NodeEvent>) {
        while !self.reader.is_full()
            && let Some(event) = next()
        {
            self.reader.take(0);
            let now = self.reliable.clock.local(self.now);
            let transport = &mut self.reliable.transport;
            if let NodeEvent::Joined(Member { id, key: Some(key), .. }) = event {
                transport.keyring.list(id, key);
                transport.handle_joined(id, key, now);
            } else if let NodeEvent::Left(id) = event {
                transport.keyring.unlist(id);
            } else if let NodeEvent::Host(host) = event {
                transport.handle_host(host.id);
            }
            self.newcomers.handle_member_event(&event, now);
            self.deliver(event);
        }
        // With a full queue, a `Joined` may have come from the service and be waiting for room.
        if !self.reader.is_full() {
            self.newcomers.handle_timeout(self.now);
        }
        self.deliver_released();
    }

    /// Takes the reason for a [`NodeEvent::Left`] that was delivered.
    pub(super) fn handle_departure(&mut self, departure: Departure) {
        self.newcomers.handle_departure(departure);
        self.deliver_released();
    }

    /// Returns the number of end-to-end messages accepted so far. A flush passes this number to
    /// [`Self::try_flush_end_to_end`], so that it does not wait for later messages.
    pub(super) fn end_to_end_mark(&self) -> u64 {
        self.reliable.sending.accepted()
    }

    /// Returns whether the first `mark` end-to-end messages have all been delivered, or counted as
    /// failed in [`Self::take_losses`].
    pub(super) fn try_flush_end_to_end(&mut self, mark: u64) -> bool {
        self.reliable.sending.try_flush(&mut self.reliable.transport, mark)
    }

    /// Returns whether the messages of a flush for one recipient have all been delivered, or
    /// counted as failed in [`Self::take_recipient_losses`].
    pub(super) fn try_flush_to(&mut self, flush: &mut RecipientFlush) -> bool {
        self.reliable.sending.try_flush_to(&mut self.reliable.transport, flush)
    }

    /// Returns the losses of addressed messages since the last call, by recipient.
    pub(super) fn take_recipient_losses(&mut self) -> RecipientLosses {
        self.reliable.transport.logs.outcomes().take_recipient_losses()
    }

    /// Returns the losses of reliable messages since the last call.
    pub(super) fn take_losses(&mut self) -> LossTally {
        std::mem::take(self.reliable.transport.logs.losses())
    }

    /// Gives up all reliable messages that are still queued, and counts them as failed. It is
    /// called when the node has ended.
    pub(super) fn abandon_queues(&mut self) {
        self.reliable.sending.abandon(&mut self.reliable.transport);
        self.abandon_outboxes();
    }

    /// Starts to drain the queues, because the node is closing.
    pub(super) fn close(&mut self) {
        self.alone_by.get_or_insert(self.now + ALONE_LINGER);
        self.newcomers.close();
        self.deliver_released();
    }

    /// Returns whether the node is closing, and no message is worth waiting for any more.
    pub(super) fn try_drain(&mut self) -> bool {
        let Some(alone_by) = self.alone_by else { return false };
        self.reliable.sending.try_drain(&mut self.reliable.transport)
            && self.are_queues_drained(alone_by)
            && (alone_by <= self.now || !self.reliable.transport.logs.is_handing_over())
    }

    /// Returns the messages that this node names in its farewell.
    pub(super) fn held_messages(&self) -> Vec<HeldMessage> {
        self.reliable.transport.logs.held_messages()
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        self.reliable.check_invariants();
        self.calls.check_invariants();
    }

    #[cfg(test)]
    pub(super) fn logs(&mut self) -> &mut logs::ChainLogs {
        &mut self.reliable.transport.logs
    }

    /// Passes an event to the application, unless it must wait for its sender's `Joined`.
    fn deliver(&mut self, event: NodeEvent) {
        let Some(sender) = sender_of(&event) else { return self.emit(event) };
        if matches!(event, NodeEvent::Message { is_reliable: true, .. }) {
            // It has been acknowledged, so it cannot wait any more. A held gap must precede it.
            self.newcomers.end_wait(sender);
            self.deliver_released();
            return self.emit(event);
        }
        let log = self.reliable.transport.keyring.certificate_of(sender).map(|it| it.log);
        if self.newcomers.admits(sender, log, self.now) {
            self.emit(event);
        } else {
            self.newcomers.hold(event);
            self.deliver_released();
        }
    }

    fn deliver_released(&mut self) {
        while let Some(event) = self.newcomers.poll_released() {
            self.emit(event);
        }
    }

    fn emit(&mut self, event: NodeEvent) {
        let keyring = &self.reliable.transport.keyring;
        let is_unwanted = matches!(event,
            NodeEvent::Message { from, .. } | NodeEvent::Gap { from, .. }
            if !self.options.is_receiving || from.is_some_and(|from| keyring.is_removed(from)));
        if !is_unwanted {
            self.events.push_back(MessagingEvent::Deliver(event));
        }
    }
}
