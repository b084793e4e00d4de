//! The deadline at which an admin HTTP connection is closed, even if it is active.
//!
//! A long download pins its connection. That exempts it from eviction, and lets it extend the
//! deadline with every chunk that the client reads.

use std::{sync::Arc, time::Duration};

use tokio::{
    select,
    sync::watch,
    time::{Instant, sleep_until},
};

use crate::base::clock;

/// The deadline of one connection; clones share it.
#[derive(Clone, Debug)]
pub(super) struct ConnectionDeadline {
    timeout: Duration,
    state: Arc<watch::Sender<DeadlineState>>,
}

#[derive(Clone, Copy, Debug)]
struct DeadlineState {
    at: Instant,
    is_pinned: bool,
}

fn from_now(time: Duration) -> Instant {
    Instant::from_std(clock::now() + time)
}

impl ConnectionDeadline {
    /// Creates a deadline `timeout` from now.
    pub(super) fn new(timeout: Duration) -> Self {
        let state = DeadlineState { at: from_now(timeout), is_pinned: false };
        Self { timeout, state: Arc::new(watch::Sender::new(state)) }
    }

    /// Pins the connection until the guard is dropped.
    pub(super) fn pin(&self) -> PinGuard {
        self.state.send_modify(|state| state.is_pinned = true);
        PinGuard(self.clone())
    }

    /// Returns whether the connection is exempt from eviction.
    pub(super) fn is_pinned(&self) -> bool {
        self.state.borrow().is_pinned
    }

    /// Waits until the deadline passes, following any extensions.
    pub(super) async fn expired(&self) {
        let mut state = self.state.subscribe();
        loop {
            let at = state.borrow_and_update().at;
            select! {
                biased;
                _ = state.changed() => {}
                () = sleep_until(at) => return,
            }
        }
    }
}

/// Exempts a connection from eviction, and can extend its deadline.
#[derive(Debug)]
pub(super) struct PinGuard(ConnectionDeadline);

impl PinGuard {
    /// Restarts the full timeout.
    pub(super) fn renew(&self) {
        self.renew_for(self.0.timeout);
    }

    /// Sets the deadline to `time` from now.
    pub(super) fn renew_for(&self, time: Duration) {
        self.0.state.send_modify(|state| state.at = from_now(time));
    }
}

impl Drop for PinGuard {
    fn drop(&mut self) {
        self.0.state.send_modify(|state| state.is_pinned = false);
    }
}
