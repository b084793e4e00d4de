//! The room in the application's event queue, by which a slow reader slows the senders.

use super::logs::ReaderState;

/// How much more the application's event queue takes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReaderSpace {
    pub(crate) events: usize,
    pub(crate) bytes: usize,
    /// While set, no hop-by-hop or unreliable messages are accepted from neighbours.
    pub(crate) is_behind: bool,
    /// While set, unreliable messages would be stale by the time they are read.
    pub(crate) is_backlogged: bool,
    /// It has taken nothing for so long that end-to-end messages pass it by.
    pub(crate) is_stalled: bool,
}

impl ReaderSpace {
    pub(crate) const UNLIMITED: Self = Self {
        events: usize::MAX,
        bytes: usize::MAX,
        is_behind: false,
        is_backlogged: false,
        is_stalled: false,
    };

    pub(crate) fn is_full(self) -> bool {
        self.events == 0 || self.bytes == 0
    }

    pub(super) fn take(&mut self, bytes: usize) {
        self.events = self.events.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    pub(super) fn state(self) -> ReaderState {
        match (self.is_full(), self.is_stalled) {
            (false, _) => ReaderState::Ready,
            (true, false) => ReaderState::Full,
            (true, true) => ReaderState::Stalled,
        }
    }
}
