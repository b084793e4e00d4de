//! A command that is queued for the proposer, and its cancellation when the client disconnects.
//!
//! Without a leader, a request can wait in the queue for seconds, and its client may give up and
//! retry elsewhere. If the request were still applied, it could undo a link that another instance
//! has given the client meanwhile. So the session holds a [`Claim`] on the request, and the
//! proposer skips a request whose claim has been dropped.

use std::{
    fmt::Debug,
    panic::RefUnwindSafe,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use crate::registry::Command;

/// A request's age is reported only if it exceeds this tolerance, and the tolerance is subtracted.
/// That keeps ordinary requests in their short encoding, and absorbs the error of the kernel's
/// coarse clock.
const AGE_TOLERANCE: Duration = Duration::from_millis(50);

/// A command in the queue, or on its way into the log.
#[derive(Clone, Debug)]
pub struct Queued {
    /// The command.
    pub command: Command,
    /// The claim that keeps the command wanted; `None` if a disconnect does not cancel it.
    claim: Option<Weak<()>>,
    /// Keeps the preceding request wanted while this command is queued (see [`Claim::behind`]).
    _before: Option<Arc<()>>,
    /// When the request reached this host. It is set only if the registry needs the request's age.
    arrived: Option<Instant>,
    observer: Option<Arc<dyn CommandObserver>>,
}

/// Receives notifications of a command's progress into the log.
pub(crate) trait CommandObserver: Debug + RefUnwindSafe + Send + Sync {
    /// Called before the command is sent to a leader. Returning false skips the command.
    fn begin_attempt(&self) -> bool;

    /// Called when the command's batch is committed, at this log index or earlier.
    fn handle_commit(&self, index: u64);
}

/// A handle that a session holds while its client waits for the result of a request. Dropping it
/// cancels the request, unless the request has already been sent to a leader.
#[derive(Debug, Default)]
pub struct Claim(Arc<()>);

impl Claim {
    /// Wraps a command so that dropping this claim cancels it.
    pub fn on(&self, command: Command) -> Queued {
        Queued { claim: Some(Arc::downgrade(&self.0)), ..command.into() }
    }

    /// Wraps a command that depends on this claim's request. The command is never cancelled. It
    /// makes no sense without the earlier request, so that request can no longer be cancelled
    /// either.
    pub fn behind(&self, command: Command) -> Queued {
        Queued { _before: Some(Arc::clone(&self.0)), ..command.into() }
    }
}

impl Queued {
    pub(crate) fn observed(command: Command, observer: Arc<dyn CommandObserver>) -> Self {
        Self { observer: Some(observer), ..command.into() }
    }

    /// Records when the request reached this host. Needs rules version 3.
    pub(crate) fn arrived_at(self, arrived: Option<Instant>) -> Self {
        Self { arrived, ..self }
    }

    /// Returns the command as it is proposed at `now`: with its age, if it has waited.
    pub(crate) fn to_proposed(&self, now: Instant) -> Command {
        let waited = self.arrived.map(|at| now.saturating_duration_since(at));
        match waited.and_then(|waited| waited.checked_sub(AGE_TOLERANCE)) {
            Some(age) => self.command.clone().delayed(age.as_millis() as u64),
            None => self.command.clone(),
        }
    }

    /// Records that the command is being sent to a leader. Returns false if it was cancelled.
    pub(crate) fn begin_attempt(&self) -> bool {
        self.is_wanted() && self.observer.as_ref().is_none_or(|observer| observer.begin_attempt())
    }

    /// Records that the command's batch is committed at `index`.
    pub(crate) fn mark_committed(&self, index: u64) {
        if let Some(observer) = &self.observer {
            observer.handle_commit(index);
        }
    }

    /// Returns whether the command has not been cancelled.
    pub fn is_wanted(&self) -> bool {
        self.claim.as_ref().is_none_or(|claim| claim.strong_count() > 0)
    }
}

/// Wraps a command that a disconnect does not cancel.
impl From<Command> for Queued {
    fn from(command: Command) -> Self {
        Self { command, claim: None, _before: None, arrived: None, observer: None }
    }
}
