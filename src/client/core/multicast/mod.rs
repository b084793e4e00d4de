//! End-to-end delivery of reliable messages along the chain, as a sans-IO state machine that knows
//! nothing of links. `proto-docs/protocol/delivery.md` has the protocol.
//!
//! Each process appends its messages to a log, which every node copies from one neighbour to the
//! other. Acknowledgements start at both ends of the chain. An entry that both have acknowledged is
//! *stable*; until then every node keeps it, and resends it to a new neighbour that lacks it.
//!
//! - `audience`: who is owed messages, by the service's word.
//! - `log`: this node's copy of one log.
//! - `outbox`: own messages, and flow control.
//! - `outcome`: what became of them.
//! - `lane`: the state of one side.
//! - `exchange`: the frames to and from both neighbours.
//! - `catch_up`: which entries a newcomer or a returning member gets.
//! - `signing`: puts the signature on own entries.
//! - `early`: entries that shortcuts have brought ahead of the chain.
//! - `inbox`: reassembly, and gaps.
//! - `retention`: stability, the history for returning nodes, and the bounds on memory.

mod audience;
mod catch_up;
mod early;
mod exchange;
mod inbox;
mod lane;
mod log;
mod outbox;
mod outcome;
mod retention;
mod signing;
#[cfg(test)]
mod testing;

use std::{collections::BTreeMap, time::Duration};

use self::{
    audience::Audience, early::EarlyEntries, inbox::Inbox, lane::LaneState, log::SenderLog,
    outbox::OwnMessages, outcome::Outcomes, retention::Retention,
};
pub(crate) use self::{
    exchange::ProvenEntry,
    inbox::{Delivery, LogMessage, ReaderState},
    lane::LaneMode,
    log::ENTRY_OVERHEAD_BYTES,
    outbox::WaitingMessage,
    outcome::{LossTally, Unreached},
    retention::HISTORY_TIME,
};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, Part, Sides},
        limits::RELIABLE_BYTES_MAX,
    },
    wire::multicast::{LogOffset, MessageLogId},
};

const MIB: usize = 1 << 20;

/// A node that has or expects a neighbour is driven at this interval at least. If twice that has
/// passed, its process was paused.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_secs(2);

/// The sizes of the buffers, in bytes. The simulator scales them down.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MulticastLimits {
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

impl Default for MulticastLimits {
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
#[derive(Debug)]
pub(crate) struct Multicast {
    pub(crate) limits: MulticastLimits,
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
    started_at: Instant,
    /// When the service first accepted this node, in the unit of [`Self::millis`].
    joined_at: i64,
    now: Instant,
    /// `now` in milliseconds since the start. Messages from before it have negative times.
    millis: i64,
    /// The time that the system was suspended. It counts in `millis`, but not in an `Instant`.
    suspended: Duration,
    /// Set only by the simulator.
    pub(crate) planted: Option<PlantedFault>,
}

impl Multicast {
    pub(crate) fn new(own: MessageLogId, now: Instant) -> Self {
        Self {
            limits: MulticastLimits::default(),
            is_receiving: true,
            own,
            id: None,
            logs: BTreeMap::from([(own, SenderLog::default())]),
            lanes: Sides::default(),
            audience: Audience::default(),
            outbox: OwnMessages::new(now),
            outcomes: Outcomes::default(),
            inbox: Inbox::default(),
            early: EarlyEntries::default(),
            signed_until: LogOffset::default(),
            retention: Retention::default(),
            started_at: now,
            joined_at: i64::MAX,
            now,
            millis: 0,
            suspended: Duration::ZERO,
            planted: None,
        }
    }

    pub(crate) fn own_log(&self) -> MessageLogId {
        self.own
    }

    pub(crate) fn id(&self) -> Option<MemberId> {
        self.id
    }

    /// Returns the time in milliseconds since the start.
    pub(crate) fn millis(&self) -> i64 {
        self.millis
    }

    /// Converts a time in the past, after which the system has not been suspended.
    pub(crate) fn millis_of(&self, time: Instant) -> i64 {
        self.millis - to_millis(self.now.saturating_duration_since(time))
    }

    pub(crate) fn age_of(&self, time: i64) -> u32 {
        u32::try_from((self.millis - time).max(0)).unwrap_or(u32::MAX)
    }

    /// Returns how many messages of a log this node has passed.
    pub(crate) fn passed(&self, id: MessageLogId) -> u64 {
        self.logs.get(&id).map_or(0, |log| log.next_to_deliver().message())
    }

    /// Returns when an entry of a log last arrived.
    pub(crate) fn appended_at(&self, id: MessageLogId) -> Option<i64> {
        self.logs.get(&id).map(|log| log.active_at)
    }

    pub(crate) fn heard_at(&self, id: MessageLogId) -> Option<i64> {
        self.logs.get(&id)?.heard_at
    }

    /// Notes that a member has sent this node a message outside its log.
    pub(crate) fn note_sender(&mut self, id: MessageLogId, member: MemberId) {
        let (now, log) = (self.millis, self.log(id));
        (log.sender, log.heard_at) = (Some(member), Some(now));
    }

    /// Ages all messages by a time in which the system was suspended.
    pub(crate) fn handle_suspend(&mut self, time: Duration) {
        self.suspended += time;
        self.set_time(self.now);
    }

    /// Advances the time, notes the state of both sides, and handles the timeouts that are due.
    pub(crate) fn drive(&mut self, modes: Sides<LaneMode>, now: Instant) {
        self.set_time(now);
        self.set_links(modes);
        self.signal_busy_reader();
        self.retry_catching_up();
        self.expire_own_messages();
        self.expire_partial_messages();
        self.evict();
    }

    /// Returns when [`Self::drive`] is next due.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = Option<Instant>> {
        let lanes = [Part::Tail, Part::Head].map(|part| self.lanes[part].ack_deadline());
        let times = self.audience_deadlines().into_iter().chain([self.outcomes.deadline()]);
        let times = times.map(|time| time.map(|time| self.instant_of(time)));
        let tick = self.is_ticking().then(|| self.now + TICK_INTERVAL);
        lanes.into_iter().chain(self.outbox_deadlines()).chain(times).chain([tick])
    }

    pub(crate) fn set_time(&mut self, now: Instant) {
        let millis = to_millis(now - self.started_at + self.suspended);
        // The others are not to blame for a pause of this process, so their time starts anew.
        if millis >= self.millis + 2 * to_millis(TICK_INTERVAL) && self.is_ticking() {
            self.outbox.handle_progress(now);
            self.audience.handle_pause(millis);
        }
        (self.now, self.millis) = (now, millis);
    }

    fn is_ticking(&self) -> bool {
        self.lanes.iter().any(|lane| lane.mode.has_neighbour() || lane.mode == LaneMode::Waiting)
    }

    /// Converts from the unit of [`Self::millis()`]. The past becomes the present.
    pub(crate) fn instant_of(&self, time: i64) -> Instant {
        self.now + Duration::from_millis(u64::try_from(time - self.millis).unwrap_or(0))
    }

    pub(crate) fn is_planted(&self, fault: PlantedFault) -> bool {
        cfg!(test) && self.planted == Some(fault)
    }
}

pub(crate) fn to_millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
