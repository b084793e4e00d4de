//! Measures how much one recipient uses the chain, and probes whether the chain reaches it. The
//! module `backlog` decides from this what becomes of the recipient's messages.

use super::super::{
    clock::LocalTime,
    logs::{ChainLogs, WaitingMessage},
    timing::{DETOUR_WAIT, REFRESH_INTERVAL, TRANSIT_TIME},
};
use crate::{
    base::ids::MemberId,
    client::core::channel::FrameLinks,
    wire::{
        delivery::{ADDRESSEE_MAX, MessageKind, MessageLogId},
        direct::{MessageNumber, encode_barrier, encode_probe},
    },
};

/// The rate at which one recipient's messages may keep entering the log without forming a backlog.
/// It is an eighth of a line of 1 Mbit/s.
const UNPROBED_BYTES_PER_MILLI: u64 = 16;

/// What the probes have shown of a recipient.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum ProbeFinding {
    #[default]
    Unknown,
    Present,
    /// No probe has found it since this time.
    Absent(LocalTime),
}

/// What the sender does next with a recipient that has no link.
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
    pub(super) finding: ProbeFinding,
    /// The latest probe's number in the log, and when it was sent.
    probe: Option<(u64, LocalTime)>,
    /// Whether the recipient has had a link or been absent since a probe last found it. A new link
    /// is then worth another attempt.
    may_relink: bool,
    /// Until when the backlog waits for that attempt.
    relink_until: LocalTime,
    /// Messages below this number enter the log although their recipient is absent.
    pub(super) handed_over: MessageNumber,
    /// The application has been told that the messages below this number are unreached.
    pub(super) notified: MessageNumber,
    /// The process whose backlog was last dropped because it had been replaced, and when.
    pub(super) replaced: Option<(MessageLogId, LocalTime)>,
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

    pub(super) fn forget_probes(&mut self) {
        self.finding = ProbeFinding::Unknown;
        self.probe = None;
    }

    /// Returns whether this many queued bytes are a backlog.
    pub(super) fn check(&mut self, queued: usize, logs: &ChainLogs) -> bool {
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
    pub(super) fn read_probe(&mut self, logs: &mut ChainLogs) -> bool {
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
    pub(super) fn await_link(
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

    pub(super) fn send_probe(&mut self, to: MemberId, date: LocalTime, logs: &mut ChainLogs) {
        self.probe = Some((send_probe(to, date, logs), logs.now()));
    }
}

/// Logs a probe, and returns its number.
pub(super) fn send_probe(to: MemberId, date: LocalTime, logs: &mut ChainLogs) -> u64 {
    let number = logs.accepted().0;
    logs.send(auxiliary(Some(to), encode_probe(), date));
    // A barrier for nobody keeps the next envelope from being taken for the probe's rest.
    logs.send(auxiliary(None, encode_barrier(&[(ADDRESSEE_MAX, MessageNumber(0))]), date));
    number
}

/// Returns an envelope for one member, or a barrier, that is not one of the application's messages.
pub(super) fn auxiliary(to: Option<MemberId>, bytes: Vec<u8>, since: LocalTime) -> WaitingMessage {
    let kind = if to.is_some() { MessageKind::Sealed } else { MessageKind::Barrier };
    WaitingMessage {
        to,
        kind,
        bytes,
        since,
        is_for_newcomer: false,
        copied_with: None,
        is_auxiliary: true,
        is_call: false,
    }
}
