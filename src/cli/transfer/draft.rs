//! A file that has a hidden, temporary name until it is complete.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use crate::platform::files::{rename_new, sync_dir};

/// The temporary name of a file, which is removed on drop.
#[derive(Debug)]
pub(super) struct DraftName {
    dir: PathBuf,
    path: PathBuf,
}

impl DraftName {
    /// Creates an empty file. No sender can choose its name, which is random and starts with a dot.
    pub(super) fn create(dir: &Path) -> io::Result<(File, Self)> {
        let path = dir.join(format!(".emnetchain-{:016x}.part", getrandom::u64()?));
        let file = File::options().read(true).write(true).create_new(true).open(&path)?;
        Ok((file, Self { dir: dir.to_owned(), path }))
    }

    /// Gives the file its final name, durably.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] if anything has that name, even a dangling symbolic link.
    pub(super) fn publish(&self, name: &str) -> io::Result<()> {
        let target = self.dir.join(name);
        if !rename_new(&self.path, &target)? && fs::hard_link(&self.path, &target).is_err() {
            // The file system has no links either. Reserve the name, and replace the reservation.
            File::create_new(&target)?;
            fs::rename(&self.path, &target).inspect_err(|_| _ = fs::remove_file(&target))?;
        }
        sync_dir(&self.dir)
    }
}

impl Drop for DraftName {
    fn drop(&mut self) {
        // It is gone already if the file was renamed.
        let _ = fs::remove_file(&self.path);
    }
}
