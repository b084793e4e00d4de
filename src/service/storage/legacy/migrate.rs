//! Builds the initial state of a migrated cluster: the registry from a log that holds every
//! acknowledged entry, plus one entry that records the same members with new store ids.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use super::{directory::OldDirectory, install, snapshot::is_old_backup};
use crate::{
    base::{
        ids::{ClusterId, HistoryId, InstanceId, StoreId},
        log, runtime,
    },
    registry::{Dataset, Table},
    storage::{
        StorageError,
        data_dir::{self, Identity},
        disk::{Disk, files},
        end_sessions::end_sessions,
        error::Unusable,
        raft_types::{LeaderId, LogId, Member, Membership, SnapshotMeta},
        snapshot::{self, Header},
    },
};

/// Migrates the 0.2.0 directory of a single instance, or finishes a migration that was interrupted.
/// Fails for a 0.2.0 directory that belongs to another instance or to a larger cluster, or that has
/// no entries. Does nothing to directories of other versions.
pub(in crate::storage) fn migrate_at_start(
    disk: &dyn Disk,
    dir: &Path,
    node: InstanceId,
) -> Result<(), StorageError> {
    if data_dir::read_legacy_identity(disk, dir).is_none() && !install::is_staged(disk, dir) {
        return Ok(());
    }
    let _lock = data_dir::lock(disk, dir)?;
    if let Some(old) = OldDirectory::read(disk, dir)? {
        let identity = old.identity;
        if identity.node != node {
            let [found, expected] = [identity.node, node].map(|node| format!("node {}", node.0));
            return Err(StorageError::Foreign { path: dir.to_owned(), found, expected });
        }
        if old.last().is_some() && !old.is_alone() {
            let what = "a data directory of version 0.2.0, of a member of a cluster: its log alone \
                        may lack acknowledged entries";
            return Err(refusal(dir, what, data_dir::MIGRATE));
        }
        let (header, image) = begin_history(old)?;
        install::stage(disk, dir, identity, &header, &image)?;
        log::info!(path = %dir.display(), records = image.records.len(),
            "migrated the data directory of version 0.2.0");
    }
    install::finish(disk, dir)
}

/// Returns the first snapshot of a migrated cluster, and the directory that it was built from.
///
/// This chooses the most up-to-date log of a quorum, as a Raft election would, because that log
/// holds every committed entry (Raft, section 5.4.1). Its last membership defines the quorum.
pub(in crate::storage) fn export(
    disk: &dyn Disk,
    dirs: &[PathBuf],
) -> Result<(Header, Dataset, PathBuf), StorageError> {
    let (mut newest, mut nodes, mut locks) = (None::<OldDirectory>, BTreeSet::new(), Vec::new());
    for dir in dirs {
        if data_dir::read_legacy_identity(disk, dir).is_some_and(|it| nodes.contains(&it.node.0)) {
            let what = "another directory of the same node was named before; name each member once";
            return Err(StorageError::Unfit { path: dir.clone(), what });
        }
        locks.push(data_dir::lock_existing(disk, dir)?);
        let old = OldDirectory::read(disk, dir)?.ok_or_else(|| not_legacy(dir))?;
        if let Some(first) = &newest {
            same_cluster(dir, old.identity, first.identity.cluster)?;
        }
        nodes.insert(old.identity.node.0);
        if newest.as_ref().is_none_or(|newest| old.last() > newest.last()) {
            newest = Some(old);
        }
    }
    let newest = newest.expect("the command line requires a directory");
    for voters in newest.at.last_membership.membership().get_joint_config() {
        if 2 * voters.intersection(&nodes).count() <= voters.len() {
            let what = format!(
                "the nodes {nodes:?} are no quorum of the voters {voters:?}, so their logs may \
                 lack acknowledged entries"
            );
            let way_out = "name the directories of more voters; if those are lost for good, use \
                           `EMNetChain backup --data-dir` and `restore`";
            return Err(refusal(&newest.path, &what, way_out));
        }
    }
    let from = newest.path.clone();
    begin_history(newest).map(|(header, image)| (header, image, from))
}

