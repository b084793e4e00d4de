//! Chooses the instance to try next, and how long to wait for it.
//!
//! TCP handshakes race, but only one connection at a time carries a CONNECT. That one has the
//! highest `seq`, so an abandoned attempt that is processed late cannot take the session over.
//! Timeouts start short, to get past a frozen or partitioned instance, and double as they expire,
//! so that a slow path still succeeds.

use std::{net::SocketAddr, time::Duration};

use super::{connector::Alternatives, failures::FailureRound};
use crate::{base::backoff::Backoff, client::url::ADDRESSES_MAX};

/// HELLO takes one round trip, two with TLS.
const HELLO_TIMEOUT: Duration = Duration::from_millis(400);

/// The least wait for HELLO if there is no other instance to try.
const ONLY_INSTANCE_HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// WELCOME takes a commit.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(1);

/// An instance without a leader sends NOT_READY after half of this.
const TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// The connection attempts since the last WELCOME.
#[derive(Debug, Default)]
pub(super) struct Failover {
    /// Addresses that accepted a connection, the latest last.
    pub(super) tried: Vec<SocketAddr>,
    /// The URL, or the host and port, that led to the latest.
    name: String,
    alternatives: Alternatives,
    pub(super) round: FailureRound,
    pub(super) hello_timeouts: u32,
    pub(super) welcome_timeouts: u32,
}

impl Failover {
    pub(super) fn connected(&mut self, at: SocketAddr, name: String, alternatives: Alternatives) {
        self.tried.retain(|tried| *tried != at);
        if self.tried.len() == ADDRESSES_MAX {
            self.tried.remove(0);
        }
        self.tried.push(at);
        self.name = name;
        self.alternatives = alternatives;
    }

    /// Returns the address of the latest connection.
    pub(super) fn current(&self) -> Option<SocketAddr> {
        self.tried.last().copied()
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn alternatives(&self) -> Alternatives {
        self.alternatives
    }

    fn knows_no_other_instance(&self) -> bool {
        matches!(self.alternatives, Alternatives::None | Alternatives::Doubtful)
    }

    /// Notes that HELLO has listed other instances.
    pub(super) fn learn_of_others(&mut self) {
        if self.knows_no_other_instance() {
            self.alternatives = Alternatives::Untried;
        }
    }

    /// Starts over. The current instance comes last when its session ends.
    pub(super) fn succeeded(&mut self) {
        let name = std::mem::take(&mut self.name);
        *self = Self { tried: Vec::from_iter(self.current()), name, ..Self::default() };
    }

    pub(super) fn has_untried(&self) -> bool {
        self.alternatives == Alternatives::Untried && self.tried.len() < ADDRESSES_MAX
    }

    pub(super) fn hello_timeout(&self) -> Duration {
        let timeout =
            Backoff { first: HELLO_TIMEOUT, max: TIMEOUT_MAX }.doubled(self.hello_timeouts);
        if self.knows_no_other_instance() {
            timeout.max(ONLY_INSTANCE_HELLO_TIMEOUT)
        } else {
            timeout
        }
    }

    pub(super) fn welcome_timeout(&self) -> Duration {
        if self.knows_no_other_instance() {
            return TIMEOUT_MAX;
        }
        // The first expiry may be an election, and the next instance the leader that was cut off.
        let backoff = Backoff { first: WELCOME_TIMEOUT, max: TIMEOUT_MAX };
        backoff.doubled(self.welcome_timeouts.saturating_sub(1))
    }
}
