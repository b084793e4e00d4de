//! The in-memory registry behind its lock, and the read-only view that other layers get.

use std::{
    panic::AssertUnwindSafe,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::sync::watch;

use super::{
    digests::{DigestPoint, DigestPoints, Digests},
    feed::{Feed, FeedId, FeedReader, PendingList},
    image::{DirtyPages, ImageChanges},
    image_store::RunningDigest,
    replica_clock::ReplicaClock,
    snapshot::{BackupFault, PreparedSnapshot, SnapshotDir},
};
#[cfg(test)]
use crate::registry::Command;
use crate::{
    base::{clock, ids::Timestamp, limits::HISTORY_EVENTS, mutex},
    registry::{
        ChainScope, Dataset, EventLog, OperationVerdict, Registry, RegistryAndLog, RoomError,
    },
    storage::raft_types::SnapshotMeta,
};

/// The registry, with its log position, recent events, digests and dirty pages.
///
/// The replica's lock ignores poisoning. A reader that panics leaves the registry consistent, and a
/// panic while applying an entry ends the task that applies entries.
#[derive(Debug)]
pub(super) struct Replica {
    pub(super) registry: Registry,
    /// The last entry applied, and the members at that entry.
    pub(super) at: SnapshotMeta,
    pub(super) history: EventLog,
    pub(super) points: DigestPoints,
    /// The changes that the image lacks. `None` until this replica is attached to the image writer.
    pub(super) unsaved: Option<DirtyPages>,
    pub(super) clock: ReplicaClock,
}

impl Replica {
    /// Creates a replica. `digest` must already cover the records of `registry`.
    pub(super) fn new(registry: Registry, at: SnapshotMeta, digest: RunningDigest) -> Self {
        let points = DigestPoints::new(digest, &registry, at.last_log_id.map(|last| last.index));
        let history = EventLog::new(HISTORY_EVENTS);
        let clock = ReplicaClock::new(registry.now(), clock::now());
        Self { registry, at, history, points, unsaved: None, clock }
    }

    /// Takes the changes that the image writer has not yet collected.
    pub(super) fn take_dirty(&mut self) -> Option<ImageChanges> {
        self.unsaved.as_mut()?.take(self.registry.dataset(), &self.at, self.points.tally())
    }
}

/// A read-only view of the registry, which never shows a partly applied entry.
#[derive(Clone, Debug)]
pub struct RegistryView {
    pub(super) replica: Arc<Mutex<Replica>>,
    pub(super) feed: Feed,
    pub(super) deadline: watch::Receiver<Option<Timestamp>>,
    pub(super) installed: Arc<AtomicU64>,
    /// This type is public, and must stay `UnwindSafe`. A panic leaves at most a temporary file in
    /// the directory.
    pub(super) snapshots: Arc<AssertUnwindSafe<SnapshotDir>>,
}

impl RegistryView {
    /// Calls `look` under the registry's lock, which blocks raft from applying entries. For a long
    /// read, clone [`Registry::dataset`] instead, which is cheap.
    pub fn read<T>(&self, look: impl FnOnce(&Registry) -> T) -> T {
        look(&mutex::lock(&self.replica).registry)
    }

    /// Calls `look` with the registry and its recent events. This blocks raft from applying
    /// entries.
    pub fn look<T>(&self, look: impl FnOnce(RegistryAndLog<'_>) -> T) -> T {
        let replica = mutex::lock(&self.replica);
        look(RegistryAndLog {
            registry: &replica.registry,
            history: &replica.history,
            entry: index_of(&replica.at),
            now: replica.clock.estimate(clock::now()),
        })
    }

    /// Returns the log time, unless entries arrive so late that it may be too low.
    pub(crate) fn current_time(&self) -> Option<Timestamp> {
        mutex::lock(&self.replica).clock.current(clock::now())
    }

    /// Returns the index of the last applied entry, and a cheap copy-on-write clone of the
    /// registry.
    pub fn dataset(&self) -> (u64, Dataset) {
        let replica = mutex::lock(&self.replica);
        (index_of(&replica.at), replica.registry.dataset().clone())
    }

    /// Writes the snapshot that Raft's next build will use, if the result is still held by then. A
    /// failure does not stop the instance.
    pub(crate) async fn prepare_snapshot(&self) -> Result<Arc<PreparedSnapshot>, BackupFault> {
        let (at, image) = {
            let replica = mutex::lock(&self.replica);
            (replica.at.clone(), replica.registry.dataset().clone())
        };
        self.snapshots.prepare(at, image).await
    }

    /// Returns a reader of the events in `scope` after the event `last`. If the reader cannot
    /// resume there, it comes with a list of the current state, and continues after that list.
    /// Returns `None` before the cluster is bootstrapped.
    pub fn watch(
        &self,
        scope: ChainScope,
        last: Option<FeedId>,
    ) -> Option<(FeedReader, Option<PendingList>)> {
        self.read(|registry| self.feed.subscribe(registry, scope, last))
    }

    /// Returns the result of a back end's command that was applied here recently.
    pub(crate) fn order_result(&self, id: u64) -> Option<Result<u64, RoomError>> {
        self.feed.order_result(id)
    }

    /// Returns the verdict on an operator's operation that was applied here recently.
    pub(crate) fn operation_verdict(&self, id: u64) -> Option<OperationVerdict> {
        self.feed.operation_verdict(id)
    }

    /// Returns the digest of the registry, and the index of the last applied entry.
    pub fn digest(&self) -> DigestPoint {
        let Replica { registry, at, points, .. } = &mut *mutex::lock(&self.replica);
        points.newest(index_of(at), registry)
    }

    /// Returns the registry's digests at selected entries, for comparison with other replicas.
    pub fn digests(&self) -> Digests {
        mutex::lock(&self.replica).points.all()
    }

    /// Simulates memory corruption by changing the registry without a log entry.
    #[cfg(test)]
    pub(crate) fn damage(&self, command: Command) {
        let registry = &mut mutex::lock(&self.replica).registry;
        let (at, batch, commands) = (registry.now(), None, vec![command]);
        registry.apply(&crate::registry::Proposal { at, batch, commands });
    }

    /// Marks this registry as diverged: it reports no digests until a snapshot is installed.
    pub fn disown(&self) {
        mutex::lock(&self.replica).points.disown();
    }

    /// Returns the number of snapshots that have replaced the registry. The effects of the entries
    /// that they cover were never sent.
    pub fn installed(&self) -> u64 {
        self.installed.load(Ordering::Acquire)
    }

    /// Returns a receiver of [`Registry::next_deadline`], updated whenever an entry changes it.
    pub fn next_deadline(&self) -> watch::Receiver<Option<Timestamp>> {
        self.deadline.clone()
    }
}

/// Returns the index of the last entry; 0 before the first.
pub(super) fn index_of(at: &SnapshotMeta) -> u64 {
    at.last_log_id.map_or_default(|log_id| log_id.index)
}
