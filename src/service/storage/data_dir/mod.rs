//! Locks a data directory and verifies that it belongs to this instance. Raft relies on every vote
//! and entry that a member has acknowledged, so two processes must never share a directory, a
//! directory must never serve another instance or cluster, and an instance that lost its data must
//! not return under its old raft id.
//!
//! The lock is held for the life of the process, and `identity.json` is written first. It marks the
//! directory as *initialised* once the log and image have been opened. From then on a directory
//! without its raft log is refused, because it has lost votes.
//!
//! A directory without any vote, entry or snapshot belongs to no cluster yet, and adopts the
//! configured cluster at each start. Otherwise one start with a wrong member list would bind it to
//! that list's cluster, and a shortened list would bootstrap a second cluster under the first
//! cluster's id. For the same reason it may adopt the raft id of its instance's replacement.
//!
//! A directory that was found unusable gets a marker file with the reason, so later starts refuse
//! it too.

mod identity;
mod refusal;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

pub use identity::Identity;
pub(super) use identity::{MIGRATE, read_identity, read_legacy_identity, write_identity};
pub use refusal::refuse;
pub(super) use refusal::{accept, check_refusal, refuse_on};

use self::identity::IDENTITY_FILE;
use super::{
    StorageError,
    disk::{Access, Disk, DiskLock, files, stall::StallMonitors, watched::WatchedDisk},
    fault::DiskFault,
    image_store::{FoundImage, ImageStore},
    log_store::LogStore,
    real_disk::RealDisk,
};
use crate::base::{
    ids::{ClusterId, InstanceId, StoreId},
    runtime,
};

const LOCK_FILE: &str = "LOCK";
const RAFT_DIR: &str = "raft";
const REGISTRY_DIR: &str = "registry";
const SNAPSHOT_DIR: &str = "snapshot";

/// The remedy for a directory that cannot be trusted any more.
pub(super) const REMEDY: &str = "restore a backup into a new data directory, or start with \
                                  an empty one (in a cluster: join it under a new node id)";

/// A locked data directory, known to be this node's.
#[derive(Debug)]
pub struct DataDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    identity: Identity,
    /// Each task that may still write into the directory keeps a clone.
    lock: DiskLock,
    pulses: StallMonitors,
}

impl DataDir {
    /// Locks the directory, creates it if need be, and makes sure that it belongs to `node`. A
    /// directory without any vote, entry or snapshot adopts `cluster`, or a random cluster id if
    /// that is `None`.
    ///
    /// # Errors
    /// [`StorageError::Locked`] while another process holds it, [`StorageError::Foreign`] if it
    /// is another node's, [`StorageError::Damaged`] if it has lost its identity or its raft log,
    /// [`StorageError::Refused`] if it must not be used.
    pub fn open(
        path: &Path,
        node: InstanceId,
        cluster: Option<ClusterId>,
    ) -> Result<Self, StorageError> {
        Self::open_on(Arc::new(RealDisk), path, node, cluster)
    }

    /// Creates the directory if it is missing, locks it, and verifies that it belongs to `node`.
    /// `disk` may be simulated.
    pub(super) fn open_on(
        disk: Arc<dyn Disk>,
        path: &Path,
        node: InstanceId,
        cluster: Option<ClusterId>,
    ) -> Result<Self, StorageError> {
        let named = |fault| DiskFault { operation: "create the data directory", ..fault };
        disk.create_dir(path).map_err(named)?;
        let lock = lock(&*disk, path)?;
        check_refusal(&*disk, path)?;
        let identity = match read_identity(&*disk, path)? {
            Some(identity) if identity.node == node => adopt(&*disk, path, identity, cluster)?,
            Some(identity) if node.replaces(identity.node) && is_blank(&*disk, path, identity)? => {
                let identity = Identity { node, ..identity };
                write_identity(&*disk, path, identity)?;
                adopt(&*disk, path, identity, cluster)?
            }
            Some(identity) => identity,
            None => create_identity(&*disk, path, node, cluster)?,
        };
        if identity.node != node {
            return Err(StorageError::Foreign {
                path: path.join(IDENTITY_FILE),
                found: format!("node {}", identity.node.0),
                expected: format!("node {}", node.0),
            });
        }
        let (path, pulses) = (path.to_path_buf(), StallMonitors::default());
        let dir = Self { disk, path, identity, lock, pulses };
        if identity.initialised && dir.disk.names(&dir.raft_dir())?.is_empty() {
            return Err(StorageError::Damaged {
                path: dir.raft_dir(),
                what: "the raft log is missing, and its votes with it".into(),
                way_out: REMEDY,
            });
        }
        Ok(dir)
    }

