//! Chooses where to load the registry from at startup: the image if it is intact and the raft log
//! continues where it ends, else the snapshot under the same condition, else an empty registry if
//! the log still has its first entry. openraft then applies the rest of the log. If no source
//! connects with the log, acknowledged entries are lost and startup fails.
//! `proto-docs/internals/storage-image.md` has the table.
//!
//! Nothing is written before the choice is made, so a refused start leaves the directory unchanged.
//! The one exception is an image that sled does not open in time, because the next start would hang
//! on it too.

use std::{path::PathBuf, sync::Arc};

use super::{
    StorageError,
    contradictions::{contradiction, older_vote, other_store},
    data_dir::{self, DataDir},
    guard::LogGuard,
    image_store::{FoundImage, ImageStore, Intact, OpenImage, RunningDigest},
    snapshot::{self, SnapshotDir, SnapshotFile, SnapshotSurvey},
};
use crate::{
    base::log,
    registry::Registry,
    storage::raft_types::{LogId, SnapshotMeta},
};

/// The two ends of the raft log, as it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogEnds {
    /// The last purged entry. The log holds all later entries.
    pub purged: Option<LogId>,
    /// The last entry, or the last purged entry if the log is empty.
    pub last: Option<LogId>,
}

/// The registry that was loaded at startup.
#[derive(Debug)]
pub(super) struct Restored {
    /// The registry.
    pub(super) registry: Registry,
    /// Its log position.
    pub(super) at: SnapshotMeta,
    /// The digest of its records.
    pub(super) digest: RunningDigest,
    /// The image that the registry was loaded from. If `None`, a new image must be written.
    pub(super) image: Option<Box<dyn OpenImage>>,
    /// The snapshots.
    pub(super) snapshots: SnapshotDir,
}

/// The sources from which the registry can be loaded.
struct RegistrySources {
    images: Arc<dyn ImageStore>,
    image: Option<Intact>,
    /// A description of the damage, if the image exists but is corrupt.
    image_fault: Option<String>,
    snapshot: Option<SnapshotFile>,
    snapshot_faults: Vec<(PathBuf, String)>,
}

/// Loads the registry from the newest usable source, and moves damaged files aside with a warning.
pub(super) fn restore(
    dir: &DataDir,
    log: LogEnds,
    snapshots: SnapshotSurvey,
    images: Arc<dyn ImageStore>,
    guard: &LogGuard,
) -> Result<Restored, StorageError> {
    let mut sources = find(dir, snapshots, images)?;
    refuse_contradictions(dir, log, guard, &sources)?;
    let Chosen { registry, at, digest, image } = choose(dir, log, &mut sources)?;
    let ahead = index(at.last_log_id) > index(log.last);
    if ahead {
        accept_short_log(dir, log, &at)?;
    }
    // All checks have passed, and only a disk failure can abort startup now. So files may be moved.
    let offered = sources.snapshot.clone();
    if image.is_none() {
        replace_image(dir, &mut sources)?;
    }
    for (path, fault) in sources.snapshot_faults {
        let aside = snapshot::set_aside(&**dir.disk(), &path)?;
        log::warn!(path = %path.display(), %fault, moved_to = %aside.display(),
            "a snapshot is damaged; a new one will be written");
    }
    // Hide a snapshot that ends before the log begins, so that openraft builds a new snapshot
    // instead. If the registry is ahead of the log, the log will restart at the registry's
    // position, so the snapshot must reach that position.
    let begins = if ahead { index(at.last_log_id) } else { index(log.purged) };
    let connects = |file: &SnapshotFile| index(file.meta().last_log_id) >= begins;
    let snapshots = SnapshotDir::open(dir, offered.filter(connects))?;
    if begins.is_some() && snapshots.current().is_none() {
        log::warn!("no snapshot connects with the raft log; a new one will be written");
    }
    sources.images.remove_superseded()?;
    Ok(Restored { registry, at, digest, image, snapshots })
}

/// Opens the image, and returns it together with the snapshots.
fn find(
    dir: &DataDir,
    snapshots: SnapshotSurvey,
    images: Arc<dyn ImageStore>,
) -> Result<RegistrySources, StorageError> {
    let path = dir.registry_dir();
    let (image, image_fault) = match images.open()? {
        FoundImage::Absent => (None, None),
        FoundImage::Intact(intact) => (Some(*intact), None),
        FoundImage::Damaged(fault) => (None, Some(fault)),
        FoundImage::Hung => {
            // sled's hung thread still holds the files, so this process cannot continue.
            let aside = images.set_aside()?;
            return Err(StorageError::Damaged {
                path,
                what: format!("sled did not open it in time; it is now {}", aside.display()),
                way_out: "start again: the image is rebuilt from the snapshot and the raft log",
            });
        }
    };
    let SnapshotSurvey { intact: snapshot, damaged: snapshot_faults } = snapshots;
    Ok(RegistrySources { images, image, image_fault, snapshot, snapshot_faults })
}

