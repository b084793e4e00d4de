//! The timeouts that affect elections. The simulator substitutes wrong values to show that each
//! timeout matters.

use std::time::Duration;

/// The timeout of a vote request. It is long because the voter syncs its disk before it answers. A
/// late answer is harmless: the candidate ignores it if the term has changed.
pub(in crate::cluster) const VOTE_MAX: Duration = Duration::from_secs(10);

/// A probe may have to connect first: four round trips with TLS, of up to 300 ms each.
const TRANSFER_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeouts of an instance's elections and leadership transfers.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// A leader without a quorum alternately pauses and resumes sending, each for this long;
    /// `None` if it never pauses. During a pause the leases of its remaining followers expire, so
    /// that they can elect a new leader together with the other voters.
    pub quiet_turn: Option<Duration>,
    /// The timeout of a vote request, which includes the voter's sync.
    pub vote: Duration,
    /// How long a voter has to respond to a probe before leadership is transferred to it; `None`
    /// skips the probe.
    pub heir: Option<Duration>,
    /// Whether a leader hands over to a voter that is better placed. Only the simulator clears
    /// this, to plant a bug.
    pub gives_way: bool,
}

impl Default for Timeouts {
    fn default() -> Self {
        let quiet_turn = Some(Duration::from_millis(1300));
        Self { quiet_turn, vote: VOTE_MAX, heir: Some(TRANSFER_PROBE_TIMEOUT), gives_way: true }
    }
}
