//! Persistence and recovery: the raft log, snapshots, and the sled image of the registry.
//!
//! ```text
//! LOCK             held by the process that works here
//! identity.json    cluster id, node id, format; see [`data_dir`]
//! raft/            the raft log and the vote: the source of truth
//! snapshot/        one whole registry in a checksummed file; the log is purged only behind it
//! registry/        the image of the registry in sled, written behind, for a fast start
//! REFUSED          only where the directory must not be started: why, and what to do
//! ```
//!
//! The invariant: *an entry is in the raft log, on disk, before it is acknowledged; and it stays
//! there until a snapshot file that holds its outcome is on disk.* The image is a convenience. If
//! it is lost or damaged it is rebuilt, with a warning; if a snapshot is damaged a new one is
//! written from the image. What cannot be rebuilt is refused ([`StorageError::Damaged`], exit code
//! 78), and nothing is ever silently older than what was acknowledged. When a write or a sync
//! fails, the instance stops ([`fault`], exit code 74).
//!
//! # Order of opening
//!
//! [`Stores::open`] first migrates the directory of a single instance of version 0.2.0. Then:
//!
//! 1. [`DataDir::open`] locks the directory and verifies its owner. It refuses a directory
//!    that has lost its raft log, so it must come before the log creates one.
//! 2. The raft log is opened in [`DataDir::raft_dir`]; it gives its [`LogEnds`]. On the first
//!    start it must have created at least one file there, because an empty `raft/` counts as lost
//!    afterwards. The snapshots are read meanwhile.
//! 3. The [`StateMachine`] restores the registry, starts to write its image, and marks the
//!    directory as initialised.
//! 4. A task begins to receive from the channel of effects, for
//! 5. `openraft::Raft::new` applies what is left of the log before it returns.
//!
//! At the end: shut raft down, which drops the state machine; then [`ImageProgress::ended`] tells
//! when the last write into `registry/` is done. Skipping that wait loses nothing.

pub mod fault;

mod compat;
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
mod snapshot;
mod start;
mod state_machine;
mod wal;

mod digests;
mod end_sessions;
pub(crate) mod offline;
pub mod raft_types;
#[cfg(test)]
#[path = "../../../tests/sim/sim_disk/mod.rs"]
pub(crate) mod sim_disk;
#[cfg(test)]
mod tests;

pub use crate::base::ids::ClusterId;
pub use compat::*;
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
pub use snapshot::{SnapshotDraft, SnapshotFile, SnapshotInbox};
pub use start::LogEnds;
pub use state_machine::{SnapshotBuilder, StateMachine, StateMachineOptions};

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
    /// The registry under openraft.
    pub machine: StateMachine,
    /// The registry as others see it.
    pub view: RegistryView,
    /// The progress of the image on disk.
    pub image: ImageProgress,
    /// The pulses of the threads that work with the disk.
    pub pulses: StallMonitors,
    /// The cluster that the directory belongs to.
    pub cluster: ClusterId,
    /// Checks what leaders send against what was applied here.
    pub guard: LogGuard,
    /// Receives the snapshots of other instances.
    pub inbox: SnapshotInbox,
}

impl Stores {
    /// Opens the data directory of `node`, in the order described above. The effects of applied
    /// entries are sent to `effects`. A new directory joins the given cluster, or a new one.
    ///
    /// # Errors
    /// If the directory is in use, another node's, damaged beyond healing, or cannot be read.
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

    /// Does the same on another disk, such as that of a simulation.
    ///
    /// # Errors
    /// The same.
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
        // Log and snapshots are read side by side, because each takes its time for a million
        // clients. The image has to wait: sled writes when it opens, and a start that the log
        // refuses changes nothing.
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

    /// Makes sure that they are of the cluster that an operator has named, if any.
    ///
    /// # Errors
    /// If they are another cluster's.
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

    /// Makes the instance older than its program: it knows no newer rules than these.
    ///
    /// # Errors
    /// If newer ones are in force.
    pub fn limited_to(mut self, newest: Rules) -> Result<Self, StorageError> {
        let refused = |newer| StorageError::Newer { path: self.inbox.dir().to_path_buf(), newer };
        self.machine.limit_rules(newest).map_err(refused)?;
        Ok(self)
    }
}
