//! Keeps a *backlog*, a large amount of messages for a recipient without a link, out of the log.
//!
//! Every member downloads what the log holds for an absent recipient, and gets the sender's later
//! broadcasts only afterwards. So a backlog takes the chain only while *probes* find its recipient
//! there. A probe is a small addressed entry without content, for which the recipient sends a
//! receipt. Otherwise the backlog stays here until its recipient returns, leaves or restarts, or
//! until it is as old as the history's oldest entries.
//!
//! # Invariants
//!
//! No message is dropped silently. The sender counts it as failed, and the last of each dropped run
//! leaves an empty envelope in the log, which is a gap for any process that is owed it.

use std::time::Duration;

use super::{
    super::{
        clock::LocalTime,
        logs::{ChainLogs, WaitingMessage},
        timing::{DETOUR_WAIT, HISTORY_TIME, REFRESH_INTERVAL, TRANSIT_TIME},
        transport::{Keying, MessageTransport},
        trust::SealPurpose,
    },
    OutgoingMessages,
    recipient::{AddressedMessage, RecipientQueue},
};
use crate::{
    base::ids::MemberId,
    client::core::channel::FrameLinks,
    wire::{
        direct::{MessageNumber, encode_barrier, encode_probe, encode_withdrawal},
        multicast::{ADDRESSEE_MAX, MessageKind, MessageLogId},
    },
};

/// The rate at which one recipient's messages may keep entering the log without forming a backlog.
/// It is an eighth of a line of 1 Mbit/s.
const UNPROBED_BYTES_PER_MILLI: u64 = 16;

/// How far an envelope is backdated so that a restarted recipient certainly skips it.
const BACKDATING: Duration = Duration::from_secs(24 * 3600);

/// What the probes have shown of a recipient.
#[derive(Clone, Copy, Debug, Default)]
enum ProbeFinding {
    #[default]
    Unknown,
    Present,
    /// No probe has found it since this time.
    Absent(LocalTime),
}

/// Why messages of a backlog are dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DropCause {
    Left,
    Restarted,
    /// The history would not have kept them either.
    Unkept,
}

/// What [`OutgoingMessages::route`] does next with a recipient that has no link.
pub(super) enum BacklogStep {
    /// The oldest message takes the chain.
    Send,
    Wait,
    /// Messages were dropped, and the remaining messages may have another path.
    Reroute,
}

/// One recipient's use of the chain.
#[derive(Debug, Default)]
pub(super) struct BacklogState {
    /// A leaky bucket of the bytes that have taken the chain, as it was at `checked_at`.
    recent_bytes: u64,
    checked_at: LocalTime,
    finding: ProbeFinding,
    /// The latest probe's number in the log, and when it was sent.
    probe: Option<(u64, LocalTime)>,
    /// Whether the recipient has had a link or been absent since a probe last found it. A new link
    /// is then worth another attempt.
    may_relink: bool,
    /// Until when the backlog waits for that attempt.
    relink_until: LocalTime,
    /// Messages below this number enter the log although their recipient is absent.
    handed_over: MessageNumber,
    /// The application has been told that the messages below this number are unreached.
    notified: MessageNumber,
    /// The process whose backlog was last dropped because it had been replaced, and when.
    replaced: Option<(MessageLogId, LocalTime)>,
}

impl BacklogState {
    pub(super) fn is_absent(&self) -> bool {
        matches!(self.finding, ProbeFinding::Absent(_))
    }

    /// Returns the replaced process that a call of this date was made for. Such a call has waited
    /// for room until that process's backlog was dropped.
    pub(super) fn replaced_process(&self, date: LocalTime) -> Option<MessageLogId> {
        self.replaced.filter(|(_, at)| date < *at).map(|(process, _)| process)
    }

    pub(super) fn handle_link(&mut self) {
        self.forget_probes();
        self.may_relink = true;
    }

    /// Notes that the queue is empty. The next backlog must find out anew that nobody is there.
    pub(super) fn handle_empty(&mut self) {
        if self.is_absent() {
            self.forget_probes();
        }
    }

    /// Leaves the messages below a number to the other members, if their recipient is absent.
    pub(super) fn hand_over(&mut self, end: MessageNumber) {
        if self.is_absent() {
            self.handed_over = self.handed_over.max(end);
        }
    }

    pub(super) fn charge(&mut self, bytes: usize, logs: &ChainLogs) {
        self.recent_bytes = (self.recent_bytes + bytes as u64).min(logs.limits.large_min as u64);
    }

    fn forget_probes(&mut self) {
        self.finding = ProbeFinding::Unknown;
        self.probe = None;
    }

    /// Returns whether this many queued bytes are a backlog.
    fn check(&mut self, queued: usize, logs: &ChainLogs) -> bool {
        let now = logs.now();
        let leaked = now.millis_since(self.checked_at) * UNPROBED_BYTES_PER_MILLI;
        self.recent_bytes = self.recent_bytes.saturating_sub(leaked);
        let is_backlog = self.recent_bytes + queued as u64 > logs.limits.large_min as u64;
        if !is_backlog || self.checked_at + REFRESH_INTERVAL <= now {
            self.forget_probes();
        }
        self.checked_at = now;
        is_backlog
    }

