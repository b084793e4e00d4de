//! Reads snapshots and backups of version 0.2.0. They have the current framing, with plain postcard
//! in the frame bodies.

use std::{collections::BTreeMap, io::Read};

use super::{
    convert,
    types::{Dataset, Position, Record, SnapshotHeader, decode},
};
use crate::{
    base::ids::ClusterId,
    registry::Serial,
    storage::{
        error::Unusable,
        raft_types::SnapshotMeta,
        snapshot::{self, LoadedSnapshot, SnapshotFrames},
    },
};

/// The format number at the start of the file.
const FORMAT: u32 = 2;

/// Reads a snapshot, and also returns its checksum. If `expected` is `None`, any cluster is
/// accepted.
pub(super) fn read(
    input: impl Read,
    expected: Option<ClusterId>,
) -> Result<(Dataset, Position, u32), Unusable> {
    let (frames, header) = SnapshotFrames::open(input, FORMAT)?;
    let SnapshotHeader { cluster, at, meta } = decode(&header)?;
    if let Some(expected) = expected.filter(|expected| *expected != cluster) {
        return Err(Unusable::Foreign { found: cluster, expected });
    }
    let mut records = BTreeMap::new();
    let end = frames.read(decode, |body| {
        let some: Vec<(Serial, Record)> = decode(body)?;
        let count = some.len();
        records.extend(some);
        Ok(count)
    })?;
    Ok((Dataset { meta, records }, at, end.check))
}

/// Returns whether a backup is from version 0.2.0, and a reader of the whole backup.
pub(in crate::storage) fn is_old_backup(input: impl Read) -> Result<(bool, impl Read), Unusable> {
    snapshot::has_format(input, FORMAT)
}

/// Reads and converts a backup of version 0.2.0.
pub(in crate::storage) fn load_backup(input: impl Read) -> Result<LoadedSnapshot, Unusable> {
    let (image, at, check) = read(input, None)?;
    let registry =
        convert::registry(image).map_err(|error| Unusable::Damaged(error.to_string()))?;
    // Drop the old membership, because a restore sets a new membership.
    let at = SnapshotMeta { last_log_id: at.last_log_id, ..SnapshotMeta::default() };
    Ok(LoadedSnapshot { registry, at, check })
}