/// Replaces the files of one member by an export. Repeating it is harmless.
pub fn import(disk: &dyn Disk, from: &Path, dir: &Path) -> Result<Identity, StorageError> {
    let (header, image) = read_export(disk, from)?;
    let _lock = data_dir::lock_existing(disk, dir)?;
    let old = OldDirectory::read(disk, dir)?;
    let identity = match &old {
        Some(old) => old.identity,
        None => data_dir::read_identity(disk, dir)?.ok_or_else(|| not_legacy(dir))?,
    };
    same_cluster(dir, identity, header.cluster)?;
    let Some(store) = install::store_of(&header, identity.node) else {
        let what = format!("node {} is no member of the exported cluster", identity.node.0);
        return Err(refusal(dir, &what, "it was removed, and its directory is not needed"));
    };
    match old {
        Some(old) if old.last().map(entry_after) > header.at.last_log_id => {
            let what = "its log is newer than the export, which may lack acknowledged entries";
            let way_out =
                "stop all instances, and export again with this directory among the others";
            return Err(refusal(dir, what, way_out));
        }
        Some(_) => install::stage(disk, dir, identity, &header, &image)?,
        None if identity.store == Some(store) => {}
        None => return Err(not_legacy(dir)),
    }
    install::finish(disk, dir)?;
    Ok(identity)
}

fn read_export(disk: &dyn Disk, path: &Path) -> Result<(Header, Dataset), StorageError> {
    let what = "this is no file of `EMNetChain migrate export`; a backup is for `restore`";
    let unfit = || StorageError::Unfit { path: path.to_owned(), what };
    let file = files::open_named(disk, path, "there is no such file; name an export")?;
    let damaged = |bad: Unusable| bad.refusal(path, "copy the export again");
    let (is_old, input) = is_old_backup(file).map_err(damaged)?;
    if is_old {
        return Err(unfit());
    }
    let mut records = Table::default();
    let found = snapshot::verify(input, |some| records.append(some.into_iter().collect()));
    let header = found.map_err(damaged)?.header;
    let Header { at, meta, .. } = &header;
    if meta.history.is_none() || *at.last_membership.log_id() != at.last_log_id {
        return Err(unfit());
    }
    let meta = meta.clone();
    Ok((header, Dataset { meta, records }))
}

/// Returns the id of the entry that represents the migration. The mapping preserves order, so
/// comparing two results shows which old log was more up to date.
fn entry_after(last: LogId) -> LogId {
    let LeaderId { term, node_id } = *last.committed_leader_id();
    LogId::new(LeaderId { term: term + 1, node_id }, last.index + 1)
}

fn begin_history(old: OldDirectory) -> Result<(Header, Dataset), StorageError> {
    let (cluster, members) = (old.identity.cluster, old.at.last_membership.membership());
    // Treat an unfinished membership change as complete. That is safe because `export` required a
    // quorum of both the old and the new voters.
    let (Some(entry), Some(voters)) =
        (old.last().map(entry_after), members.get_joint_config().last())
    else {
        let what = "a data directory of version 0.2.0 that holds no entries";
        return Err(refusal(&old.path, what, "there is nothing to migrate: empty it, and start"));
    };
    let random = || runtime::random().map_err(files::failed("generate an id for", &old.path));
    let mut nodes = BTreeMap::new();
    for (id, member) in members.nodes() {
        let store = Some(StoreId(random()?));
        nodes.insert(*id, Member { store, ..Member::at(&member.raft_addr) });
    }
    let (history, voters) = (HistoryId(random()?), vec![voters.clone()]);
    let mut registry = old.into_registry()?;
    end_sessions(&mut registry);
    registry.members_changed(entry.index, nodes.iter().map(|(id, it)| (InstanceId(*id), it.store)));
    let mut dataset = registry.dataset().clone();
    dataset.meta.history = Some(history);
    let members = openraft::Membership::new(voters, nodes).expect("every voter was a node");
    let last_membership = Membership::new(Some(entry), members);
    let at = SnapshotMeta { last_log_id: Some(entry), last_membership };
    Ok((Header { cluster, at, meta: dataset.meta.clone() }, dataset))
}

fn same_cluster(dir: &Path, identity: Identity, expected: ClusterId) -> Result<(), StorageError> {
    let [found, expected] = [identity.cluster, expected].map(|id| format!("cluster {id}"));
    match found == expected {
        true => Ok(()),
        false => Err(StorageError::Foreign { path: dir.to_owned(), found, expected }),
    }
}

fn not_legacy(dir: &Path) -> StorageError {
    let what = "this is no data directory of version 0.2.0, or its identity.json is damaged";
    StorageError::Unfit { path: dir.to_owned(), what }
}

fn refusal(dir: &Path, what: &str, way_out: &'static str) -> StorageError {
    StorageError::Damaged { path: dir.to_owned(), what: what.to_owned(), way_out }
}
