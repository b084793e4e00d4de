//! Chooses the instance to try next, and how long to wait for it.
//!
//! TCP handshakes race, but only one connection at a time carries a CONNECT. That one has the
//! highest `seq`, so an abandoned attempt that is processed late cannot take the session over.
//! Timeouts start short, to get past a frozen or partitioned instance, and double as they expire,
//! so that a slow path still succeeds.

use std::{net::SocketAddr, time::Duration};

use super::connector::Alternatives;
use crate::client::url::ADDRESSES_MAX;

/// HELLO takes one round trip, two with TLS.
const HELLO_TIMEOUT: Duration = Duration::from_millis(400);

/// The silence after which a server is presumed to be a legacy one, which never sends HELLO.
const LEGACY_TIMEOUT: Duration = Duration::from_secs(2);

/// WELCOME takes a commit.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(1);

/// An instance without a leader sends NOT_READY after half of this.
const TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// Initial and maximum wait at a presumed legacy server before the other addresses are retried.
const RECHECK_AFTER: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(60)];

/// The connection attempts since the last WELCOME.
#[derive(Debug, Default)]
pub(super) struct Failover {
    /// Addresses that accepted a connection, the latest last.
    pub(super) tried: Vec<SocketAddr>,
    alternatives: Alternatives,
    pub(super) hello_timeouts: u32,
    pub(super) welcome_timeouts: u32,
    rechecks: u32,
}

impl Failover {
    pub(super) fn connected(&mut self, at: SocketAddr, alternatives: Alternatives) {
        self.tried.retain(|tried| *tried != at);
        if self.tried.len() == ADDRESSES_MAX {
            self.tried.remove(0);
        }
        self.tried.push(at);
        self.alternatives = alternatives;
    }

    /// Returns the address of the latest connection.
    pub(super) fn current(&self) -> Option<SocketAddr> {
        self.tried.last().copied()
    }

    /// Notes that HELLO has listed other instances.
    pub(super) fn learn_of_others(&mut self) {
        if self.alternatives == Alternatives::None {
            self.alternatives = Alternatives::Untried;
        }
    }

    /// Starts over. The current instance comes last when its session ends.
    pub(super) fn succeeded(&mut self) {
        *self = Self { tried: Vec::from_iter(self.current()), ..Self::default() };
    }

    pub(super) fn has_untried(&self) -> bool {
        self.alternatives == Alternatives::Untried && self.tried.len() < ADDRESSES_MAX
    }

    pub(super) fn hello_timeout(&self, may_be_legacy: bool) -> Duration {
        let timeout = doubled(HELLO_TIMEOUT, self.hello_timeouts);
        match self.alternatives {
            Alternatives::Untried if may_be_legacy => timeout.min(LEGACY_TIMEOUT),
            Alternatives::None | Alternatives::Tried if may_be_legacy => LEGACY_TIMEOUT,
            Alternatives::None => timeout.clamp(LEGACY_TIMEOUT, TIMEOUT_MAX),
            Alternatives::Tried | Alternatives::Untried => timeout.min(TIMEOUT_MAX),
        }
    }

    pub(super) fn welcome_timeout(&self) -> Duration {
        if self.alternatives == Alternatives::None {
            return TIMEOUT_MAX;
        }
        // The first expiry may be an election, and the next instance the leader that was cut off.
        doubled(WELCOME_TIMEOUT, self.welcome_timeouts.saturating_sub(1)).min(TIMEOUT_MAX)
    }

    /// Ends a round in which every address was silent. Returns the wait before the next one, if
    /// there are other addresses.
    pub(super) fn schedule_recheck(&mut self) -> Option<Duration> {
        let [first, longest] = RECHECK_AFTER;
        let rechecks = self.rechecks;
        let has_others = self.alternatives != Alternatives::None;
        self.succeeded();
        self.rechecks = rechecks + 1;
        has_others.then(|| doubled(first, rechecks).min(longest))
    }
}

fn doubled(first: Duration, times: u32) -> Duration {
    first * (1 << times.min(8))
}
