//! The free space in the application's event queue. When it runs out, messages wait unacknowledged,
//! so a slow application slows the senders down.

use super::logs::ReaderState;

/// How many more events and bytes the application's event queue can take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReaderSpace {
    pub(crate) events: usize,
    pub(crate) bytes: usize,
    /// Whether the queue has been full for so long that end-to-end messages no longer wait for
    /// room. They are dropped and reported as gaps.
    pub(crate) is_stalled: bool,
}

impl ReaderSpace {
    pub(crate) const UNLIMITED: Self =
        Self { events: usize::MAX, bytes: usize::MAX, is_stalled: false };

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
