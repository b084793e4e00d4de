//! Tells a workload's clients where the service is, and decides whether a missing answer is
//! acceptable.

use std::{
    net::SocketAddr,
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use super::{PATIENCE, Service};

/// How a workload's clients find the service.
pub trait Door: std::fmt::Debug + Sync {
    /// Waits until an instance is available, and returns its addresses.
    fn find(&self) -> Place;

    /// Reports that an answer did not arrive. Panics if no outage explains that.
    fn lost(&self, place: Place, what: &str) -> Lost;

    /// Makes the clients give up, because the test has failed.
    fn abandon(&self);

    /// Whether an unanswered request may still take effect after later requests.
    fn may_deliver_late(&self) -> bool {
        false
    }

    /// Returns the timeout for connecting, and the timeout for an answer, after which a client
    /// retries elsewhere.
    fn patience(&self) -> (Duration, Duration) {
        (PATIENCE, PATIENCE)
    }

    /// Rewrites the addresses in a request into those that the service must see.
    fn to_wire(&self, request: &str) -> String {
        request.to_owned()
    }

    /// Undoes [`Self::to_wire`] in an answer.
    fn to_oracle(&self, answer: &str) -> String {
        answer.to_owned()
    }
}

/// The addresses of one process of the service, which may have exited since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// Distinguishes this process from earlier and later processes of the service.
    pub life: u32,
    /// Where CONNECT is answered.
    pub chain: SocketAddr,
    /// Where RECONNECT is answered.
    pub repair: SocketAddr,
}

/// The service went away before it answered.
#[derive(Debug)]
pub struct Lost;

/// The [`Door`] for a single instance. It must answer unless the test has declared it down, or has
/// allowed it to fail.
#[derive(Debug, Default)]
pub struct Site {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    life: u32,
    place: Option<Place>,
    may_fail: bool,
    abandoned: bool,
}

impl Site {
    /// Creates a site for a running service.
    pub fn of(service: &Service) -> Self {
        let site = Self::default();
        site.mark_up(service);
        site
    }

    /// Records that the service has started, perhaps at new addresses.
    pub fn mark_up(&self, service: &Service) {
        let mut state = self.state();
        let life = state.life + 1;
        let place = Place { life, chain: service.chain(), repair: service.repair() };
        *state = State { life, place: Some(place), ..State::default() };
        self.changed.notify_all();
    }

    /// Allows the service to exit by itself, until its next start.
    pub fn may_fail(&self) {
        self.state().may_fail = true;
    }

    /// Records that the service is about to be stopped. Clients wait for its next start.
    pub fn mark_down(&self) {
        self.state().place = None;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Door for Site {
    fn find(&self) -> Place {
        let wait =
            self.changed.wait_timeout_while(self.state(), PATIENCE, |state| state.place.is_none());
        let (state, _) = wait.unwrap_or_else(PoisonError::into_inner);
        state.place.expect("the service comes back")
    }

    /// A missing answer is acceptable only if the service has gone down, or is allowed to fail.
    fn lost(&self, place: Place, what: &str) -> Lost {
        let state = self.state();
        let runs = state.place == Some(place) && !state.may_fail;
        assert!(!runs, "while the service ran: {what}");
        assert!(!state.abandoned, "the test has failed: {what}");
        drop(state);
        // Avoid a busy loop until the test notices the exit and restarts the service.
        thread::sleep(Duration::from_millis(1));
        Lost
    }

    fn abandon(&self) {
        let mut state = self.state();
        (state.abandoned, state.place) = (true, None);
        self.changed.notify_all();
    }
}