/// Fails if the stored parts contradict each other. Applied entries are never revoked and votes
/// never decrease. So if image, snapshot and log disagree, one of them is from another history or
/// is an older copy.
fn refuse_contradictions(
    dir: &DataDir,
    log: LogEnds,
    guard: &LogGuard,
    sources: &RegistrySources,
) -> Result<(), StorageError> {
    let metas = [
        sources.image.as_ref().map(|image| &image.at),
        sources.snapshot.as_ref().map(SnapshotFile::meta),
    ];
    let refuse = |path: PathBuf, what: String| {
        Err(StorageError::Damaged { path, what, way_out: data_dir::REMEDY })
    };
    if let Some(what) = other_store(dir.identity(), metas.into_iter().flatten(), guard.store()) {
        return refuse(dir.raft_dir(), what);
    }
    // An index and a term identify one entry (Raft, section 5.3). So if the log disagrees with the
    // last entry of the image or snapshot, they come from different histories.
    let [image, snapshot] = metas.map(|at| at.and_then(|at| at.last_log_id));
    for (path, at) in [(dir.registry_dir(), image), (dir.snapshot_dir(), snapshot)] {
        let wrong = at.and_then(|at| contradiction(at, guard.in_log(at.index)));
        if let Some(what) = wrong {
            return refuse(path, what);
        }
    }
    // A vote is durable before the first entry of its term. So an entry of a later term than the
    // vote shows that the log was rolled back.
    let newest = image.max(snapshot).max(log.last);
    match guard.vote_term().and_then(|vote| older_vote(vote, newest)) {
        Some(what) => refuse(dir.raft_dir(), what),
        None => Ok(()),
    }
}

/// Checks whether the log may end before the last applied entry. In a cluster, an entry can be
/// committed and applied while only other instances have synced it. A power cut then leaves the
/// registry ahead of the log, which openraft repairs. A sole voter applies only entries that it has
/// synced, so its short log means that entries were lost.
fn accept_short_log(dir: &DataDir, log: LogEnds, at: &SnapshotMeta) -> Result<(), StorageError> {
    let (applied, last) = (index(at.last_log_id), index(log.last));
    let applied = applied.unwrap_or_default();
    if at.last_membership.voter_ids().eq([dir.node_id().0]) {
        let what =
            format!("the raft log ends at entry {last:?}, though entry {applied} was applied");
        return Err(StorageError::Damaged {
            path: dir.raft_dir(),
            what,
            way_out: data_dir::REMEDY,
        });
    }
    log::warn!(applied, last, "the raft log ends before the registry; it begins again there");
    Ok(())
}

/// The registry as loaded from the chosen source.
struct Chosen {
    registry: Registry,
    at: SnapshotMeta,
    digest: RunningDigest,
    image: Option<Box<dyn OpenImage>>,
}

/// Loads the newest source, which must cover all purged entries. An image that is not chosen stays
/// in `sources`.
fn choose(
    dir: &DataDir,
    log: LogEnds,
    sources: &mut RegistrySources,
) -> Result<Chosen, StorageError> {
    let image_at = sources.image.as_ref().map(|intact| index(intact.at.last_log_id));
    let snapshot_at = sources.snapshot.as_ref().map(|file| index(file.meta().last_log_id));
    // Refuse a gap between the source and the log, because its entries would be silently lost.
    let best = image_at.max(snapshot_at);
    if log.purged.is_some() && best.is_none_or(|at| at < index(log.purged)) {
        return Err(refuse(dir, log, sources));
    }
    // On a tie prefer the image, which is already loaded and then need not be rewritten.
    if let Some(Intact { image, at, registry, tally }) = sources.image.take_if(|_| image_at == best)
    {
        return Ok(Chosen { registry, at, digest: tally.into(), image: Some(image) });
    }
    let (registry, at) = match &sources.snapshot {
        Some(file) => (file.restore()?, file.meta().clone()),
        None => (Registry::default(), SnapshotMeta::default()),
    };
    let digest = RunningDigest::of(registry.dataset());
    Ok(Chosen { registry, at, digest, image: None })
}

/// Logs why the image will be rebuilt. Moves a damaged image aside, or closes an outdated image.
fn replace_image(dir: &DataDir, sources: &mut RegistrySources) -> Result<(), StorageError> {
    let registry = dir.registry_dir();
    if let Some(fault) = &sources.image_fault {
        let aside = sources.images.set_aside()?;
        log::warn!(path = %registry.display(), %fault, moved_to = %aside.display(),
            "the image is damaged and is rebuilt");
    } else if sources.image.take().is_some() {
        // Dropping the image has closed sled's files. The image writer will replace them.
        log::info!("the image is behind the snapshot; it is rebuilt");
    } else if !dir.is_new() {
        log::warn!(path = %registry.display(), "the image is missing; it is rebuilt");
    }
    match &sources.snapshot {
        Some(file) => {
            log::warn!(path = %file.path().display(), "the registry comes from a snapshot");
        }
        None if dir.is_new() => {}
        None => log::warn!("no image, no snapshot: the raft log is applied from its beginning"),
    }
    Ok(())
}

/// Returns the error for a log whose purged entries neither the image nor a snapshot covers.
fn refuse(dir: &DataDir, log: LogEnds, sources: &RegistrySources) -> StorageError {
    let RegistrySources { image_fault, snapshot_faults, .. } = sources;
    let image = image_fault.as_deref().unwrap_or("missing or too old");
    let mut what = format!(
        "the raft log begins after entry {}, and nothing connects with it: {}: {image}",
        index(log.purged).unwrap_or_default(),
        dir.registry_dir().display(),
    );
    for (path, fault) in snapshot_faults {
        what.push_str(&format!("; {}: {fault}", path.display()));
    }
    if snapshot_faults.is_empty() {
        what.push_str(&format!("; {}: missing or too old", dir.snapshot_dir().display()));
    }
    StorageError::Damaged { path: dir.path().to_path_buf(), what, way_out: data_dir::REMEDY }
}

fn index(log_id: Option<LogId>) -> Option<u64> {
    log_id.map(|log_id| log_id.index)
}
