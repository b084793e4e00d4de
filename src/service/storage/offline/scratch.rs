//! Temporary files and directories of offline commands. They are removed when the command finishes
//! or receives a signal ([`remove_scratch`]). If a killed command leaves a temporary directory
//! behind, the next command that creates such a directory removes it.

use std::{
    collections::BTreeSet,
    env,
    fs::{self, Metadata},
    mem,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard},
};

use crate::{
    base::{log, mutex, runtime},
    platform,
    storage::{
        StorageError,
        disk::{Access, Disk as _, DiskLock, files},
        image::dirs,
        real_disk::RealDisk,
    },
};

/// The beginning of the names of temporary directories.
const PREFIX: &str = "emnetchain-check-";

/// The file in a temporary directory that its process has locked.
const LOCK: &str = "lock";

/// How many times to try removing a directory, while another thread may still copy files into it.
const TRIES_MAX: usize = 10;

/// The paths that this process has to remove.
static PATHS: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

fn paths() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    mutex::lock(&PATHS)
}

/// A file or directory that is removed on drop, unless it was renamed.
#[derive(Debug)]
pub(in crate::storage) struct Scratch(PathBuf);

impl Scratch {
    /// Calls `make` to create a file or directory at `path`, and registers the path for removal.
    pub(in crate::storage) fn make<T, E>(
        path: PathBuf,
        make: impl FnOnce(&Path) -> Result<T, E>,
    ) -> Result<(Self, T), E> {
        // Hold the lock while creating, so that the cleanup after a signal either sees the new path
        // or prevents its creation.
        let mut paths = paths();
        let made = make(&path)?;
        paths.insert(path.clone());
        Ok((Self(path), made))
    }

    pub(in crate::storage) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let mut paths = paths();
        remove(&self.0);
        paths.remove(&self.0);
    }
}

/// A directory for temporary files.
#[derive(Debug)]
pub(in crate::storage) struct ScratchDir {
    dir: Scratch,
    _lock: Option<DiskLock>,
}

impl ScratchDir {
    /// Creates a temporary directory, and removes directories left by this user's killed commands.
    pub(in crate::storage) fn new() -> Result<Self, StorageError> {
        let base = env::temp_dir();
        let random = runtime::random().map_err(files::failed("generate a name in", &base))?;
        let path = base.join(format!("{PREFIX}{random:032x}"));
        let (dir, ()) = Scratch::make(path, |path| RealDisk.create_dir(path))?;
        // Lock the file before giving it its final name, so that an unlocked `lock` file always
        // means that its process has ended.
        let draft = files::draft_of(&dir.path().join(LOCK));
        let lock = RealDisk.lock(&draft, Access::Write)?;
        RealDisk.rename(&draft, &dir.path().join(LOCK))?;
        sweep(&base, dir.path())?;
        Ok(Self { dir, _lock: lock })
    }

    pub(in crate::storage) fn path(&self) -> &Path {
        self.dir.path()
    }
}

/// Removes the directories whose processes have ended: the system has freed their locks.
fn sweep(base: &Path, own: &Path) -> Result<(), StorageError> {
    let owner = |dir: &Path| {
        let about = fs::symlink_metadata(dir).ok().filter(Metadata::is_dir)?;
        Some(platform::files::mode_and_owner(&about).map(|(_, owner)| owner))
    };
    for name in RealDisk.names(base)?.iter().filter(|name| name.starts_with(PREFIX)) {
        let dir = base.join(name);
        // Skip the directories of other users, who could redirect the path with a symbolic link.
        if owner(&dir) == owner(own)
            && let Ok(Some(_free)) = RealDisk.lock(&dir.join(LOCK), Access::Read)
        {
            remove(&dir);
        }
    }
    Ok(())
}

fn remove(path: &Path) {
    if let Err(fault) = dirs::remove(path) {
        log::warn!(%fault, "a temporary copy is left behind");
    }
}

/// Removes all temporary files before the process exits on a signal. Afterwards, any thread that
/// creates or drops a temporary file blocks for ever.
pub fn remove_scratch() {
    let paths = paths();
    for path in &*paths {
        if !(0..TRIES_MAX).any(|_| dirs::remove(path).is_ok()) {
            remove(path);
        }
    }
    // Keep the mutex locked, so that the interrupted command blocks instead of reporting its
    // missing files.
    mem::forget(paths);
}
