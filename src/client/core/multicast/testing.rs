//! What the delivery simulator inspects.

use super::{ENTRY_OVERHEAD_BYTES, Multicast, early::WAITING_BYTES_MAX};
use crate::{base::limits::RELIABLE_BYTES_MAX, wire::multicast::CHUNK_BYTES};

/// The state of the buffers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BufferUsage {
    pub(crate) unstable: usize,
    pub(crate) history: usize,
    pub(crate) partial: usize,
    pub(crate) logs: usize,
    /// Whether all are within their limits, and their accounts are right.
    pub(crate) is_bounded: bool,
}

impl Multicast {
    pub(crate) fn usage(&self) -> BufferUsage {
        let (limits, unstable, history) =
            (self.limits, self.retention.unstable_bytes, self.retention.history_bytes);
        // The history is trimmed in the next turn, so it may hold what has just become stable.
        let is_bounded = self.logs.values().map(|log| log.unstable_bytes).sum::<usize>()
            == unstable
            && unstable <= limits.unstable
            && unstable + history
                <= limits.unstable + limits.history + CHUNK_BYTES + ENTRY_OVERHEAD_BYTES
            && self.lanes.iter().all(|it| it.fetched_bytes <= limits.unstable + limits.history)
            && self.inbox.partial_bytes <= limits.reassembly
            && self.early.bytes <= WAITING_BYTES_MAX
            && self.outbox.queued_bytes <= 2 * RELIABLE_BYTES_MAX;
        let partial = self.inbox.partial_bytes;
        BufferUsage { unstable, history, partial, logs: self.logs.len(), is_bounded }
    }

    /// Returns the size of all entries, by counting them.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.logs.values().flat_map(|log| &log.entries).map(|entry| entry.cost()).sum()
    }
}
