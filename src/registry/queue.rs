//! A command that is queued for the proposer, and its cancellation when the client disconnects.
//! Without a leader a request can wait for seconds. Applied after that, it could undo a link that
//! another instance has given the client meanwhile.

use std::{
    fmt::Debug,
    panic::RefUnwindSafe,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use crate::registry::Command;

/// A request's age is reported only beyond this delay, and without it. That keeps ordinary requests
/// in their short encoding, and absorbs the coarse clock of the kernel's measurement.
const AGE_TOLERANCE: Duration = Duration::from_millis(50);

/// A command in the queue, or on its way into the log.
#[derive(Clone, Debug)]
pub struct Queued {
    /// The command.
    pub command: Command,
    /// `None` if it counts even when the client goes.
    claim: Option<Weak<()>>,
    /// Has the request before it count as long as this one waits.
    _before: Option<Arc<()>>,
    /// When the request reached this host, if the registry is to know its age.
    arrived: Option<Instant>,
    observer: Option<Arc<dyn CommandObserver>>,
}

/// Is told of a command's way into the log.
pub(crate) trait CommandObserver: Debug + RefUnwindSafe + Send + Sync {
    /// The command is about to go to a leader. Returns false to leave it out.
    fn begin_attempt(&self) -> bool;

    /// The command's batch is committed, at this index of the log or before.
    fn handle_commit(&self, index: u64);
}

/// The handle of a session while its client waits for the result of a request. Dropping it takes
/// the request back, unless it has gone to a leader by then.
#[derive(Debug, Default)]
pub struct Claim(Arc<()>);

impl Claim {
    /// Returns a request for the queue that counts until this is dropped.
    pub fn on(&self, command: Command) -> Queued {
        Queued { claim: Some(Arc::downgrade(&self.0)), ..command.into() }
    }

    /// Returns a request that counts even when the client goes, as does from then on the one that
    /// this is for: it means nothing without it.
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

    /// Records that the command goes to a leader now. Returns false if it was taken back.
    pub(crate) fn begin_attempt(&self) -> bool {
        self.is_wanted() && self.observer.as_ref().is_none_or(|observer| observer.begin_attempt())
    }

    /// Records that the command's batch is committed at `index`.
    pub(crate) fn mark_committed(&self, index: u64) {
        if let Some(observer) = &self.observer {
            observer.handle_commit(index);
        }
    }

    /// Returns whether the command still counts.
    pub fn is_wanted(&self) -> bool {
        self.claim.as_ref().is_none_or(|claim| claim.strong_count() > 0)
    }
}

/// A command that counts even when the client goes.
impl From<Command> for Queued {
    fn from(command: Command) -> Self {
        Self { command, claim: None, _before: None, arrived: None, observer: None }
    }
}
