//! The differences between the released formats of the log. They share segments, frames, checksums
//! and the layout of the state file, so one recovery verifies them all.

use serde::de::DeserializeOwned;

use crate::{
    base::codec::{self, Undecodable},
    storage::{
        raft_codec::Coded,
        raft_types::{Entry, LogId},
    },
};

/// The format of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage) enum WalFormat {
    /// Values are plain postcard. This format is read, and never written.
    Unversioned,
    /// Values are encoded by [`crate::base::codec`].
    Current,
}

impl WalFormat {
    /// Returns the number in the header of each segment.
    pub(super) fn version(self) -> u32 {
        match self {
            Self::Unversioned => 1,
            Self::Current => 2,
        }
    }

    /// Returns the first bytes of each slot of the state file.
    pub(super) fn state_magic(self) -> &'static [u8; 8] {
        match self {
            Self::Unversioned => b"EMSTATE1",
            Self::Current => b"EMSTATE2",
        }
    }

    /// Decodes a value that has the same fields in both formats.
    pub(super) fn decode<T: DeserializeOwned>(self, bytes: &[u8]) -> Result<T, Undecodable> {
        match self {
            Self::Unversioned => postcard::from_bytes(bytes).map_err(|_| Undecodable::Malformed),
            Self::Current => codec::decode(bytes),
        }
    }

    /// Returns the id of an entry.
    pub(super) fn log_id(self, entry: &[u8]) -> Result<LogId, Undecodable> {
        match self {
            // Decode only the id, which is the first field. The migration decodes the old payload.
            Self::Unversioned => self.decode(entry).map(|Coded(id)| id),
            Self::Current => self.decode(entry).map(|Coded::<Entry>(entry)| entry.log_id),
        }
    }
}
