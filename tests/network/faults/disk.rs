//! The instances' disks, with simulated power cuts, frozen file systems and slow syncs.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use tempfile::TempDir;

use super::{
    mount::{Frozen, Mount, cut_power_of, path, run},
    slow::Syncs,
};

/// Which faults the disks of a fleet support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disks {
    /// Ordinary directories, which support neither power cuts nor slow syncs.
    Plain,
    /// Separate file systems, which can lose power or be frozen.
    Powered,
    /// Directories whose syncs can be delayed or made to hang.
    Slowed,
}

/// Where one instance keeps its data.
#[derive(Debug)]
pub(crate) struct Disk {
    dir: TempDir,
    mount: Option<Mount>,
    syncs: Option<Syncs>,
}

impl Disk {
    /// Creates an empty disk. `slow` is the `LD_PRELOAD` library for [`Disks::Slowed`].
    pub(crate) fn new(disks: Disks, slow: &Path) -> Self {
        let dir = TempDir::new().unwrap();
        let mount = (disks == Disks::Powered).then(|| Mount::ext4(&dir.path().join("image")));
        let syncs = (disks == Disks::Slowed).then(|| Syncs::new(slow, dir.path()));
        Self { dir, mount, syncs }
    }

    /// Returns the data directory's path, as the instance sees it.
    pub(crate) fn data(&self) -> PathBuf {
        self.mount.as_ref().map_or_else(|| self.dir.path().join("data"), Mount::data)
    }

    /// Returns the command prefix that makes an instance use this disk.
    pub(crate) fn wrapper(&self) -> Vec<String> {
        let mut wrapper = Vec::new();
        if let Some(mount) = &self.mount {
            wrapper.extend(mount.wrapper(&[]).into_iter().map(str::to_owned));
        }
        wrapper.extend(self.syncs.iter().flat_map(Syncs::wrapper));
        wrapper
    }

    /// Sets the latency of every sync, including the syncs that are already waiting.
    pub(crate) fn take(&self, time: Duration) {
        self.syncs.as_ref().expect("slowed").take(time);
    }

    /// Blocks all writes until the returned guard is dropped.
    pub(crate) fn freeze(&self) -> Frozen {
        self.mount.as_ref().expect("powered").freeze()
    }

    /// Deletes all data, as if the disk had been replaced.
    pub(crate) fn wipe(&self) {
        fs::remove_dir_all(self.data()).unwrap();
    }

    /// Saves a copy of the data, which [`Self::put_back`] restores.
    pub(crate) fn copy(&self) {
        let copy = self.dir.path().join("copy");
        run(&["cp", "-a", path(&self.data()), path(&copy)]);
    }

    /// Replaces the data with the copy that [`Self::copy`] has saved.
    pub(crate) fn put_back(&self) {
        self.wipe();
        fs::rename(self.dir.path().join("copy"), self.data()).unwrap();
    }

    /// Swaps the contents of two disks.
    pub(crate) fn exchange(&self, other: &Self) {
        let aside = self.dir.path().join("aside");
        fs::rename(self.data(), &aside).unwrap();
        fs::rename(other.data(), self.data()).unwrap();
        fs::rename(aside, other.data()).unwrap();
    }

    /// Restores the power after a cut. The process that used the disk must have exited.
    pub(crate) fn restore_power(&self) {
        self.mount.as_ref().expect("powered").restore_power(&self.dir.path().join("image"));
    }
}

/// Cuts the power of all given disks at the same moment.
pub(crate) fn cut_power<'a>(disks: impl IntoIterator<Item = &'a Disk>) {
    cut_power_of(disks.into_iter().map(|disk| disk.mount.as_ref().expect("powered")));
}