    /// Returns the raft id to use for the instance `node`. This is `node` itself, unless the
    /// directory records the id of a replacement. An unreadable identity is ignored here, because
    /// [`DataDir::open`] reports it.
    pub(crate) fn raft_id(path: &Path, node: InstanceId) -> InstanceId {
        let recorded = read_identity(&RealDisk, path).ok().flatten().map(|identity| identity.node);
        recorded.filter(|recorded| recorded.replaces(node)).unwrap_or(node)
    }

    /// Returns the cluster that a directory belongs to; `None` if it has no readable identity.
    pub(crate) fn recorded_cluster(path: &Path) -> Option<ClusterId> {
        read_identity(&RealDisk, path).ok().flatten().map(|identity| identity.cluster)
    }

    /// Returns whether the directory is in use, by this process or another.
    pub(crate) fn is_locked(path: &Path) -> bool {
        matches!(lock(&RealDisk, path), Err(StorageError::Locked { .. }))
    }

    /// Returns the directory itself.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the disk that holds the directory.
    pub(super) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Returns the stall monitors of the threads that write to the directory.
    pub fn pulses(&self) -> &StallMonitors {
        &self.pulses
    }

    /// Returns the disk, wrapped so that its operations report to the stall monitor for snapshots.
    pub(super) fn snapshot_disk(&self) -> Arc<dyn Disk> {
        Arc::new(WatchedDisk::new(Arc::clone(&self.disk), self.pulses.snapshot.clone()))
    }

    /// Returns the store of the registry's image.
    pub(super) fn image_store(&self) -> Arc<dyn ImageStore> {
        self.disk.image_store(&self.registry_dir(), self.seal())
    }

    /// Returns the identity of the directory's owner.
    pub(super) fn identity(&self) -> Identity {
        self.identity
    }

    /// Returns the cluster that the directory belongs to.
    pub fn cluster_id(&self) -> ClusterId {
        self.identity.cluster
    }

    /// Returns the id that is written into the raft log and the image; see [`Identity::seal`].
    pub(super) fn seal(&self) -> ClusterId {
        self.identity.seal
    }

    /// Returns the node that the directory belongs to.
    pub fn node_id(&self) -> InstanceId {
        self.identity.node
    }

    /// Returns whether the directory is uninitialised, because no start has completed yet.
    pub fn is_new(&self) -> bool {
        !self.identity.initialised
    }

    /// Returns where the raft log lives.
    pub fn raft_dir(&self) -> PathBuf {
        raft_dir(&self.path)
    }

    /// Returns where the image of the registry lives.
    pub fn registry_dir(&self) -> PathBuf {
        registry_dir(&self.path)
    }

    /// Returns where snapshots live.
    pub fn snapshot_dir(&self) -> PathBuf {
        snapshot_dir(&self.path)
    }

    /// Returns a clone of the lock for a thread that may outlive this value.
    pub(super) fn lock(&self) -> DiskLock {
        Arc::clone(&self.lock)
    }

    /// Records the log's store id, and that the log and the image were opened. Later starts refuse
    /// a missing log, or a log with another store id.
    pub(super) fn mark_initialised(&mut self, store: Option<StoreId>) -> Result<(), StorageError> {
        let store = self.identity.store.or(store);
        let initialised = Identity { initialised: true, store, ..self.identity };
        if initialised != self.identity {
            self.identity = initialised;
            write_identity(&*self.disk, &self.path, self.identity)?;
        }
        Ok(())
    }
}

