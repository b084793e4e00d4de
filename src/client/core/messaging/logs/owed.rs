//! Decides who is owed what: this process by an entry's date, and others by the service's word.

use super::{
    super::clock::LocalTime,
    ChainLogs,
    lane::SideMode,
    log::{SenderLog, StoredEntry},
};

/// Who may be owed an own message that no neighbour takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claimants {
    /// The node has not joined, so nobody can ever ask it for the message.
    Unknown,
    Nobody,
    /// Members that are absent, or have only just left. No flush waits for them.
    Absent,
    Present,
}

impl SenderLog {
    /// Returns whether this process is owed the entry that continues the log, if it is meant.
    pub(super) fn judge(&mut self, entry: &StoredEntry) -> bool {
        let is_new = entry.date >= LocalTime::START;
        let is_start = entry.chunk.is_none() || entry.span.start.chunk() == 0;
        // Broadcasts are in the order of sending, so the first that is owed decides for the rest.
        self.is_current |= is_new && is_start;
        match &entry.chunk {
            Some(_) if !is_start => self.entries.back().map_or(self.evicted.1, |it| it.is_owed),
            // It may have waited for a link to an earlier process, or even have reached that.
            Some(chunk) if chunk.to.is_some() => is_new && !chunk.is_received,
            Some(_) | None => self.is_current,
        }
    }
}

impl ChainLogs {
    /// Goes by the service's last answer, which [`Self::may_judge`] renews.
    pub(super) fn claimants(&self, date: LocalTime) -> Claimants {
        match self.has_two_ends() {
            true if self.audience.had_addressee(date) => Claimants::Absent,
            true => Claimants::Nobody,
            false if self.id.is_some() => Claimants::Present,
            false => Claimants::Unknown,
        }
    }

    /// Returns whether the claimants of a message are known, and asks if not. A node that is cut
    /// off hears of no newcomer, so an answer from before the message proves nothing.
    pub(super) fn may_judge(&mut self, date: LocalTime) -> bool {
        !self.has_two_ends() || self.audience.confirm(date, self.now)
    }

    pub(super) fn has_two_ends(&self) -> bool {
        self.lanes.iter().all(|lane| lane.mode == SideMode::End)
    }
}
