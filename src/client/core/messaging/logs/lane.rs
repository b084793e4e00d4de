//! The state of one side of a node, and the work that is pending there.

use std::collections::BTreeSet;

use super::{
    LocalTime,
    log::{Rotation, SenderLog},
    timing::TRANSIT_TIME,
};
use crate::{
    base::ids::{MemberId, Part},
    wire::multicast::MessageLogId,
};

/// Older than any entry.
const AGE_MAX: u64 = 1 << 40;

/// The state of one side, as far as delivery is concerned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SideMode {
    /// A neighbour is expected, so nothing becomes stable.
    #[default]
    Waiting,
    /// The neighbour, with this id, takes part in this protocol.
    Linked(Option<MemberId>),
    /// The neighbour is an older client, and gets what fits its protocol.
    Bridged(Option<MemberId>),
    /// No member that is present lies on this side.
    End,
    /// There may be more nodes, and no link to them has come up in time.
    Broken,
}

impl SideMode {
    pub(super) fn has_neighbour(self) -> bool {
        matches!(self, Self::Linked(_) | Self::Bridged(_))
    }

    pub(super) fn is_linked(self) -> bool {
        matches!(self, Self::Linked(_))
    }

    pub(super) fn neighbour(self) -> Option<MemberId> {
        match self {
            Self::Linked(id) | Self::Bridged(id) => id,
            Self::Waiting | Self::End | Self::Broken => None,
        }
    }
}

/// The pending work of one side.
#[derive(Debug, Default)]
pub(super) struct LaneState {
    pub(super) mode: SideMode,
    /// Whether the neighbour's summary has arrived, which says where to continue each log.
    pub(super) is_synced: bool,
    /// When the mode began, and whether the neighbour has been told how old this node was then.
    pub(super) since: LocalTime,
    pub(super) has_sent_uptime: bool,
    /// When this node began to connect. The neighbour cannot have seen the link come up earlier.
    pub(super) opened_at: LocalTime,
    /// The neighbour wants nothing that was sent before this. An older release wants all.
    pub(super) wants_since: Option<LocalTime>,
    /// The logs that remain of this node's summary, until it has been sent.
    pub(super) summary: Option<Vec<MessageLogId>>,
    pub(super) sendable: Rotation,
    /// Logs of which the neighbour has asked for a range.
    pub(super) asked: Rotation,
    /// The size of the entries that were fetched from this side, and wait for the other.
    pub(super) fetched_bytes: usize,
    /// When to look again at the entries that the neighbour is not being sent.
    pub(super) retry_at: Option<LocalTime>,
    /// Whether the neighbour is to be told of a busy reader, and the earliest time for that.
    pub(super) is_busy: bool,
    pub(super) next_busy_at: LocalTime,
    /// Logs whose progress may have changed, for the next batch and in the current one.
    pub(super) changed: BTreeSet<MessageLogId>,
    pub(super) batch: BTreeSet<MessageLogId>,
    pub(super) next_batch_at: Option<LocalTime>,
}

impl LaneState {
    pub(super) fn schedule(&mut self, id: MessageLogId, log: &SenderLog, part: Part) {
        let cursor = &log.cursors[part];
        if self.mode.is_linked() {
            self.changed.insert(id);
        }
        if cursor.asked.is_some() {
            self.asked.logs.insert(id);
        }
        if cursor.sent < log.end && !matches!(self.mode, SideMode::Waiting | SideMode::End) {
            self.sendable.logs.insert(id);
        }
    }

    pub(super) fn forget(&mut self, id: MessageLogId) {
        let Self { sendable, asked, changed, batch, .. } = self;
        for logs in [&mut sendable.logs, &mut asked.logs, changed, batch] {
            logs.remove(&id);
        }
    }

    pub(super) fn deadlines(&self) -> [Option<LocalTime>; 2] {
        [self.next_batch_at.filter(|_| !self.changed.is_empty()), self.retry_at]
    }

    /// Returns how long before the link a time was.
    pub(super) fn age_of(&self, time: LocalTime) -> u64 {
        self.since.millis_since(time).min(AGE_MAX)
    }

    /// Returns the earliest time that the neighbour can mean by an age. This only limits what it is
    /// sent: it decides by their dates which entries it is owed.
    pub(super) fn time_of(&self, age: u64) -> LocalTime {
        self.opened_at.min(self.since - TRANSIT_TIME / 2).minus_millis(age)
    }
}
