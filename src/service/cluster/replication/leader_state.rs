//! The state that a leader's writer shares with its transfers and membership changes.

use std::panic::AssertUnwindSafe;

use tokio::sync::{RwLock, RwLockWriteGuard};

use crate::cluster::liveness::stalls::ReplicationStalls;

#[derive(Debug, Default)]
pub(in crate::cluster) struct LeaderState {
    pub(in crate::cluster) stalls: ReplicationStalls,
    /// The public `LocalWriter` holds this state, and must stay `UnwindSafe`. The lock guards no
    /// data that a panic could leave half changed.
    pause: AssertUnwindSafe<RwLock<()>>,
}

impl LeaderState {
    /// Waits for an earlier pause to end, and pauses writes until the guard is dropped. A successor
    /// can win its election only if it has the leader's whole log, so that log must stop growing.
    pub(in crate::cluster) async fn pause_writes(&self) -> RwLockWriteGuard<'_, ()> {
        self.pause.write().await
    }

    pub(in crate::cluster) fn are_writes_paused(&self) -> bool {
        self.pause.try_read().is_err()
    }
}
