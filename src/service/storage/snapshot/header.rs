//! The header and trailer frames of a snapshot file.

use serde::{Deserialize, Serialize};

use crate::{base::ids::ClusterId, registry::Meta, storage::raft_types::SnapshotMeta};

/// The header of a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::storage) struct Header {
    /// The cluster.
    pub(in crate::storage) cluster: ClusterId,
    /// The last entry that it covers, and the members at that entry.
    pub(in crate::storage) at: SnapshotMeta,
    /// The registry's values beside its records.
    pub(in crate::storage) meta: Meta,
}

/// The end of a snapshot, which a file that was cut lacks.
#[derive(Serialize, Deserialize)]
pub(in crate::storage) struct End {
    /// The number of records.
    pub(in crate::storage) records: u64,
    /// The checksum over every byte before this frame.
    pub(in crate::storage) check: u32,
}
