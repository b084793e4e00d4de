//! [`Backend`]: what the admin HTTP server reads from an instance and changes in it. It is a trait
//! so that the server can be tested without a cluster.

use std::{io, sync::Arc};

use futures_util::future::BoxFuture;

use super::api::{Digest, Status};
use crate::{
    cluster::{
        self,
        membership::change::{Change, ChangeError},
    },
    registry::{Command, OperationVerdict, RegistryAndLog},
};

/// The admin HTTP server's interface to an instance.
pub trait Backend: Send + Sync {
    /// Updates the metrics that are computed at scrape time. Must not block.
    fn refresh(&self);

    /// Returns the status. Must not block.
    fn status(&self) -> Status;

    /// Computes a digest of the registry. May take seconds.
    fn digest(&self) -> Digest;

    /// Calls `show` once with the registry and its event log. `show` must not block for long.
    fn look(&self, show: &mut dyn FnMut(RegistryAndLog<'_>));

    /// Changes the cluster, and returns a message that describes the result.
    fn change(&self, change: Change) -> BoxFuture<'_, Result<String, ChangeError>>;

    /// Replicates an operator's command, and waits until this instance has applied it.
    fn order(&self, command: Command) -> BoxFuture<'_, Result<(), ChangeError>>;

    /// Returns the registry's verdict on an operation that this instance has applied recently.
    fn operation_verdict(&self, id: u64) -> Option<OperationVerdict>;

    /// Drains this instance: it accepts no new clients and hands over leadership, but keeps
    /// replicating until it is stopped. Returns a message for the operator.
    fn drain(&self) -> BoxFuture<'_, String>;

    /// Creates a backup that contains every result sent to a client before the call.
    fn backup(&self) -> BoxFuture<'_, Result<BackupFile, NoBackup>>;
}

/// A backup that is ready for download.
pub struct BackupFile {
    /// Its length in bytes.
    pub bytes: u64,
    /// The last entry that it covers.
    pub entry: u64,
    /// The number of its records.
    pub records: u64,
    /// Reads from the file; may block.
    pub read_at: ReadAt,
}

/// Fills a buffer from the given offset of a file.
pub type ReadAt = Arc<dyn Fn(&mut [u8], u64) -> io::Result<()> + Send + Sync>;

impl std::fmt::Debug for BackupFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupFile").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

/// Why a backup could not be created.
#[derive(Debug, thiserror::Error)]
pub enum NoBackup {
    /// The snapshot might fill the disk, which would stop the instance.
    #[error(
        "only {free} bytes of disk space are free beside this instance's data, and a backup needs \
         twice its own size plus 64 MiB; free some space, or back up another instance"
    )]
    NoRoom {
        /// Free disk space in bytes.
        free: i64,
    },
    /// The cluster could not produce a snapshot.
    #[error(transparent)]
    Cluster(#[from] cluster::backup::BackupError),
}
