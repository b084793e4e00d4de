//! This instance's part in a recovery: it tells the registry when it is behind (rule 39), and tells
//! admission control when members are returning.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use super::{admission::Admission, session::ServerContext};
use crate::{base::ids::InstanceId, registry::Command};

/// Well below the two seconds in which a member without a session or an excuse may depart.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until it is dropped.
pub(super) async fn follow_recoveries(
    instance: InstanceId,
    server: Arc<ServerContext>,
    admission: Arc<Admission>,
) {
    loop {
        sleep(REPORT_INTERVAL).await;
        let state = server.read_replica(|registry, now| {
            let awaits_members = registry.is_recovering(now) && registry.awaited_members() > 0;
            // Always false before rules version 9, whose leader would refuse the report.
            Some((awaits_members, registry.extended_recovery_end(now).is_some()))
        });
        let (awaits_members, can_extend) = state.unwrap_or_default();
        admission.set_awaits_members(awaits_members);
        if server.handshakes.take_was_behind() && can_extend {
            server.metrics.recovery_extensions.inc();
            // This fails only if the proposer has ended, and then the instance is stopping.
            let _ = server.commands.send(Command::Behind(instance).into()).await;
        }
    }
}
