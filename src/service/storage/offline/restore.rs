//! Creates a data directory from a backup, as the only voter of a new cluster.
//!
//! The new cluster gets its own id and history id, so that old instances cannot join by mistake and
//! undo the restore; the old raft ids count as removed. Backups of version 0.2.0 are accepted too.
//! The restore acts as one more log entry in a new term, which sets the membership, upgrades the
//! rules and closes all sessions. Their clients have the resume grace to reconnect, counted from
//! when the new instance starts serving.
//!
//! The directory is marked incomplete until the end, so an interrupted restore is refused.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    path::{Path, PathBuf},
};

use openraft::{type_config::alias::CommittedLeaderIdOf, vote::RaftLeaderId as _};

use super::backup::Backup;
use crate::{
    base::{
        clock,
        ids::{ClusterId, HistoryId, InstanceId, StoreId},
        runtime,
    },
    registry::{Command, Dataset, Proposal, Rules},
    storage::{
        StorageError,
        data_dir::{self, Identity},
        disk::{Disk, files},
        end_sessions::end_sessions,
        legacy,
        log_store::LogStore,
        raft_types::{LogId, Member, Membership, SnapshotMeta, TypeConfig, Vote},
        real_disk::RealDisk,
        snapshot::{self, LoadedSnapshot},
    },
};

/// The text of the marker file that blocks startup until the restore is complete.
const INTERRUPTED: &str = "a restore into this directory was interrupted, and it holds no service; \
                           remove the directory, and repeat the restore";

/// The result of a restore. [`fmt::Display`] prints it on one line.
#[derive(Clone, Debug)]
pub struct Restoration {
    /// The new data directory.
    pub data_dir: PathBuf,
    /// The cluster and the instance that own the directory.
    pub identity: Identity,
    /// The contents of the backup.
    pub backup: Backup,
}

impl fmt::Display for Restoration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { data_dir, identity, backup } = self;
        let Identity { cluster, node, .. } = identity;
        write!(f, "{}: cluster {cluster}, node {}, {backup}", data_dir.display(), node.0)
    }
}

/// Bootstraps a new cluster from a backup, in an empty or missing data directory. `node` becomes
/// its only member, at the address of `member`.
///
/// # Errors
/// If the backup is damaged, the directory holds anything, or the disk fails.
pub fn restore(
    from: &Path,
    data_dir: &Path,
    node: InstanceId,
    member: Member,
) -> Result<Restoration, StorageError> {
    let LoadedSnapshot { mut registry, at, check } = read(&RealDisk, from)?;
    let backup = Backup::new(&registry, &at, check);
    end_sessions(&mut registry);
    // Nodes return as soon as the instance serves. Under the backup's rules, a node whose room's
    // token is newer than the backup could be admitted among strangers.
    let commands = vec![Command::UpgradeRules { rules: Rules::NEWEST }];
    registry.apply(&Proposal { at: registry.now(), batch: None, commands });
    registry.leave_history_at(clock::unix_milliseconds());
    let random = || runtime::random().map_err(files::failed("generate an id for", data_dir));
    let (cluster, history) = (ClusterId(random()?), HistoryId(random()?));
    let identity = Identity { cluster, seal: cluster, node, initialised: true, store: None };
    let identity = found(&RealDisk, data_dir, identity, at.last_log_id, member, |store, at| {
        let index = at.last_log_id.map_or_default(|entry| entry.index);
        registry.members_changed(index, [(node, Some(store))]);
        let mut dataset = registry.dataset().clone();
        dataset.meta.history = Some(history);
        dataset
    })?;
    Ok(Restoration { data_dir: data_dir.to_path_buf(), identity, backup })
}

fn read(disk: &dyn Disk, path: &Path) -> Result<LoadedSnapshot, StorageError> {
    let file = files::open_named(disk, path, "there is no such file; name a backup")?;
    let loaded = legacy::is_old_backup(file).and_then(|(is_old, input)| {
        if is_old { legacy::load_backup(input) } else { snapshot::load(input, None) }
    });
    let way_out = "nothing is restored from it; name another backup";
    loaded.map_err(|bad| bad.refusal(path, way_out))
}

/// Returns the id of the entry that represents the restore, and the vote for its new term.
fn next_entry(last: Option<LogId>, node: InstanceId) -> (LogId, Vote) {
    let term = last.map_or_default(|last| last.committed_leader_id().term) + 1;
    let index = last.map_or_default(|last| last.index + 1);
    let leader = CommittedLeaderIdOf::<TypeConfig>::new(term, node.0);
    (LogId::new(leader, index), Vote::new(term, node.0))
}

/// Returns the snapshot metadata at `entry`, with `node` as the only voter.
fn sole_voter_meta(entry: LogId, node: InstanceId, member: Member) -> SnapshotMeta {
    let entry = Some(entry);
    let voters = vec![BTreeSet::from([node.0])];
    let members = openraft::Membership::new(voters, BTreeMap::from([(node.0, member)]));
    let members = members.expect("its one voter is a node");
    let last_membership = Membership::new(entry, members);
    SnapshotMeta { last_log_id: entry, last_membership }
}

/// Creates the data directory of a new single-voter cluster, and returns its identity. The entry
/// after `last` sets the membership. The snapshot holds the result of `registry` at that entry, and
/// the empty log begins after it.
pub(in crate::storage) fn found(
    disk: &dyn Disk,
    dir: &Path,
    identity: Identity,
    last: Option<LogId>,
    member: Member,
    registry: impl FnOnce(StoreId, &SnapshotMeta) -> Dataset,
) -> Result<Identity, StorageError> {
    let not_empty = || {
        let what = "is not empty, and nothing is overwritten; name a new directory by --data-dir";
        StorageError::Unfit { path: dir.to_path_buf(), what }
    };
    match disk.names(dir) {
        // The root of a new file system contains `lost+found`, but counts as empty.
        Ok(names) if names.iter().all(|name| name == "lost+found") => disk.create_dir(dir)?,
        Err(fault) if fault.source.kind() != io::ErrorKind::NotADirectory => {
            return Err(fault.into());
        }
        Ok(_) => {
            data_dir::check_refusal(disk, dir)?;
            return Err(not_empty());
        }
        Err(_) => return Err(not_empty()),
    }
    let _lock = data_dir::lock(disk, dir)?;
    data_dir::refuse_on(disk, dir, INTERRUPTED)?;
    let (entry, vote) = next_entry(last, identity.node);
    let store =
        LogStore::found(disk, &data_dir::raft_dir(dir), identity.log_id(), vote, Some(entry))?;
    let at = &sole_voter_meta(entry, identity.node, Member { store: Some(store), ..member });
    let image = registry(store, at);
    let snapshots = data_dir::snapshot_dir(dir);
    disk.create_dir(&snapshots)?;
    let file = files::create_new(disk, &snapshot::path_of(&snapshots, at))?;
    let header =
        snapshot::Header { cluster: identity.cluster, at: at.clone(), meta: image.meta.clone() };
    snapshot::fill(&*file, &header, &image.records, files::WritePace::FULL)?;
    file.sync()?;
    disk.sync_dir(&snapshots)?;
    disk.sync_dir(dir)?;
    let identity = Identity { store: Some(store), ..identity };
    data_dir::write_identity(disk, dir, identity)?;
    data_dir::accept(disk, dir)?;
    Ok(identity)
}
