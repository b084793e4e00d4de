//! This instance's part in a recovery, the period in which members reconnect after an outage. It
//! tells the registry when the instance cannot keep up with its handshakes (rule 39), and tells
//! admission control when members are returning.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use super::{admission::Admission, session::ServerContext};
use crate::{base::ids::InstanceId, registry::Command};

/// How often the instance checks whether to report. This is well below the two seconds after which
/// a member without a session can lose its membership, unless a grace period protects it.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// This many abandoned handshakes in a recovery indicate a *rush*: too many clients reconnecting at
/// once. A few are normal in every failover, and must not extend the recovery, because an extension
/// delays the detection of crashed nodes.
pub(super) const RUSH_ABANDONED_MIN: usize = 32;

/// Detects that too many clients are reconnecting at once after an outage, by counting the
/// handshakes that they abandon.
///
/// The instance's own queue does not show every rush: clients also give up because of a congested
/// network, or because the first commits after an outage are slow. Such a client may then back off
/// for 10 s. If it gives up 3 s into the grace of 12 s, it can come back too late.
#[derive(Debug, Default)]
struct AbandonedHandshakes {
    in_this_recovery: usize,
    is_reported: bool,
}

impl AbandonedHandshakes {
    /// Adds the handshakes that were abandoned in the last interval, and returns whether to report
    /// an overload to the registry. A report needs `RUSH_ABANDONED_MIN` of them since the outage,
    /// including at least one that is not yet reported. It is postponed until it would extend the
    /// time for reconnecting, which needs members that have returned.
    fn update(&mut self, count: usize, state: RecoveryState) -> bool {
        if !state.is_recovering {
            *self = Self::default();
            return false;
        }
        self.in_this_recovery += count;
        self.is_reported &= count == 0;
        let is_due =
            self.in_this_recovery >= RUSH_ABANDONED_MIN && !self.is_reported && state.can_extend;
        self.is_reported |= is_due;
        is_due
    }
}

/// The state of the latest recovery (the time in which members reconnect after an outage),
/// according to this instance's replica.
#[derive(Clone, Copy, Debug, Default)]
struct RecoveryState {
    is_recovering: bool,
    awaits_members: bool,
    /// Whether reporting an overload would give members more time to reconnect.
    can_extend: bool,
}

/// Periodically tells admission control whether members are reconnecting after an outage, and
/// proposes to give them more time while the instance is overloaded. Never returns.
pub(super) async fn follow_recoveries(
    instance: InstanceId,
    server: Arc<ServerContext>,
    admission: Arc<Admission>,
) {
    let mut abandoned = AbandonedHandshakes::default();
    loop {
        sleep(REPORT_INTERVAL).await;
        let state = server.read_replica(|registry, now| {
            let is_recovering = registry.is_recovering(now);
            Some(RecoveryState {
                is_recovering,
                awaits_members: is_recovering && registry.awaited_members() > 0,
                can_extend: registry.extended_recovery_end(now).is_some(),
            })
        });
        let state = state.unwrap_or_default();
        admission.set_awaits_members(state.awaits_members);
        let is_rush = abandoned.update(server.handshakes.take_abandoned(), state);
        if (server.handshakes.take_was_behind() && state.can_extend) || is_rush {
            server.metrics.recovery_extensions.inc();
            // This fails only if the proposer has ended, and then the instance is stopping.
            let _ = server.commands.send(Command::Behind(instance).into()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rush_is_reported_and_its_report_waits_for_returning_members() {
        let calm = RecoveryState::default();
        let nobody_is_back = RecoveryState { is_recovering: true, ..calm };
        let returning = RecoveryState { can_extend: true, ..nobody_is_back };
        let mut abandoned = AbandonedHandshakes::default();
        let intervals = [
            (1000, calm, false),
            (RUSH_ABANDONED_MIN - 1, returning, false),
            (1, nobody_is_back, false),
            (0, returning, true),
            (0, returning, false),
            // Once the threshold is reached, a single further abandoned handshake is reported,
            // because that client needs time to return too.
            (1, returning, true),
            (0, calm, false),
            (1, returning, false),
        ];
        for (number, (count, state, is_due)) in intervals.into_iter().enumerate() {
            assert_eq!(abandoned.update(count, state), is_due, "interval {number}");
        }
    }
}