    /// Reads the result of the latest probe, and returns whether the next probe is due.
    fn read_probe(&mut self, logs: &mut ChainLogs) -> bool {
        let Some((number, sent_at)) = self.probe else { return true };
        let is_answered = logs.outcomes().is_answered(number);
        if !is_answered && logs.stable_count().0 <= number {
            return false;
        }
        self.finding = match (self.finding, is_answered) {
            (ProbeFinding::Absent(_), false) => self.finding,
            (_, true) => ProbeFinding::Present,
            (_, false) => ProbeFinding::Absent(logs.now()),
        };
        self.may_relink |= !is_answered;
        sent_at + TRANSIT_TIME <= logs.now()
    }

    /// Gives a recipient that is back a moment to link, before its backlog takes the chain.
    fn await_link(
        &mut self,
        to: MemberId,
        links: &mut impl FrameLinks,
        now: LocalTime,
    ) -> BacklogStep {
        if std::mem::take(&mut self.may_relink) {
            links.end_backoff(to);
            self.relink_until = if links.want(to) { now + DETOUR_WAIT } else { now };
        }
        if now < self.relink_until { BacklogStep::Wait } else { BacklogStep::Send }
    }

    fn send_probe(&mut self, to: MemberId, date: LocalTime, logs: &mut ChainLogs) {
        self.probe = Some((logs.accepted().0, logs.now()));
        logs.send(auxiliary(Some(to), encode_probe(), date));
        // A barrier for nobody keeps the next envelope from being taken for the probe's rest.
        logs.send(auxiliary(None, encode_barrier(&[(ADDRESSEE_MAX, MessageNumber(0))]), date));
    }
}

/// Returns an envelope for one member, or a barrier, that is not one of the application's messages.
fn auxiliary(to: Option<MemberId>, bytes: Vec<u8>, since: LocalTime) -> WaitingMessage {
    let kind = if to.is_some() { MessageKind::Sealed } else { MessageKind::Barrier };
    WaitingMessage { to, kind, bytes, since, is_for_newcomer: false, is_auxiliary: true }
}

impl RecipientQueue {
    /// Counts the oldest messages that were clearly sent before the recipient restarted: the
    /// earlier process was still heard afterwards, or the new process reports a later start.
    fn count_outdated(&self, transport: &MessageTransport, member: MemberId) -> usize {
        let Some(current) = transport.keyring.certificate_of(member) else { return 0 };
        let clocks =
            transport.peers.links_to(member).filter_map(|it| transport.peers.get(it.id)?.clock);
        let started_by = clocks.map(|clock| clock.started_by).min();
        let is_outdated = |queued: &&AddressedMessage| {
            let heard_at = self.heard.filter(|it| Some(it.0) == queued.process).map(|it| it.1);
            queued.process.is_some_and(|process| process != current.log)
                && Some(queued.message.since + TRANSIT_TIME) < started_by.max(heard_at)
        };
        self.messages.iter().take_while(is_outdated).count()
    }

    /// Counts the oldest messages that are handed over, but that the later messages which are
    /// handed over would push out of the history.
    fn count_excess(&self, history: usize) -> usize {
        if self.bytes <= history {
            return 0;
        }
        let handed = self.messages.partition_point(|it| it.number < self.backlog.handed_over);
        let mut bytes = 0;
        let fitting = self.messages.range(..handed).rev().take_while(|it| {
            bytes += it.message.cost();
            bytes <= history
        });
        handed - fitting.count()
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
        // A member without a key understands no probe, and a node that is alone burdens nobody.
        if !queue.backlog.check(queue.bytes, &transport.logs)
            || keying == Keying::Plain
            || transport.logs.is_alone()
        {
            queue.backlog.forget_probes();
            return BacklogStep::Send;
        }
        let (count, cause) = match keying {
            Keying::Gone => (queue.messages.len(), DropCause::Left),
            Keying::Sealed | Keying::Plain | Keying::Unknown(_) => {
                (queue.count_outdated(transport, member), DropCause::Restarted)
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
        let absent_since = match queue.backlog.finding {
            ProbeFinding::Unknown => return BacklogStep::Wait,
            ProbeFinding::Present => return queue.backlog.await_link(member, links, now),
            ProbeFinding::Absent(since) => since,
        };
        if queue.has_before(queue.backlog.handed_over) {
            return match queue.count_excess(transport.logs.limits.history) {
                0 => BacklogStep::Send,
                excess => self.drop_oldest(transport, member, excess, DropCause::Unkept),
            };
        }
        // The rest happens once for each probe that has found nobody, and so in batches.
        if !is_probing {
            return BacklogStep::Wait;
        }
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
            expired => self.drop_oldest(transport, member, expired, DropCause::Unkept),
        }
    }

    /// Drops a recipient's oldest `count` messages. The last enters the log without its content,
    /// and gets its outcome there.
    fn drop_oldest(
        &mut self,
        transport: &mut MessageTransport,
        member: MemberId,
        count: usize,
        cause: DropCause,
    ) -> BacklogStep {
        let MessageTransport { logs, keyring, .. } = transport;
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
        if cause == DropCause::Left {
            logs.outcomes().notify_unreached(member, dropped.len() as u64, true);
        }
        logs.send(WaitingMessage { is_auxiliary, ..auxiliary(to, Vec::new(), since) });
        // A barrier may wait for these messages. A withdrawal would end that wait with a gap, which
        // a restarted recipient must not get. It learns the number from an envelope that it skips.
        if is_named
            && cause == DropCause::Restarted
            && let Some(envelope) =
                keyring.seal(member, SealPurpose::Reliable, order, &[], logs.now())
        {
            logs.send(auxiliary(to, envelope, since - BACKDATING));
        } else if is_named {
            logs.send(auxiliary(None, encode_withdrawal(member, order.number), since));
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
