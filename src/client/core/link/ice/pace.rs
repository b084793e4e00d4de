//! How often a link checks a path that works.

use std::time::Duration;

/// The pace of one end of a link. The two ends need not agree, because each judges the other by the
/// answers to its own checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum CheckPace {
    /// Fast enough to detect failures. RFC 7675 wants 4 s or more between checks.
    #[default]
    Active,
    /// Fast enough to keep NAT mappings and consent.
    Idle,
    /// No checks: heartbeats take their place (see [`super::dormancy`]).
    Dormant,
}

impl CheckPace {
    /// Returns the longest time between checks, while they are sent.
    pub(super) fn interval(self) -> Duration {
        match self {
            Self::Active => Duration::from_millis(500),
            Self::Idle | Self::Dormant => Duration::from_secs(10),
        }
    }

    /// Returns how much longer than on an active link a path that works may be silent. The agent
    /// repeats a lost check only after the second in a row.
    pub(super) fn slack(self) -> Duration {
        match self {
            Self::Active => Duration::ZERO,
            Self::Idle | Self::Dormant => 2 * self.interval() + Duration::from_secs(2),
        }
    }
}
