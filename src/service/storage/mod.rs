//! Persistence and recovery: the raft log, snapshots, and the sled image of the registry.
//!
//! ```text
//! LOCK             held by the process that uses the directory
//! identity.json    cluster id, node id, format; see [`data_dir`]
//! raft/            the raft log and the vote: the source of truth
//! snapshot/        one whole registry in a checksummed file; the log is purged only up to it
//! registry/        the image of the registry in sled, written in the background, for a fast start
//! REFUSED          exists only if the directory must not be used; holds reason and remedy
//! ```
//!
//! The invariant: *an entry is durable in the raft log before it is acknowledged, and stays there
//! until a durable snapshot covers it.* The image only speeds up startup. A lost or damaged image
//! is rebuilt, with a warning, and a damaged snapshot is rewritten from the image. If the data
//! cannot be rebuilt, the instance refuses to start ([`StorageError::Damaged`], exit code 78), so
//! acknowledged writes are never silently lost. When a write or a sync fails, the instance stops
//! ([`fault`], exit code 74).
//!
//! # Order of opening
//!
//! [`Stores::open`] first migrates the directory of a single instance of version 0.2.0. Then:
//!
//! 1. [`DataDir::open`] locks the directory and verifies its owner. It refuses a directory that has
//!    lost its raft log, so it must run before step 2 creates a new log.
//! 2. The raft log is opened in [`DataDir::raft_dir`], and reports its [`LogEnds`]. On the first
//!    start the log must create at least one file there, because an empty `raft/` counts as lost
//!    afterwards. The snapshots are read meanwhile.
//! 3. The [`StateMachine`] restores the registry, starts to write its image, and marks the
//!    directory as initialised.
//! 4. The caller starts a task that receives from the effects channel, because the next step
//!    already sends effects.
//! 5. `openraft::Raft::new` applies the remaining log entries before it returns.
//!
//! To close the stores, shut raft down, which drops the state machine. Then
//! [`ImageProgress::ended`] tells when the last write into `registry/` is done. Skipping that wait
//! loses nothing.

pub mod fault;

mod contradictions;
mod data_dir;
mod disk;
mod error;
mod feed;
mod file_lock;
mod guard;
mod image;
mod image_store;
mod legacy;
mod log_store;
mod real_disk;
mod replica;
mod replica_clock;
mod snapshot;
mod start;
mod state_machine;
mod wal;

mod digests;
mod end_sessions;
pub(crate) mod offline;
pub mod raft_codec;
pub mod raft_types;
#[cfg(test)]
#[path = "../../../tests/sim/sim_disk/mod.rs"]
pub(crate) mod sim_disk;
#[cfg(test)]
mod tests;

pub use crate::base::ids::ClusterId;
pub use data_dir::{DataDir, Identity, refuse};
pub use digests::{DigestPoint, Digests};
pub use disk::stall::{StallGuard, StallMonitor, StallMonitors};
pub use disk::{Access, Disk, DiskFile, DiskLock};
pub use error::{ErrorSource, LogError, StorageError};
pub use feed::{FeedId, FeedReader, PendingList, ResetCause};
pub use guard::LogGuard;
pub use image::ImageProgress;
pub use image_store::{
    FoundImage, ImagePage, ImageStore, Intact, OpenImage, RunningDigest, Stamp, Tally, digest,
};
pub use legacy::import as import_legacy;
pub use log_store::{LogOptions, LogReader, LogStore, LogSummary};
pub use offline::backup::export_legacy;
pub use offline::backup::{Backup, BackupDraft, backup};
pub use offline::check::{CheckReport, Finding, check};
pub use offline::restore::{Restoration, restore};
pub use offline::scratch::remove_scratch;
pub use real_disk::RealDisk;
pub use replica::RegistryView;
pub use snapshot::{BackupFault, SnapshotDraft, SnapshotFile, SnapshotInbox};
pub use start::LogEnds;
pub use state_machine::{ApplyObserver, SnapshotBuilder, StateMachine, StateMachineOptions};

use std::{panic::resume_unwind, path::Path, sync::Arc, thread};

use tokio::sync::mpsc;

use crate::{
    base::ids::InstanceId,
    registry::{Applied, Rules},
    telemetry::metrics::Metrics,
};
use fault::FaultReporter;

