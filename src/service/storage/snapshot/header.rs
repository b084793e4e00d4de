//! The header and trailer frames of a snapshot file.

use serde::{Deserialize, Serialize};

use crate::{base::ids::ClusterId, registry::Meta, storage::raft_types::SnapshotMeta};

/// The header of a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::storage) struct Header {
    /// The cluster.
    pub(in crate::storage) cluster: ClusterId,
    /// The last entry that the snapshot covers, and the members at that entry.
    #[serde(with = "crate::storage::raft_codec")]
    pub(in crate::storage) at: SnapshotMeta,
    /// The registry's metadata, which is all its state outside the records.
    pub(in crate::storage) meta: Meta,
}

/// The last frame of a snapshot. Its absence shows that the file was truncated.
#[derive(Serialize, Deserialize)]
pub(in crate::storage) struct End {
    /// The number of records.
    pub(in crate::storage) records: u64,
    /// The checksum over every byte before this frame.
    pub(in crate::storage) check: u32,
}
