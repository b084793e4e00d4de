//! Follows a command through the proposer, for a caller that has no session through which the
//! registry could answer it.

use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;

use crate::{
    base::mutex,
    registry::{
        Command,
        queue::{CommandObserver, Queued},
    },
};

/// The state that the caller and the proposer share. Under its lock, a cancellation on one thread
/// either prevents an attempt on another thread, or sees that attempt.
#[derive(Debug, Default)]
struct AttemptState {
    is_sent: bool,
    is_cancelled: bool,
}

/// The proposer's end. Dropping it tells the caller that no result will come.
#[derive(Debug)]
struct TrackedCommand {
    state: Arc<Mutex<AttemptState>>,
    index: Mutex<Option<oneshot::Sender<u64>>>,
}

impl CommandObserver for TrackedCommand {
    fn begin_attempt(&self) -> bool {
        let mut state = mutex::lock(&self.state);
        state.is_sent |= !state.is_cancelled;
        !state.is_cancelled
    }

    fn handle_commit(&self, index: u64) {
        if let Some(caller) = mutex::lock(&self.index).take() {
            // The caller may have given up.
            let _ = caller.send(index);
        }
    }
}

/// The caller's end. Dropping it cancels the command, unless it has gone to a leader by then.
#[derive(Debug)]
pub(in crate::cluster) struct CommandTracker {
    state: Arc<Mutex<AttemptState>>,
    index: oneshot::Receiver<u64>,
}

impl CommandTracker {
    /// Returns a command for the proposer's queue, and its tracker.
    pub(in crate::cluster) fn of(command: Command) -> (Queued, Self) {
        let (sender, index) = oneshot::channel();
        let state = Arc::default();
        let tracked = TrackedCommand { state: Arc::clone(&state), index: Mutex::new(Some(sender)) };
        (Queued::observed(command, Arc::new(tracked)), Self { state, index })
    }

    /// Waits until the command is committed, and returns an index by which it is applied. Returns
    /// `None` if the proposer has dropped the command.
    pub(in crate::cluster) async fn committed(&mut self) -> Option<u64> {
        (&mut self.index).await.ok()
    }

    /// Cancels the command. Returns true if it is certain never to take effect.
    pub(in crate::cluster) fn cancel(&self) -> bool {
        let mut state = mutex::lock(&self.state);
        state.is_cancelled = true;
        !state.is_sent
    }
}

impl Drop for CommandTracker {
    fn drop(&mut self) {
        self.cancel();
    }
}
