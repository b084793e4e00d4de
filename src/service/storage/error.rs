//! The errors that make a data directory, or a part of it, unusable.

use std::{
    error::Error,
    io,
    path::{Path, PathBuf},
};

use super::fault::{DiskFault, failed};
use crate::base::{
    codec::{Newer, Undecodable},
    ids::ClusterId,
};

/// The cause of another error, of any type.
pub type ErrorSource = Box<dyn Error + Send + Sync>;

/// Why a log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// Acknowledged data is missing or corrupt, or the files belong to another instance.
    #[error(
        "{} at byte {offset}: {what}. The raft log is left untouched, because opening it could \
         revoke acknowledged writes. If a file was moved or replaced, put it back. Otherwise \
         move the data directory aside and join the cluster again under a new node id; a single \
         instance is restored from its backup",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The byte offset of the damage.
        offset: u64,
        /// A description of the damage.
        #[source]
        what: ErrorSource,
    },
    /// A disk operation failed.
    #[error(transparent)]
    Io(#[from] DiskFault),
}

impl LogError {
    pub(super) fn damaged(path: &Path, offset: u64, what: impl Into<ErrorSource>) -> Self {
        Self::Damaged { path: path.to_owned(), offset, what: what.into() }
    }
}

/// Why a data directory cannot be used. Each message says what the operator can do about it.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// Another process has locked the directory.
    #[error(
        "{}: another process holds this data directory; stop that one, or choose another \
         directory with --data-dir",
        directory.display()
    )]
    Locked {
        /// The data directory.
        directory: PathBuf,
    },
    /// The directory, or a part of it, belongs to another node or cluster.
    #[error(
        "{}: belongs to {found}, not to {expected}; put the right one back, or choose another \
         directory with --data-dir",
        path.display()
    )]
    Foreign {
        /// The file or directory that records the other owner.
        path: PathBuf,
        /// The actual owner.
        found: String,
        /// The expected owner.
        expected: String,
    },
    /// Data is missing or corrupt, and cannot be rebuilt from the rest of the directory.
    #[error("{}: {what}; {way_out}", path.display())]
    Damaged {
        /// The file or directory.
        path: PathBuf,
        /// A description of the damage.
        what: String,
        /// The remedy for the operator.
        way_out: &'static str,
    },
    /// An earlier run, or an interrupted restore, has marked the directory as unusable.
    #[error("{}: {why}", path.display())]
    Refused {
        /// The marker file.
        path: PathBuf,
        /// The reason and the remedy.
        why: String,
    },
    /// The data uses a rules version that this binary does not support.
    #[error("{}: {newer}", path.display())]
    Newer {
        /// The file or directory.
        path: PathBuf,
        /// The version found, and the newest supported version.
        newer: Newer,
    },
    /// The user gave an unsuitable path, such as an existing file as the target of a backup.
    #[error("{}: {what}", path.display())]
    Unfit {
        /// The path that the user gave.
        path: PathBuf,
        /// Why the path is unsuitable, and which path to give instead.
        what: &'static str,
    },
    /// The raft log cannot be used.
    #[error(transparent)]
    Log(LogError),
    /// The system refused a read or a write.
    #[error(transparent)]
    Io(#[from] DiskFault),
}

impl From<LogError> for StorageError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Io(fault) => Self::Io(fault),
            damaged @ LogError::Damaged { .. } => Self::Log(damaged),
        }
    }
}

impl StorageError {
    /// Returns the process exit code for this error: 2 for an unsuitable path, 74 for a disk
    /// failure, and 78 for data that must not be used.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Unfit { .. } => 2,
            Self::Io(_) => 74,
            Self::Locked { .. }
            | Self::Foreign { .. }
            | Self::Damaged { .. }
            | Self::Refused { .. }
            | Self::Newer { .. }
            | Self::Log(_) => 78,
        }
    }
}

/// Why the registry cannot be loaded from an image or a snapshot. After damage, startup tries
/// another source, and returns a [`StorageError`] only if none is left. The other cases are fatal.
#[derive(Debug)]
pub(super) enum Unusable {
    /// The data is corrupt.
    Damaged(String),
    /// The data belongs to another cluster.
    Foreign {
        /// The actual owner.
        found: ClusterId,
        /// The expected owner.
        expected: ClusterId,
    },
    /// The data uses a rules version that this binary does not support.
    Newer(Newer),
    /// A read failed, so the data may still be intact.
    Io(io::Error),
}

impl From<DiskFault> for Unusable {
    /// Drops the path, which [`Self::damage`] adds again.
    fn from(fault: DiskFault) -> Self {
        Self::Io(fault.source)
    }
}

impl From<Newer> for Unusable {
    fn from(newer: Newer) -> Self {
        Self::Newer(newer)
    }
}

impl From<Undecodable> for Unusable {
    fn from(error: Undecodable) -> Self {
        match error {
            Undecodable::Newer(newer) => Self::Newer(newer),
            Undecodable::Malformed => {
                Self::Damaged("a part is unreadable though its checksum matches".into())
            }
        }
    }
}

impl Unusable {
    /// Returns the description of the damage, so that the caller can try another source. Every
    /// other case becomes an error that aborts startup.
    ///
    /// # Errors
    /// If the file belongs to another cluster, has a newer rules version, or cannot be read.
    pub(super) fn damage(self, path: &Path) -> Result<String, StorageError> {
        match self {
            Self::Damaged(what) => Ok(what),
            Self::Foreign { found, expected } => Err(StorageError::Foreign {
                path: path.to_path_buf(),
                found: format!("cluster {found}"),
                expected: format!("cluster {expected}"),
            }),
            Self::Newer(newer) => Err(StorageError::Newer { path: path.to_path_buf(), newer }),
            Self::Io(error) => Err(failed("read", path)(error).into()),
        }
    }

    /// Converts every case into an error, for a caller that has no other source to try.
    pub(super) fn refusal(self, path: &Path, way_out: &'static str) -> StorageError {
        match self.damage(path) {
            Ok(what) => StorageError::Damaged { path: path.to_path_buf(), what, way_out },
            Err(error) => error,
        }
    }
}
