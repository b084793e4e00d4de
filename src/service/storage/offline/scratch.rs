//! Temporary files and directories of offline commands. They are removed when the command finishes
//! or receives a signal ([`remove_scratch`]). What a killed command leaves in the system's
//! temporary directory is removed by the next command that needs one.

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

/// Tries to remove a directory into which another thread still copies a handful of files.
const TRIES_MAX: usize = 10;

/// The paths that this process has to remove.
static PATHS: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

fn paths() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    mutex::lock(&PATHS)
}

/// A file or directory that is gone when this is dropped, unless it has another name by then.
#[derive(Debug)]
pub(in crate::storage) struct Scratch(PathBuf);

impl Scratch {
    /// Makes something at a path.
    pub(in crate::storage) fn make<T, E>(
        path: PathBuf,
        make: impl FnOnce(&Path) -> Result<T, E>,
    ) -> Result<(Self, T), E> {
        // With the lock held: a signal finds what was made, or it is not made any more.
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
    /// Makes a directory, and removes those that killed commands of this user have left.
    pub(in crate::storage) fn new() -> Result<Self, StorageError> {
        let base = env::temp_dir();
        let random = runtime::random().map_err(files::failed("generate a name in", &base))?;
        let path = base.join(format!("{PREFIX}{random:032x}"));
        let (dir, ()) = Scratch::make(path, |path| RealDisk.create_dir(path))?;
        // The lock gets its name when it is held, so a lock that is free belongs to no process.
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
        // A directory of another user may lead anywhere.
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

/// Removes all of it, because a signal ends the process. No work that needs such a file goes on.
pub fn remove_scratch() {
    let paths = paths();
    for path in &*paths {
        if !(0..TRIES_MAX).any(|_| dirs::remove(path).is_ok()) {
            remove(path);
        }
    }
    // The work that is given up has lost its files. It waits here instead of complaining of that.
    mem::forget(paths);
}
