//! End-to-end delivery of reliable messages along the chain, as a sans-IO state machine that knows
//! nothing of links. `proto-docs/protocol/delivery.md` has the protocol.
//!
//! Each process appends its messages to a log, which every node copies from one neighbour to the
//! other. Acknowledgements start at both ends of the chain. An entry that both have acknowledged is
//! *stable*; until then every node keeps it, and resends it to a new neighbour that lacks it.
//!
//! - `log`: this node's copy of one log.
//! - `outbox`: own messages, flow control, and the outcome of a flush.
//! - `exchange`: the frames to and from both neighbours.
//! - `inbox`: reassembly, and gaps.
//! - `retention`: stability, the history for returning nodes, and the bounds on memory.

mod exchange;
mod inbox;
mod log;
mod outbox;
mod retention;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

pub(crate) use self::{
    exchange::LaneMode,
    inbox::{Delivery, ReaderState},
    outbox::LossTally,
};
use self::{
    exchange::LaneState, inbox::Inbox, log::SenderLog, outbox::OwnMessages, retention::Retention,
};
use crate::{
    base::{
        ids::{MemberId, Part, Sides},
        limits::RELIABLE_BYTES_MAX,
    },
    wire::multicast::MessageLogId,
};

const MIB: usize = 1 << 20;

/// The sizes of the buffers, in bytes. The simulator scales them down.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MulticastLimits {
    /// Unstable entries that all senders share, and the least that one sender may have.
    window: usize,
    window_min: usize,
    /// A sender's window after a pause. Senders that start at once do not know of each other.
    window_initial: usize,
    /// Unstable entries beyond which some are given up. Only broken flow control gets here.
    unstable: usize,
    /// Stable entries kept for nodes that return.
    history: usize,
    /// Messages above `large_min` take turns, because every receiver holds each until it is whole.
    /// Senders keep those in progress within `large`.
    large_min: usize,
    large: usize,
    /// Incomplete messages beyond which the stalest is given up.
    reassembly: usize,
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
enum PlantedFault {
    /// Acknowledges for itself, without waiting for the nodes beyond.
    HopByHopAck,
    /// Accepts a chunk that it already has.
    NoDeduplication,
    /// Passes over a hole without an event.
    SilentHole,
}

/// One node's part in end-to-end delivery. [`Self::drive`] must precede each batch of calls.
#[derive(Debug)]
pub(crate) struct Multicast {
    pub(crate) limits: MulticastLimits,
    own: MessageLogId,
    id: Option<MemberId>,
    logs: BTreeMap<MessageLogId, SenderLog>,
    lanes: Sides<LaneState>,
    outbox: OwnMessages,
    inbox: Inbox,
    retention: Retention,
    started_at: Instant,
    /// When the service first accepted this node, in the unit of [`Self::millis`].
    joined_at: i64,
    now: Instant,
    /// `now` in milliseconds since the start. Messages from before it have negative times.
    millis: i64,
    /// Set only by the simulator.
    planted: Option<PlantedFault>,
}

impl Multicast {
    pub(crate) fn new(own: MessageLogId, now: Instant) -> Self {
        Self {
            limits: MulticastLimits::default(),
            own,
            id: None,
            logs: BTreeMap::from([(own, SenderLog::default())]),
            lanes: Sides::default(),
            outbox: OwnMessages::new(now),
            inbox: Inbox::default(),
            retention: Retention::default(),
            started_at: now,
            joined_at: i64::MAX,
            now,
            millis: 0,
            planted: None,
        }
    }

    pub(crate) fn own_log(&self) -> MessageLogId {
        self.own
    }

    pub(crate) fn id(&self) -> Option<MemberId> {
        self.id
    }

    /// Records the id that the service has assigned.
    pub(crate) fn set_id(&mut self, id: Option<MemberId>) {
        if id.is_some() {
            self.joined_at = self.joined_at.min(self.millis);
        }
        self.id = id;
    }

    /// Advances the time, notes the state of both sides, and handles the timeouts that are due.
    pub(crate) fn drive(&mut self, modes: Sides<LaneMode>, now: Instant) {
        self.set_time(now);
        self.set_modes(modes);
        self.expire_own_messages();
        self.expire_partial_messages();
        self.evict();
    }

    /// Returns when [`Self::drive`] is next due.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = Option<Instant>> {
        let lanes = [Part::Tail, Part::Head].map(|part| self.lanes[part].ack_deadline());
        lanes.into_iter().chain(self.outbox_deadlines())
    }

    fn set_time(&mut self, now: Instant) {
        (self.now, self.millis) = (now, to_millis(now - self.started_at));
    }

    fn is_planted(&self, fault: PlantedFault) -> bool {
        cfg!(test) && self.planted == Some(fault)
    }
}

fn to_millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
