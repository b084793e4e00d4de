//! The timeouts that affect elections. The simulator substitutes wrong values to show that each one
//! matters.

use std::time::Duration;

use crate::base::runtime::VOTE_MAX;

/// A probe may have to connect first: four round trips with TLS, of up to 300 ms each.
const TRANSFER_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The waits of one instance for others.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// For how long, in turns, a leader that no majority answers is silent and speaks; `None` if it
    /// always speaks. While it is silent, the leases of those that it still reaches run out, and
    /// they can elect another one with those that it does not reach.
    pub quiet_turn: Option<Duration>,
    /// The longest time for a vote, which the voter makes durable first.
    pub vote: Duration,
    /// How long a voter has to respond to a probe before leadership is transferred to it; `None`
    /// skips the probe.
    pub heir: Option<Duration>,
}

impl Default for Timeouts {
    fn default() -> Self {
        let quiet_turn = Some(Duration::from_millis(1300));
        Self { quiet_turn, vote: VOTE_MAX, heir: Some(TRANSFER_PROBE_TIMEOUT) }
    }
}
