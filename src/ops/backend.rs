//! The views and changes of the operators' HTTP. A trait, so that the server can be tested without
//! a cluster.

use std::{io, sync::Arc};

use futures_util::future::BoxFuture;

use super::api::{Digest, Status};
use crate::{
    cluster::{
        self,
        membership::change::{Change, ChangeError},
    },
    registry::{Command, RegistryAndLog},
};

/// An instance, as its operators' HTTP needs it.
pub trait Backend: Send + Sync {
    /// Brings up to date the metrics that are counted only when they are read; it must not block.
    fn refresh(&self);

    /// Makes the status; it must not block.
    fn status(&self) -> Status;

    /// Makes a digest of the registry; it may take seconds.
    fn digest(&self) -> Digest;

    /// Shows the registry and its history; `show` must not block for long.
    fn look(&self, show: &mut dyn FnMut(RegistryAndLog<'_>));

    /// Changes the cluster, and returns a sentence that says what is now the case.
    fn change(&self, change: Change) -> BoxFuture<'_, Result<String, ChangeError>>;

    /// Writes a command of an operator, and waits until this instance has applied it.
    fn order(&self, command: Command) -> BoxFuture<'_, Result<(), ChangeError>>;

    /// Takes this instance out of service: no new clients, no leadership. It goes on replicating
    /// until it is stopped. Returns a sentence that says so.
    fn drain(&self) -> BoxFuture<'_, String>;

    /// Makes a backup of everything that was answered before.
    fn backup(&self) -> BoxFuture<'_, Result<BackupFile, NoBackup>>;
}

/// A file that can be handed out.
pub struct BackupFile {
    /// Its length.
    pub bytes: u64,
    /// The last entry that it covers.
    pub entry: u64,
    /// The number of its records.
    pub records: u64,
    /// Fills a buffer from a place in the file; it may block.
    pub read_at: ReadAt,
}

/// Fills a buffer from a place in a file.
pub type ReadAt = Arc<dyn Fn(&mut [u8], u64) -> io::Result<()> + Send + Sync>;

impl std::fmt::Debug for BackupFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupFile").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

/// Why there is no backup.
#[derive(Debug, thiserror::Error)]
pub enum NoBackup {
    /// A disk that is full ends the instance.
    #[error(
        "the disk of this instance has only {free} bytes left, which is too little for another \
         snapshot; make room, or ask another instance"
    )]
    NoRoom {
        /// The bytes that are left.
        free: i64,
    },
    /// The cluster has none.
    #[error(transparent)]
    Cluster(#[from] cluster::backup::BackupError),
}
