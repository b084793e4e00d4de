//! Replaces the files of version 0.2.0 so that a power cut at any step loses nothing.
//!
//! 1. The new snapshot is written beside the old files under a name that 0.2.0 ignores, synced and
//!    read back. Until the next step version 0.2.0 can still use the directory.
//! 2. `identity.json` is replaced atomically. This is the commit.
//! 3. The old files are removed, an empty log is created, and the snapshot gets its final name.
//!    Until that rename, every start repeats this step.

use std::path::{Path, PathBuf};

use crate::{
    base::ids::{InstanceId, StoreId},
    registry::Dataset,
    storage::{
        StorageError,
        data_dir::{self, Identity},
        disk::{Access, Disk, files},
        image::dirs,
        raft_types::Vote,
        snapshot::{self, Header},
        wal::{self, Beginning},
    },
};

fn staged(dir: &Path) -> PathBuf {
    data_dir::snapshot_dir(dir).join("migrating")
}

pub(super) fn is_staged(disk: &dyn Disk, dir: &Path) -> bool {
    disk.open(&staged(dir), Access::Read).is_ok()
}

/// Returns the store id that the migration gives a member.
pub(super) fn store_of(header: &Header, node: InstanceId) -> Option<StoreId> {
    header.at.last_membership.membership().get_node(&node.0)?.store
}

/// Writes and verifies the new snapshot under a temporary name, and then commits the migration by
/// replacing `identity.json`.
pub(super) fn stage(
    disk: &dyn Disk,
    dir: &Path,
    old: Identity,
    header: &Header,
    dataset: &Dataset,
) -> Result<(), StorageError> {
    let snapshots = data_dir::snapshot_dir(dir);
    disk.create_dir(&snapshots)?;
    let file = files::create_draft(disk, &staged(dir))?;
    snapshot::fill(&*file, header, &dataset.records, files::WritePace::FULL)?;
    file.sync()?;
    disk.sync_dir(&snapshots)?;
    read_staged(disk, dir, "the old files are intact; check the disk, and try again")?;
    let store = store_of(header, old.node);
    data_dir::write_identity(disk, dir, Identity { initialised: true, store, ..old })
}

/// Replaces the files of 0.2.0 with an empty log and the new snapshot. Does nothing unless the
/// migration is committed and its snapshot still has the temporary name.
pub(super) fn finish(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    let identity = data_dir::read_identity(disk, dir)?;
    let Some(identity) = identity.filter(|_| is_staged(disk, dir)) else { return Ok(()) };
    let at = read_staged(disk, dir, data_dir::REMEDY)?.at;
    // A process that was killed may have left the new identity unsynced.
    disk.sync_dir(dir)?;
    let purged = at.last_log_id;
    let vote = purged.map(|it| Vote::new(it.leader_id.term, it.leader_id.node_id));
    let beginning = Beginning { vote, purged, store: identity.store };
    wal::replace_unversioned(disk, &data_dir::raft_dir(dir), identity.log_id(), beginning)?;
    // `dirs::remove` uses the real file system. A simulated disk never lists sled's directory, so
    // this check skips the removal in a simulation.
    let image = data_dir::registry_dir(dir);
    if files::list(disk, dir)?.contains(&image) {
        dirs::remove(&image)?;
        disk.sync_dir(dir)?;
    }
    let snapshots = data_dir::snapshot_dir(dir);
    for old in files::list(disk, &snapshots)?.iter().filter(|path| snapshot::is_snapshot(path)) {
        disk.remove(old)?;
    }
    disk.sync_dir(&snapshots)?;
    Ok(files::rename(disk, &staged(dir), &snapshot::path_of(&snapshots, &at))?)
}

fn read_staged(disk: &dyn Disk, dir: &Path, way_out: &'static str) -> Result<Header, StorageError> {
    let file = disk.open(&staged(dir), Access::Read)?;
    let found = snapshot::verify(snapshot::in_sequence(&*file)?, drop);
    Ok(found.map_err(|bad| bad.refusal(file.path(), way_out))?.header)
}

/// Fails with "the migration was interrupted" if the migration's new snapshot still has its
/// temporary name. The files of 0.2.0 may then be only partly replaced, and read-only commands
/// would otherwise report them as corrupt.
pub(in crate::storage) fn refuse_unfinished(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<(), StorageError> {
    if !is_staged(disk, dir) {
        return Ok(());
    }
    let what = "the migration from version 0.2.0 was interrupted, and nothing is lost".to_owned();
    let way_out = "start the instance, which finishes it";
    Err(StorageError::Damaged { path: dir.to_owned(), what, way_out })
}
