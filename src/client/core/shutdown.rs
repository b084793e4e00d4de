//! Graceful shutdown: the node flushes its queues, and tells the service which messages it holds. A
//! node that leaves also sends LEAVE so that the service links its neighbours to each other, and
//! then notifies the neighbours.

use std::time::Duration;

use crate::base::clock::Instant;

/// Timeout for BYE, which the service sends once the leave is durable.
const BYE_TIMEOUT: Duration = Duration::from_secs(1);

/// The links' close is sent up to this many times, because it may be lost.
const LEAVE_COPIES: u32 = 3;
const LEAVE_INTERVAL: Duration = Duration::from_millis(40);

/// The fate of a node's identity when the node ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CloseMode {
    /// The service forgets the node, and links its neighbours at once.
    Leave,
    /// The service keeps the node for a program that joins with the same secret.
    Detach,
}

/// The progress of a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ShutdownState {
    /// No shutdown was requested.
    Running,
    /// Waiting for the neighbours to acknowledge the last messages.
    Flushing { mode: CloseMode, by: Option<Instant> },
    /// Waiting for the WELCOME of a CONNECT that is under way, which would leave a member behind.
    AwaitingWelcome { mode: CloseMode, by: Instant },
    /// The last requests were sent to the service.
    AwaitingBye { mode: CloseMode, by: Instant },
    /// Closing the links repeatedly; `sent` counts them.
    Notifying { sent: u32, next_at: Instant },
    /// The node has stopped.
    Closed,
}

/// What a shutdown needs done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ShutdownStep {
    SayGoodbye(CloseMode),
    NotifyNeighbours,
    Stop,
}

impl ShutdownState {
    /// Returns whether the node is still in the chain, and forwards messages.
    pub(super) fn is_open(self) -> bool {
        matches!(self, Self::Running | Self::Flushing { .. } | Self::AwaitingWelcome { .. })
    }

    /// Begins to flush, unless the node is closing already.
    pub(super) fn close(&mut self, mode: CloseMode, linger: Duration, now: Instant) {
        if *self == Self::Running {
            *self = Self::Flushing { mode, by: now.checked_add(linger) };
        }
    }

    /// Skips to the last stage, because the node is no longer in the chain.
    pub(super) fn notify_neighbours(&mut self, now: Instant) {
        *self = Self::Notifying { sent: 0, next_at: now };
    }

    /// Ends the wait for the answer to the node's last requests.
    pub(super) fn handle_bye(&mut self, now: Instant) {
        if let Self::AwaitingBye { by, .. } = self {
            *by = now;
        }
    }

    /// Ends the wait between the copies of the links' close, if `is_answered` by every peer.
    pub(super) fn skip_copies(&mut self, is_answered: impl FnOnce() -> bool, now: Instant) {
        if matches!(self, Self::Notifying { sent: 1.., .. }) && is_answered() {
            *self = Self::Notifying { sent: LEAVE_COPIES, next_at: now };
        }
    }

    /// Returns the next step that is due. `is_drained` if no message is worth waiting for.
    pub(super) fn poll_step(
        &mut self,
        is_drained: bool,
        has_session: bool,
        is_joining: bool,
        now: Instant,
    ) -> Option<ShutdownStep> {
        let notifying = |sent| {
            (
                Self::Notifying { sent, next_at: now + LEAVE_INTERVAL },
                ShutdownStep::NotifyNeighbours,
            )
        };
        let ending = |mode| match mode {
            // Closing the links would make the neighbours close the gap before a restart.
            CloseMode::Detach => (Self::Closed, ShutdownStep::Stop),
            CloseMode::Leave => notifying(1),
        };
        if let Self::Flushing { mode, by } = *self
            && (is_drained || by.is_some_and(|by| now >= by))
        {
            *self = Self::AwaitingWelcome { mode, by: now + BYE_TIMEOUT };
        }
        let (next, step) = match *self {
            Self::AwaitingWelcome { mode, by } if has_session && (!is_joining || now >= by) => {
                (Self::AwaitingBye { mode, by: now + BYE_TIMEOUT }, ShutdownStep::SayGoodbye(mode))
            }
            // The service may have admitted the node, and would keep its seat for the whole grace.
            // It handles LEAVE after the CONNECT.
            Self::AwaitingWelcome { mode: mode @ CloseMode::Leave, by }
                if is_joining && now >= by =>
            {
                (Self::Notifying { sent: 0, next_at: now }, ShutdownStep::SayGoodbye(mode))
            }
            Self::AwaitingWelcome { mode, by } if !is_joining || now >= by => ending(mode),
            Self::AwaitingBye { mode, by } if now >= by || !has_session => ending(mode),
            Self::Notifying { sent: LEAVE_COPIES, next_at } if now >= next_at => {
                (Self::Closed, ShutdownStep::Stop)
            }
            Self::Notifying { sent, next_at } if now >= next_at => notifying(sent + 1),
            Self::Running
            | Self::Flushing { .. }
            | Self::AwaitingWelcome { .. }
            | Self::AwaitingBye { .. }
            | Self::Notifying { .. }
            | Self::Closed => return None,
        };
        *self = next;
        Some(step)
    }

    /// Returns when the next step is due.
    pub(super) fn poll_timeout(self) -> Option<Instant> {
        match self {
            Self::Running | Self::Closed => None,
            Self::Flushing { by, .. } => by,
            Self::AwaitingWelcome { by: at, .. }
            | Self::AwaitingBye { by: at, .. }
            | Self::Notifying { next_at: at, .. } => Some(at),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    #[test]
    fn a_node_whose_welcome_is_late_still_leaves() {
        for (mode, step) in [
            (CloseMode::Leave, ShutdownStep::SayGoodbye(CloseMode::Leave)),
            (CloseMode::Detach, ShutdownStep::Stop),
        ] {
            let (mut state, now) = (ShutdownState::Running, clock::now());
            state.close(mode, Duration::ZERO, now);
            assert_eq!(state.poll_step(true, false, true, now), None);
            assert_eq!(state.poll_step(true, false, true, now + BYE_TIMEOUT), Some(step));
            assert!(!state.is_open());
        }
    }
}