/// Locks a directory against all other processes.
pub(super) fn lock(disk: &dyn Disk, directory: &Path) -> Result<DiskLock, StorageError> {
    locked(disk.lock(&directory.join(LOCK_FILE), Access::Write)?, directory)
}

/// Locks a directory without creating any file. Returns `None` if there is no lock file.
pub(super) fn lock_existing(
    disk: &dyn Disk,
    directory: &Path,
) -> Result<Option<DiskLock>, StorageError> {
    match disk.lock(&directory.join(LOCK_FILE), Access::Read) {
        Ok(lock) => locked(lock, directory).map(Some),
        Err(fault) if fault.source.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(fault) => Err(fault.into()),
    }
}

fn locked(lock: Option<DiskLock>, directory: &Path) -> Result<DiskLock, StorageError> {
    lock.ok_or_else(|| StorageError::Locked { directory: directory.to_path_buf() })
}

/// Returns where the raft log lives in a data directory.
pub(super) fn raft_dir(path: &Path) -> PathBuf {
    path.join(RAFT_DIR)
}

/// Returns where the image lives in a data directory.
pub(super) fn registry_dir(path: &Path) -> PathBuf {
    path.join(REGISTRY_DIR)
}

/// Returns where the snapshots live in a data directory.
pub(super) fn snapshot_dir(path: &Path) -> PathBuf {
    path.join(SNAPSHOT_DIR)
}

/// Creates the identity of an empty directory.
fn create_identity(
    disk: &dyn Disk,
    path: &Path,
    node: InstanceId,
    cluster: Option<ClusterId>,
) -> Result<Identity, StorageError> {
    for name in [RAFT_DIR, REGISTRY_DIR, SNAPSHOT_DIR] {
        if !disk.names(&path.join(name))?.is_empty() {
            return Err(StorageError::Damaged {
                path: path.join(IDENTITY_FILE),
                what: format!("the file is missing, though {name}/ holds data"),
                way_out: REMEDY,
            });
        }
    }
    let cluster = given_or_random(cluster, path)?;
    let identity = Identity { cluster, seal: cluster, node, initialised: false, store: None };
    write_identity(disk, path, identity)?;
    Ok(identity)
}

/// Assigns a directory without any vote, entry or snapshot to `cluster`, or to a random cluster id
/// if that is `None`. A used directory keeps its identity.
fn adopt(
    disk: &dyn Disk,
    path: &Path,
    identity: Identity,
    cluster: Option<ClusterId>,
) -> Result<Identity, StorageError> {
    if cluster == Some(identity.cluster) || !is_blank(disk, path, identity)? {
        return Ok(identity);
    }
    let identity = Identity { cluster: given_or_random(cluster, path)?, ..identity };
    write_identity(disk, path, identity)?;
    Ok(identity)
}

fn given_or_random(cluster: Option<ClusterId>, path: &Path) -> Result<ClusterId, StorageError> {
    match cluster {
        Some(cluster) => Ok(cluster),
        None => {
            let random =
                runtime::random().map_err(files::failed("generate a cluster id for", path));
            Ok(ClusterId(random?))
        }
    }
}

