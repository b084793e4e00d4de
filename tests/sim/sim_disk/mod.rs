//! A simulated disk in memory. On a test's request it loses unsynced data, fails, slows down, hangs
//! or is rolled back. It can also ignore syncs, which proves that the tests of power cuts are able
//! to fail.
//!
//! The storage's unit tests and the simulator share this module.

#![allow(dead_code, reason = "each of the two uses its own part")]

mod disk;
mod image;
mod state;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, Condvar, Mutex, MutexGuard},
};

use emnetchain_service::storage::Disk;
use tokio::sync::Notify;

use self::{image::Images, state::Sim};
pub(crate) use emnetchain_fuzz::TestRng;

/// The faults to inject. Operations that modify the disk are numbered from 1.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Faults {
    /// The number of the only operation that fails.
    pub(crate) fail_at: Option<u64>,
    /// All operations from this number on fail. A failing write may be half done.
    pub(crate) fail_from: Option<u64>,
    /// The machine is off from this operation on, so the disk no longer changes.
    pub(crate) dead_from: Option<u64>,
    /// The disk is full: every operation that needs space fails.
    pub(crate) full: bool,
    /// Files cannot be removed.
    pub(crate) removes_fail: bool,
    /// Syncing a file does nothing.
    pub(crate) file_sync_lies: bool,
    /// Syncing a directory does nothing.
    pub(crate) dir_sync_lies: bool,
    /// Syncs block their thread until this is cleared. To delay async tasks, use [`Pace`].
    pub(crate) syncs_wait: bool,
}

/// How long a task has to wait before each batch of writes into a directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Pace {
    /// No delay.
    #[default]
    Quick,
    /// A random delay between these two numbers of milliseconds.
    Slow(u64, u64),
    /// The task waits until another pace is set.
    Hangs,
}

/// How much of the unsynced data survives a power cut.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Survives {
    Nothing,
    Everything,
    /// A random selection of sectors and directory changes.
    Sectors,
}

/// A handle on the disk; clones are the same disk.
#[derive(Clone, Debug)]
pub(crate) struct SimDisk(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    sim: Mutex<Sim>,
    changed: Condvar,
    pace_changed: Notify,
}

impl Inner {
    fn sim(&self) -> MutexGuard<'_, Sim> {
        self.sim.lock().unwrap()
    }
}

impl SimDisk {
    /// Creates an empty disk, whose random delays follow from `seed`.
    pub(crate) fn new(seed: u64) -> Self {
        Self::from_sim(Sim {
            rng: TestRng::from_seed(seed),
            dirs: BTreeSet::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            pending_names: Vec::new(),
            files: Vec::new(),
            images: Images::default(),
            locks: BTreeMap::new(),
            faults: Faults::default(),
            paces: BTreeMap::new(),
            operations: 0,
            file_syncs: 0,
        })
    }

    fn from_sim(sim: Sim) -> Self {
        let (sim, changed, pace_changed) = (Mutex::new(sim), Condvar::new(), Notify::new());
        Self(Arc::new(Inner { sim, changed, pace_changed }))
    }

    /// Returns this disk as a trait object for the storage code.
    pub(crate) fn share(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }

    fn sim(&self) -> MutexGuard<'_, Sim> {
        self.0.sim()
    }

    pub(crate) fn set_faults(&self, faults: Faults) {
        self.sim().faults = faults;
        self.0.changed.notify_all();
    }

    /// Sets the pace of every directory whose last path component is `dir`.
    pub(crate) fn set_pace(&self, dir: &str, pace: Pace) {
        self.sim().paces.insert(dir.to_owned(), pace);
        self.0.pace_changed.notify_waiters();
    }

    /// Returns the number of modifying operations so far, including those that failed.
    pub(crate) fn operations(&self) -> u64 {
        self.sim().operations
    }

    pub(crate) fn file_syncs(&self) -> u64 {
        self.sim().file_syncs
    }

    /// Whether the operation [`Faults::dead_from`] has been reached.
    pub(crate) fn is_off(&self) -> bool {
        let sim = self.sim();
        sim.faults.dead_from.is_some_and(|from| sim.operations >= from)
    }

    /// The names of all files, without their directory.
    pub(crate) fn all_names(&self) -> Vec<String> {
        let name = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().into_owned();
        self.sim().names.keys().map(name).collect()
    }

    /// The bytes of all files, by their names.
    pub(crate) fn bytes(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let sim = self.sim();
        let bytes = |(path, file): (&PathBuf, &usize)| (path.clone(), sim.files[*file].now.clone());
        sim.names.iter().map(bytes).collect()
    }

    /// Returns a copy of the disk's current content. Using it later simulates a volume that was
    /// restored from a snapshot.
    pub(crate) fn copy(&self) -> Self {
        self.begin_again(self.sim().clone())
    }

    /// Returns a copy with only the synced data, which is sure to survive a power cut.
    pub(crate) fn durable_copy(&self) -> Self {
        let mut sim = self.sim().clone();
        sim.cut_power(Survives::Nothing, &mut TestRng::from_seed(0));
        self.begin_again(sim)
    }

    /// Returns the disk as the next process finds it after a kill: the kernel still has the
    /// unsynced data. The old handle is turned off, so the old process's remaining tasks cannot
    /// write.
    pub(crate) fn after_kill(&self) -> Self {
        let after = self.copy();
        self.turn_off();
        after
    }

    /// Returns the disk as it is after a power cut. The old handle is turned off, so the old
    /// process's remaining tasks cannot write.
    pub(crate) fn after_power_cut(&self, survives: Survives, rng: &mut TestRng) -> Self {
        let mut after = self.sim().clone();
        after.cut_power(survives, rng);
        let after = self.begin_again(after);
        self.turn_off();
        after
    }

    fn begin_again(&self, sim: Sim) -> Self {
        let (locks, operations, file_syncs) = (BTreeMap::new(), 0, 0);
        let (faults, paces) = (Faults::default(), BTreeMap::new());
        Self::from_sim(Sim { locks, operations, file_syncs, faults, paces, ..sim })
    }

    fn turn_off(&self) {
        self.set_faults(Faults { dead_from: Some(0), ..Faults::default() });
        self.sim().paces.clear();
        self.0.pace_changed.notify_waiters();
    }

    /// Replaces the files under the path `begin` with those of another disk, as when an operator
    /// copies part of a data directory back.
    pub(crate) fn take_files(&self, other: &Self, begin: &str) {
        let theirs = other.bytes();
        let theirs = theirs.into_iter().filter(|(path, _)| path.starts_with(begin));
        self.sim().replace_files(begin, theirs);
    }

    /// Replaces this disk's images with those of another disk.
    pub(crate) fn take_images(&self, other: &Self) {
        let theirs = other.sim().images.clone();
        self.sim().images = theirs;
    }

    /// Rolls every image back by this many flushes, as sled may do after a crash.
    pub(crate) fn image_goes_back(&self, flushes: usize) {
        self.sim().images.go_back(flushes);
    }

    pub(crate) fn image_is_damaged(&self) {
        self.sim().images.damage();
    }
}
