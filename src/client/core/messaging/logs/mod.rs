//! End-to-end delivery of reliable messages along the chain, as a sans-IO state machine that knows
//! nothing of links. `proto-docs/protocol/delivery.md` has the protocol.
//!
//! Each process appends its messages to a log, which every node copies from one neighbour to the
//! other. Acknowledgements start at both ends of the chain. An entry that both have acknowledged is
//! *stable*; until then every node keeps it, and resends it to a new neighbour that lacks it.
//!
//! - `owed`: who is owed what. `audience`: the service's word on that.
//! - `log`: this node's copy of one log.
//! - `outbox`: own messages, and flow control.
//! - `outcome`: what became of them.
//! - `lane`: the state of one side.
//! - `exchange`: the frames to and from both neighbours.
//! - `catch_up`: which entries a newcomer or a returning member gets.
//! - `early`: entries that shortcuts have brought ahead of the chain.
//! - `inbox`: reassembly, and gaps.
//! - `retention`: stability, the history for returning nodes, and the bounds on memory.

mod audience;
mod catch_up;
mod early;
mod exchange;
mod inbox;
#[cfg(test)]
mod invariants;
mod lane;
mod log;
mod outbox;
mod outcome;
mod owed;
mod retention;

use std::{collections::BTreeMap, time::Duration};

use self::{
    audience::Audience, early::EarlyEntries, inbox::Inbox, lane::LaneState, log::SenderLog,
    outbox::OwnMessages, outcome::Outcomes, retention::Retention,
};
pub(crate) use self::{
    exchange::ProvenEntry,
    inbox::{Delivery, LogMessage, LogPlace, ReaderState},
    lane::SideMode,
    log::ENTRY_OVERHEAD_BYTES,
    outbox::WaitingMessage,
    outcome::LossTally,
};
use super::{
    clock::LocalTime,
    timing::{self, ACK_INTERVAL, TICK_INTERVAL},
    trust::BatchProof,
};
use crate::{
    base::{
        ids::{MemberId, Sides},
        limits::RELIABLE_BYTES_MAX,
    },
    wire::{
        certificate::MemberCertificate,
        direct::LogLength,
        multicast::{LogOffset, MessageLogId},
    },
};

const MIB: usize = 1 << 20;

/// The sizes of the buffers, in bytes. The simulator scales them down.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogLimits {
    /// Unstable entries that all senders share, and the least that one sender may have.
    pub(crate) window: usize,
    pub(crate) window_min: usize,
    /// A sender's window after a pause. Senders that start at once do not know of each other.
    pub(crate) window_initial: usize,
    /// Unstable entries beyond which some are given up. Only broken flow control gets here.
    pub(crate) unstable: usize,
    /// Stable entries kept for nodes that return.
    pub(crate) history: usize,
    /// Messages above `large_min` take turns, because every receiver holds each until it is whole.
    /// Senders keep those in progress within `large`.
    pub(crate) large_min: usize,
    pub(crate) large: usize,
    /// Incomplete messages beyond which the stalest is given up.
    pub(crate) reassembly: usize,
    /// The largest message that the application takes.
    pub(crate) message: usize,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self {
            window: 8 * MIB,
            window_min: 32 * 1024,
            window_initial: 256 * 1024,
            unstable: 48 * MIB,
            history: 8 * MIB,
            large_min: 256 * 1024,
            large: 2 * RELIABLE_BYTES_MAX,
            reassembly: 3 * RELIABLE_BYTES_MAX,
            message: RELIABLE_BYTES_MAX,
        }
    }
}

/// A fault that the simulator must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlantedFault {
    /// Acknowledges for itself, without waiting for the nodes beyond.
    HopByHopAck,
    /// Accepts a chunk that it already has.
    NoDeduplication,
    /// Passes over a hole without an event.
    SilentHole,
    /// Broadcasts without naming the addressed messages before.
    NoBarrier,
    /// Delivers an addressed message without waiting for the log.
    NoWaitForLog,
}

