//! Round-robin scheduling of logs, so that a busy sender cannot starve the other senders.

use std::{collections::BTreeSet, ops::Bound};

use crate::wire::delivery::MessageLogId;

/// A set of logs with pending work, which are served in turn.
#[derive(Debug, Default)]
pub(super) struct Rotation {
    logs: BTreeSet<MessageLogId>,
    last: Option<MessageLogId>,
}

impl Rotation {
    pub(super) fn insert(&mut self, id: MessageLogId) {
        self.logs.insert(id);
    }

    pub(super) fn remove(&mut self, id: MessageLogId) {
        self.logs.remove(&id);
    }

    /// Returns the log to serve next. The log stays in the set until the caller removes it.
    pub(super) fn next_turn(&mut self) -> Option<MessageLogId> {
        let after = (self.last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.last = self.logs.range(after).next().or(self.logs.first()).copied();
        self.last
    }
}
