//! The life of a connection of the operators' HTTP: a short while, however busy it is. A long
//! answer keeps its connection, and renews its life with every piece that the reader takes; a kept
//! connection does not give way to newcomers.

use std::{sync::Arc, time::Duration};

use tokio::{
    select,
    sync::watch,
    time::{Instant, sleep_until},
};

use crate::base::clock;

/// The life of one connection.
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
    /// Creates a life that begins now.
    pub(super) fn new(timeout: Duration) -> Self {
        let state = DeadlineState { at: from_now(timeout), is_pinned: false };
        Self { timeout, state: Arc::new(watch::Sender::new(state)) }
    }

    /// Keeps the connection for as long as the guard is there and renews its life.
    pub(super) fn pin(&self) -> PinGuard {
        self.state.send_modify(|state| state.is_pinned = true);
        PinGuard(self.clone())
    }

    /// Returns whether something long is being answered.
    pub(super) fn is_pinned(&self) -> bool {
        self.state.borrow().is_pinned
    }

    /// Waits for the end.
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

/// Keeps a connection.
#[derive(Debug)]
pub(super) struct PinGuard(ConnectionDeadline);

impl PinGuard {
    /// A whole life begins again.
    pub(super) fn renew(&self) {
        self.renew_for(self.0.timeout);
    }

    /// The connection lives for this time from now on.
    pub(super) fn renew_for(&self, time: Duration) {
        self.0.state.send_modify(|state| state.at = from_now(time));
    }
}

impl Drop for PinGuard {
    fn drop(&mut self) {
        self.0.state.send_modify(|state| state.is_pinned = false);
    }
}
