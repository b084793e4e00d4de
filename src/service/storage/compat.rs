//! Paths and names of earlier releases.

pub use super::{
    DigestPoint as Point, StallGuard as Beat, StallMonitor as Pulse, StallMonitors as Pulses,
};

use std::path::Path;

use super::{
    ClusterId, DataDir, ImageProgress, LogEnds, RealDisk, RegistryView, SnapshotFile, StateMachine,
    StateMachineOptions, StorageError, snapshot,
};

impl SnapshotFile {
    /// Opens and verifies a snapshot that another instance sent. [`super::SnapshotInbox`] both
    /// receives and verifies a snapshot.
    ///
    /// # Errors
    /// If the snapshot is damaged, belongs to another cluster, or cannot be read.
    pub fn received(path: &Path, cluster: ClusterId) -> Result<Self, StorageError> {
        Self::open(&RealDisk, path, cluster).map_err(|bad| bad.refusal(path, snapshot::SENT_AGAIN))
    }
}

impl StateMachine {
    /// Restores the registry from the data directory, and begins to write its image.
    /// [`super::Stores::open`] opens the raft log as well, and checks that the log and the registry
    /// agree.
    ///
    /// # Errors
    /// If neither the image nor a snapshot covers the purged entries, or the disk fails.
    pub fn open(
        dir: &mut DataDir,
        log: LogEnds,
        options: StateMachineOptions,
    ) -> Result<(Self, RegistryView, ImageProgress), StorageError> {
        let snapshots = snapshot::survey(&**dir.disk(), dir.path(), dir.cluster_id())?;
        Self::open_with(dir, log, snapshots, options)
    }
}
