//! The disk of one instance, which lasts across its crashes. The real storage code runs on a
//! simulated disk. This module also records which log entries and which vote the storage has
//! reported as durable, so that a restart can check that none of them is missing.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};

use emnetchain_service::storage::{
    self,
    raft_types::{LogId, Vote},
};

use crate::{
    TestRng,
    planted::Planted,
    sim_disk::{Faults, Pace, SimDisk, Survives},
};

/// The path of the data directory.
pub(crate) const ROOT: &str = "/data";

/// The subdirectories whose syncs can be slowed separately.
pub(crate) const DIRS: [&str; 3] = ["raft", "snapshot", "registry"];

/// A disk counts as healthy if its syncs take at most this long.
const GOOD_MS: u64 = 30;

/// The latency of a sync without a fault.
const USUAL: Pace = Pace::Slow(0, 3);

/// Raft's log and vote, as far as the storage has reported them durable.
#[derive(Clone, Debug, Default)]
pub(crate) struct Durable {
    pub(crate) vote: Option<Vote>,
    pub(crate) purged: Option<LogId>,
    pub(crate) entries: BTreeMap<u64, LogId>,
}

impl Durable {
    /// Whether the entry is in the log, or in the part that has been purged.
    fn has(&self, id: LogId) -> bool {
        let purged = self.purged.is_some_and(|purged| purged.index >= id.index);
        purged || self.entries.get(&id.index) == Some(&id)
    }

    pub(crate) fn append(&mut self, ids: &[LogId]) {
        self.entries.extend(ids.iter().map(|id| (id.index, *id)));
    }

    pub(crate) fn truncate(&mut self, last: Option<LogId>) {
        self.entries.split_off(&last.map_or_default(|last| last.index + 1));
    }

    pub(crate) fn purge(&mut self, id: LogId) {
        self.entries = self.entries.split_off(&(id.index + 1));
        self.purged = self.purged.max(Some(id));
    }

    /// Checks that `found`, the state read after a restart, includes all of this state.
    pub(crate) fn check_contained_in(&self, found: &Self) -> Result<(), String> {
        if let Some(lost) = self.entries.values().find(|id| !found.has(**id)) {
            return Err(format!("S6: what was durable survives a crash: {lost} is gone"));
        }
        if found.vote < self.vote {
            let (was, is) = (self.vote, found.vote);
            return Err(format!("S14: a vote never goes back: {was:?} was given, {is:?} is left"));
        }
        Ok(())
    }
}

/// An instance's disk, and the record of what is durable on it.
pub(crate) struct Disk(Mutex<State>);

struct State {
    rng: TestRng,
    /// The number of crashes so far. Only the process of the current boot may update `durable`.
    boot: u64,
    disk: SimDisk,
    paces: BTreeMap<&'static str, Pace>,
    durable: Durable,
    /// An earlier copy of the disk, for a rollback by a scenario or a planted bug.
    copy: Option<SimDisk>,
    /// Whether an I/O error has been injected, which allows the instance to exit.
    fails: bool,
    planted: Planted,
}