/// One node's part in end-to-end delivery. [`Self::drive`] must precede each batch of calls.
#[derive(Debug, Default)]
pub(crate) struct ChainLogs {
    pub(crate) limits: LogLimits,
    /// Whether the application takes messages. Otherwise the node is owed none.
    pub(crate) is_receiving: bool,
    own: MessageLogId,
    id: Option<MemberId>,
    logs: BTreeMap<MessageLogId, SenderLog>,
    lanes: Sides<LaneState>,
    audience: Audience,
    outbox: OwnMessages,
    outcomes: Outcomes,
    inbox: Inbox,
    early: EarlyEntries,
    /// The own entries before this have been signed.
    signed_until: LogOffset,
    retention: Retention,
    now: LocalTime,
    /// When the process last ran again after a pause.
    resumed_at: LocalTime,
    /// Set only by the simulator.
    pub(crate) planted: Option<PlantedFault>,
}

impl ChainLogs {
    pub(crate) fn new(own: MessageLogId) -> Self {
        let logs = BTreeMap::from([(own, SenderLog::default())]);
        Self { is_receiving: true, own, logs, ..Self::default() }
    }

    pub(crate) fn own_log(&self) -> MessageLogId {
        self.own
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
        u32::try_from(self.now.millis_since(time)).unwrap_or(u32::MAX)
    }

    /// Returns how much of a log this node has passed.
    pub(crate) fn passed(&self, id: MessageLogId) -> LogLength {
        LogLength(self.logs.get(&id).map_or(0, |log| log.next_to_deliver().message()))
    }

    /// Returns when an entry of a log last arrived.
    pub(crate) fn appended_at(&self, id: MessageLogId) -> LocalTime {
        self.logs.get(&id).map_or(LocalTime::START, |log| log.active_at)
    }

    /// Returns the date of a log's newest entry.
    pub(crate) fn newest_date(&self, id: MessageLogId) -> LocalTime {
        self.logs.get(&id).and_then(|log| log.sent_at).unwrap_or(self.now)
    }

    /// Notes that a member has not left, and how long this node may go on believing that.
    pub(crate) fn note_member(&mut self, member: &MemberCertificate, time: Duration) {
        let (now, log) = (self.now, self.log(member.log));
        (log.sender, log.expected_until) =
            (Some(member.member), log.expected_until.max(now + time));
    }

    /// Advances the time, notes the state of both sides, and handles the timeouts that are due.
    pub(crate) fn drive(&mut self, modes: Sides<SideMode>, now: LocalTime) {
        self.set_time(now);
        self.set_links(modes);
        self.signal_busy_reader();
        self.retry_withheld();
        self.sweep_early();
        self.expire_own_messages();
        self.expire_partial_messages();
        self.evict();
    }

    /// Returns when [`Self::drive`] is next due.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = Option<LocalTime>> {
        let lanes = self.lanes.iter().flat_map(LaneState::deadlines);
        let tick = self.is_ticking().then(|| self.now + TICK_INTERVAL);
        let loopback = (self.inbox.loopback_bytes > 0).then(|| self.now + ACK_INTERVAL);
        let times = [tick, loopback, self.outcomes.deadline(), self.early.sweep_at];
        let times = times.into_iter().chain(lanes);
        times.chain(self.outbox_deadlines()).chain(self.audience_deadlines())
    }

    pub(crate) fn set_time(&mut self, now: LocalTime) {
        // The others are not to blame for a pause of this process, so their time starts anew.
        if now >= std::mem::replace(&mut self.now, now) + 2 * TICK_INTERVAL {
            self.resumed_at = now;
            if self.is_ticking() {
                self.outbox.progress_at = now;
                self.audience.handle_pause(now);
            }
        }
    }

    pub(crate) fn is_planted(&self, fault: PlantedFault) -> bool {
        cfg!(test) && self.planted == Some(fault)
    }

    fn is_ticking(&self) -> bool {
        self.lanes.iter().any(|lane| lane.mode.has_neighbour() || lane.mode == SideMode::Waiting)
    }
}