/// Returns whether a directory has no vote, no entry, no snapshot, and no applied entry in its
/// image.
fn is_blank(disk: &dyn Disk, path: &Path, identity: Identity) -> Result<bool, StorageError> {
    let raft = raft_dir(path);
    // A damaged log or image is reported when it is opened for writing.
    let has_no_log = match disk.names(&raft)?.is_empty() {
        true => !identity.initialised,
        false => LogStore::is_blank(disk, &raft, identity.log_id()).unwrap_or(false),
    };
    if !has_no_log || !disk.names(&snapshot_dir(path))?.is_empty() {
        return Ok(false);
    }
    Ok(match disk.image_store(&registry_dir(path), identity.seal).open() {
        Ok(FoundImage::Absent) => true,
        Ok(FoundImage::Intact(image)) => image.at.last_log_id.is_none(),
        // Entries reach the log before the image. So if the blank log is this directory's own, the
        // damaged image is only unfinished, and held no data.
        Ok(FoundImage::Damaged(_)) => {
            let log = LogStore::open_offline(disk, &raft, identity.log_id());
            log.is_ok_and(|log| identity.store == Some(log.store()))
        }
        Ok(FoundImage::Hung) | Err(_) => false,
    })
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, fs};

    use super::{
        identity::{FORMAT, parse_identity},
        *,
    };
    use crate::platform::files::mode;

    const NODE: InstanceId = InstanceId(3);

    #[test]
    fn a_directory_keeps_its_identity() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("deep/data");
        let cluster = ClusterId(7);
        let first = DataDir::open(&path, NODE, Some(cluster)).unwrap();
        assert!(first.is_new());
        drop(first);
        let again = DataDir::open(&path, NODE, Some(cluster)).unwrap();
        assert_eq!((again.cluster_id(), again.node_id(), again.is_new()), (cluster, NODE, true));
        assert_eq!(mode(&path), 0o700);
        for name in [LOCK_FILE, IDENTITY_FILE] {
            assert_eq!(mode(&path.join(name)), 0o600, "{name}");
        }
    }

    #[test]
    fn a_new_directory_is_sealed_for_its_own_cluster() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::open(temp.path(), NODE, None).unwrap();
        assert_eq!(dir.seal(), dir.cluster_id());
    }

    #[test]
    fn a_second_process_and_another_node_are_refused() {
        let temp = tempfile::tempdir().unwrap();
        let held = DataDir::open(temp.path(), NODE, None).unwrap();
        let error = DataDir::open(temp.path(), NODE, None).unwrap_err();
        assert_matches!(&error, StorageError::Locked { .. }, "{error}");
        assert!(error.to_string().contains("another process"), "{error}");
        assert!(error.to_string().contains(&temp.path().display().to_string()), "{error}");
        drop(held);
        let error = DataDir::open(temp.path(), InstanceId(4), None).unwrap_err();
        assert_matches!(error, StorageError::Foreign { .. }, "{error}");
        assert_eq!(error.exit_code(), 78);
    }

    #[test]
    fn a_directory_that_lost_its_raft_log_is_refused() {
        let temp = tempfile::tempdir().unwrap();
        let mut dir = DataDir::open(temp.path(), NODE, None).unwrap();
        fs::create_dir(dir.raft_dir()).unwrap();
        fs::write(dir.raft_dir().join("log"), "entries").unwrap();
        dir.mark_initialised(None).unwrap();
        drop(dir);
        assert!(!DataDir::open(temp.path(), NODE, None).unwrap().is_new());
        fs::remove_dir_all(temp.path().join(RAFT_DIR)).unwrap();
        let error = DataDir::open(temp.path(), NODE, None).unwrap_err();
        assert!(error.to_string().contains("the raft log is missing"), "{error}");
    }

    #[test]
    fn data_without_an_identity_is_refused() {
        let temp = tempfile::tempdir().unwrap();
        fs::create_dir(temp.path().join(SNAPSHOT_DIR)).unwrap();
        fs::write(temp.path().join(SNAPSHOT_DIR).join("1.snap"), "x").unwrap();
        let error = DataDir::open(temp.path(), NODE, None).unwrap_err();
        assert_matches!(error, StorageError::Damaged { .. }, "{error}");
    }

    #[test]
    fn no_flipped_bit_of_the_identity_goes_unseen() {
        let temp = tempfile::tempdir().unwrap();
        drop(DataDir::open(temp.path(), NODE, None).unwrap());
        let path = temp.path().join(IDENTITY_FILE);
        let good = fs::read(&path).unwrap();
        let identity = parse_identity(&good, FORMAT).unwrap();
        for bit in 0..good.len() * 8 {
            let mut bytes = good.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            if let Ok(read) = parse_identity(&bytes, FORMAT) {
                assert_eq!(read, identity, "bit {bit} changed the identity unseen");
            }
        }
        for length in 0..good.len() - 2 {
            assert!(parse_identity(&good[..length], FORMAT).is_err(), "cut to {length} bytes");
        }
    }
}