/// Everything that an instance keeps on disk, opened and checked.
#[derive(Debug)]
pub struct Stores {
    /// The raft log.
    pub log: LogStore,
    /// The state machine through which openraft applies entries to the registry.
    pub machine: StateMachine,
    /// A read-only view of the registry.
    pub view: RegistryView,
    /// Reports the last entry that is durable in the image.
    pub image: ImageProgress,
    /// The stall monitors of the log, the image and the snapshots.
    pub pulses: StallMonitors,
    /// The cluster that the directory belongs to.
    pub cluster: ClusterId,
    /// Checks that a leader's entries agree with the entries that this instance has applied.
    pub guard: LogGuard,
    /// Receives the snapshots of other instances.
    pub inbox: SnapshotInbox,
}

impl Stores {
    /// Locks the data directory of `node`, opens its raft log, and restores the registry. The
    /// effects of applied entries are sent to `effects`. A new directory joins the given cluster,
    /// or gets a random cluster id if `cluster` is `None`.
    ///
    /// # Errors
    /// If the directory is in use, belongs to another instance, is damaged beyond repair, or cannot
    /// be read.
    pub fn open(
        path: &Path,
        node: InstanceId,
        cluster: Option<ClusterId>,
        effects: mpsc::Sender<Applied>,
        metrics: &Metrics,
        faults: &FaultReporter,
    ) -> Result<Self, StorageError> {
        Self::open_on(Arc::new(RealDisk), path, node, cluster, effects, metrics, faults)
    }

    /// Locks the data directory of `node`, opens its raft log, and restores the registry. `disk`
    /// may be simulated.
    ///
    /// # Errors
    /// If the directory is in use, belongs to another instance, is damaged beyond repair, or cannot
    /// be read.
    pub fn open_on(
        disk: Arc<dyn Disk>,
        path: &Path,
        node: InstanceId,
        cluster: Option<ClusterId>,
        effects: mpsc::Sender<Applied>,
        metrics: &Metrics,
        faults: &FaultReporter,
    ) -> Result<Self, StorageError> {
        legacy::migrate_at_start(&*disk, path, node)?;
        let mut dir = DataDir::open_on(Arc::clone(&disk), path, node, cluster)?;
        let options = LogOptions {
            dir: dir.raft_dir(),
            cluster_id: dir.seal().0.to_be_bytes(),
            expect_existing: !dir.is_new(),
            metrics: metrics.clone(),
            faults: faults.clone(),
        };
        // Read the log and the snapshots in parallel, because both are slow with a million clients.
        // Open the image only afterwards: sled writes when it opens, and the directory must stay
        // unchanged if the log turns out to be damaged.
        let (log, snapshots) = thread::scope(|scope| {
            let snapshots = scope.spawn(|| snapshot::survey(&*disk, path, dir.cluster_id()));
            (LogStore::open_on(Arc::clone(&disk), options, wal::Sizes::default()), snapshots.join())
        });
        let log = log?;
        let snapshots = snapshots.unwrap_or_else(|panic| resume_unwind(panic))?;
        let ends = LogEnds { purged: log.purged(), last: log.last() };
        let guard = log.guard();
        let options = StateMachineOptions::new(effects, metrics.clone(), faults.clone())
            .guarding(guard.clone());
        let (machine, view, image) = StateMachine::open_with(&mut dir, ends, snapshots, options)?;
        let (cluster, inbox) = (dir.cluster_id(), SnapshotInbox::of(&dir));
        let pulses = StallMonitors { log: log.pulse(), ..dir.pulses().clone() };
        Ok(Self { log, machine, view, image, pulses, cluster, guard, inbox })
    }

    /// Checks that the stores belong to the cluster `named`, if the operator has named a cluster.
    ///
    /// # Errors
    /// If the stores belong to another cluster.
    pub fn of_cluster(self, named: Option<ClusterId>, path: &Path) -> Result<Self, StorageError> {
        match named.filter(|named| *named != self.cluster) {
            Some(named) => Err(StorageError::Foreign {
                path: path.to_path_buf(),
                found: format!("cluster {}", self.cluster),
                expected: format!("cluster {named}"),
            }),
            None => Ok(self),
        }
    }

    /// Limits the instance to rules versions up to `newest`, as if it ran an older release.
    ///
    /// # Errors
    /// If the registry already uses a newer rules version.
    pub fn limited_to(mut self, newest: Rules) -> Result<Self, StorageError> {
        let refused = |newer| StorageError::Newer { path: self.inbox.dir().to_path_buf(), newer };
        self.machine.limit_rules(newest).map_err(refused)?;
        Ok(self)
    }
}