impl Disk {
    pub(crate) fn new(mut rng: TestRng, planted: Planted) -> Arc<Self> {
        let disk = SimDisk::new(rng.next());
        Arc::new(Self(Mutex::new(State {
            rng,
            boot: 0,
            disk,
            paces: DIRS.map(|dir| (dir, USUAL)).into(),
            durable: Durable::default(),
            copy: None,
            fails: false,
            planted,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Sets the sync latency of a directory. `None` restores the usual latency.
    pub(crate) fn set_pace(&self, dir: &'static str, pace: Option<Pace>) {
        let mut state = self.lock();
        let pace = pace.unwrap_or(USUAL);
        state.disk.set_pace(dir, pace);
        state.paces.insert(dir, pace);
    }

    /// Returns the last durable entry of the log.
    pub(crate) fn last_durable(&self) -> Option<LogId> {
        let durable = &self.lock().durable;
        durable.entries.values().next_back().copied().or(durable.purged)
    }

    /// Whether the disk is healthy: not slow, not hung, and without an injected error.
    pub(crate) fn is_good(&self) -> bool {
        let state = self.lock();
        let good = |pace: &Pace| match pace {
            Pace::Quick => true,
            Pace::Slow(_, most) => *most <= GOOD_MS,
            Pace::Hangs => false,
        };
        !state.fails && state.paces.values().all(good)
    }

    /// Makes one of the next 30 modifying operations fail.
    pub(crate) fn fail_soon(&self) {
        let mut state = self.lock();
        let at = state.disk.operations() + state.rng.between(1, 30);
        state.disk.set_faults(Faults { fail_at: Some(at), ..state.planted_faults() });
        state.fails = true;
    }

    /// Whether an I/O error has been injected since the last crash.
    pub(crate) fn fails(&self) -> bool {
        self.lock().fails
    }

    /// Rolls the registry's image back by some flushes, or damages it.
    pub(crate) fn roll_back_or_damage_image(&self) {
        let mut state = self.lock();
        let flushes = state.rng.below(12);
        match state.rng.percent(80) {
            true => state.disk.image_goes_back(flushes),
            false => state.disk.image_is_damaged(),
        }
    }

    /// Whether the storage has reported this entry as durable.
    pub(crate) fn is_durable(&self, id: LogId) -> bool {
        self.lock().durable.has(id)
    }

    /// Returns everything that the storage has reported as durable.
    pub(crate) fn durable(&self) -> Durable {
        self.lock().durable.clone()
    }

    /// Updates the record of what is durable, unless the process of `boot` has crashed since.
    pub(crate) fn update_durable(&self, boot: u64, change: impl FnOnce(&mut Durable)) {
        let mut state = self.lock();
        if state.boot == boot {
            change(&mut state.durable);
        }
    }

    /// Simulates a killed process or a power cut. A power cut loses all, some or none of the
    /// unsynced data.
    pub(crate) fn crash(&self) {
        let mut guard = self.lock();
        let state = &mut *guard;
        state.boot += 1;
        state.fails = false;
        let mut rng = TestRng::from_seed(state.rng.next());
        let disk = match state.rng.below(4) {
            0 => state.disk.after_kill(),
            1 => state.disk.after_power_cut(Survives::Nothing, &mut rng),
            2 => state.disk.after_power_cut(Survives::Everything, &mut rng),
            _ => state.disk.after_power_cut(Survives::Sectors, &mut rng),
        };
        state.disk = disk;
        match state.planted {
            Planted::LogPurgedTooEarly if state.rng.percent(70) => state.lose_snapshots(),
            Planted::OldCopyTaken => match state.copy.take() {
                Some(copy) => state.disk = copy,
                None => state.copy = Some(state.disk.copy()),
            },
            Planted::WipedDiskTaken if !state.durable.entries.is_empty() => {
                state.disk = SimDisk::new(1);
            }
            _ => {}
        }
    }

    /// Replaces the disk with an empty disk. The instance must be down.
    pub(crate) fn wipe(&self) {
        let mut state = self.lock();
        state.disk = SimDisk::new(state.rng.next());
        state.durable = Durable::default();
    }

    /// Returns another disk with the same content, as when a running machine is cloned.
    pub(crate) fn copy(&self, rng: TestRng) -> Arc<Self> {
        let state = self.lock();
        let copy = Self::new(rng, state.planted);
        copy.lock().disk = state.disk.copy();
        copy
    }

    /// Saves a copy of the disk for [`Self::put_copy_back`].
    pub(crate) fn keep_copy(&self) {
        let mut state = self.lock();
        state.copy = Some(state.disk.copy());
    }

    /// Replaces the disk with the saved copy. The instance must be down.
    pub(crate) fn put_copy_back(&self) {
        let mut state = self.lock();
        state.disk = state.copy.take().expect("a copy was made");
        state.durable = Durable::default();
    }

    /// Returns the newest snapshot file. It can serve as a backup, which has the same format.
    pub(crate) fn newest_snapshot(&self) -> Vec<u8> {
        let is_snapshot = |path: &Path| path.extension().is_some_and(|it| it == "snap");
        let files = self.lock().disk.bytes();
        files.into_iter().rfind(|(path, _)| is_snapshot(path)).expect("there is a snapshot").1
    }

    /// Opens the disk for a new process. Returns the number of the boot, and the disk.
    pub(crate) fn open(&self) -> (u64, Arc<dyn storage::Disk>) {
        let state = self.lock();
        state.disk.set_faults(state.planted_faults());
        for (dir, pace) in &state.paces {
            state.disk.set_pace(dir, *pace);
        }
        (state.boot, state.disk.share())
    }
}

impl State {
    /// Returns the faults that simulate a planted bug in which file or directory syncs do nothing.
    fn planted_faults(&self) -> Faults {
        Faults {
            file_sync_lies: self.planted == Planted::SyncRemoved,
            dir_sync_lies: self.planted == Planted::NamesNotSynced,
            ..Faults::default()
        }
    }

    /// Planted bug: deletes the snapshots and damages the image, as if the log had been purged
    /// before the snapshot that replaces it was durable.
    fn lose_snapshots(&mut self) {
        let disk = self.disk.share();
        let dir = PathBuf::from(ROOT).join("snapshot");
        for name in disk.names(&dir).unwrap() {
            disk.remove(&dir.join(Path::new(&name))).unwrap();
        }
        self.disk.image_goes_back(usize::MAX);
        self.disk.image_is_damaged();
    }
}
