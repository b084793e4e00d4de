//! Graceful shutdown: the node flushes its queues, sends LEAVE so that the service links its
//! neighbours to each other, and then notifies the neighbours.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::{Action, Core, PARTS, session::SessionPhase};
use crate::{
    base::{ids::Part, limits::ALONE_LINGER},
    client::event::{Event, Trouble},
    wire::v2::client::{Beyond, NodeRequest},
};

/// Timeout for BYE, which the service sends once the leave is durable.
const BYE_TIMEOUT: Duration = Duration::from_secs(1);

/// The leave datagram is sent this many times, because it may be lost.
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
    Flushing { mode: CloseMode, by: Option<Instant>, alone_by: Instant },
    /// LEAVE was sent.
    AwaitingBye { by: Instant },
    /// Sending leave datagrams; `sent` counts them.
    Notifying { sent: u32, next_at: Instant },
    /// The node has stopped.
    Closed,
}

impl ShutdownState {
    /// Returns whether the node is still in the chain, and forwards messages.
    pub(super) fn is_open(self) -> bool {
        matches!(self, Self::Running | Self::Flushing { .. })
    }

    /// Returns when the next step is due.
    pub(super) fn deadlines(self) -> [Option<Instant>; 2] {
        match self {
            Self::Running | Self::Closed => [None, None],
            Self::Flushing { by, alone_by, .. } => [by, Some(alone_by)],
            Self::AwaitingBye { by: at } | Self::Notifying { next_at: at, .. } => [Some(at), None],
        }
    }
}

impl Core {
    pub(super) fn close(&mut self, mode: CloseMode, linger: Duration) {
        if self.shutdown == ShutdownState::Running {
            let (by, alone_by) = (self.now.checked_add(linger), self.now + ALONE_LINGER);
            self.shutdown = ShutdownState::Flushing { mode, by, alone_by };
        }
    }

    /// Returns whether broadcasts from this side are accepted. A closing node must drain its
    /// queues, so it leaves new ones with their sender, which resends them to its next neighbour.
    pub(super) fn forwards_from(&self, part: Part) -> bool {
        let onward = &self.sides[part.opposite()];
        // Two closing neighbours would wait for each other, so the later one yields.
        let yields = part == Part::Tail && !self.sides[Part::Tail].outgoing.is_empty();
        self.is_running() || onward.beyond == Beyond::End || yields
    }

    fn is_drained(&self, alone_by: Instant) -> bool {
        let sides = &self.sides;
        let awaits_newcomer = self.now < alone_by
            && sides.iter().all(|side| !side.is_up())
            && sides.iter().any(|side| !side.outgoing.is_empty());
        !awaits_newcomer && !sides.iter().any(|it| it.is_flushing(it.outgoing.end(), self.now))
    }

    /// Stops a node that the service has rejected permanently.
    pub(super) fn refuse(&mut self, trouble: Trouble) {
        self.actions.push(Action::Emit(Event::Refused(Arc::new(trouble))));
        self.notify_neighbours();
    }

    pub(super) fn notify_neighbours(&mut self) {
        self.shutdown = ShutdownState::Notifying { sent: 0, next_at: self.now };
    }

    /// Advances the shutdown as far as possible.
    pub(super) fn drive_shutdown(&mut self) {
        let now = self.now;
        let is_settled = !self.is_running() && self.multicast.try_flush(self.multicast.accepted());
        match self.shutdown {
            ShutdownState::Flushing { mode, by, alone_by }
                if by.is_some_and(|by| now >= by) || (is_settled && self.is_drained(alone_by)) =>
            {
                if mode == CloseMode::Detach {
                    // A leave datagram would make the neighbours close the gap before a restart.
                    self.stop();
                } else if self.session.phase == SessionPhase::Established {
                    self.send_request(NodeRequest::Leave.encode());
                    self.shutdown = ShutdownState::AwaitingBye { by: now + BYE_TIMEOUT };
                } else {
                    self.notify_neighbours();
                }
            }
            ShutdownState::AwaitingBye { by }
                if now >= by || self.session.phase != SessionPhase::Established =>
            {
                self.notify_neighbours();
            }
            ShutdownState::Notifying { sent: LEAVE_COPIES, next_at } if now >= next_at => {
                self.stop();
            }
            ShutdownState::Notifying { sent, next_at } if now >= next_at => {
                for part in PARTS {
                    self.send_leave(part, self.leave_id);
                }
                let next_at = now + LEAVE_INTERVAL;
                self.shutdown = ShutdownState::Notifying { sent: sent + 1, next_at };
            }
            ShutdownState::Running
            | ShutdownState::Flushing { .. }
            | ShutdownState::AwaitingBye { .. }
            | ShutdownState::Notifying { .. }
            | ShutdownState::Closed => return,
        }
        self.drive_shutdown();
    }

    fn stop(&mut self) {
        PARTS.into_iter().for_each(|part| self.release_link(part));
        self.shutdown = ShutdownState::Closed;
    }

    /// Returns whether the application may still send.
    pub(crate) fn is_running(&self) -> bool {
        self.shutdown == ShutdownState::Running
    }

    /// Returns whether the node has ended.
    pub(crate) fn is_closed(&self) -> bool {
        self.shutdown == ShutdownState::Closed
    }
}
