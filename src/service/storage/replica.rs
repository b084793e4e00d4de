//! The in-memory registry behind its lock, and the read-only view that other layers get.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use tokio::sync::watch;

use super::{
    digests::{DigestPoint, DigestPoints, Digests},
    feed::{Feed, FeedId, FeedReader, PendingList},
    image::{DirtyPages, ImageChanges},
    image_store::RunningDigest,
};
#[cfg(test)]
use crate::registry::Command;
use crate::{
    base::{clock, ids::Timestamp, limits::HISTORY_EVENTS, mutex},
    registry::{
        ChainScope, EventLog, Image, OperationVerdict, Registry, RegistryAndLog, RoomError,
    },
    storage::raft_types::SnapshotMeta,
};

/// The registry after some entry, and what is known beside it.
///
/// Its lock ignores poisoning. Between entries the registry is whole, even if a reader has
/// panicked; and a panic while an entry is applied ends the task that applies.
#[derive(Debug)]
pub(super) struct Replica {
    pub(super) registry: Registry,
    /// The last entry applied, and the members at that entry.
    pub(super) at: SnapshotMeta,
    pub(super) history: EventLog,
    pub(super) points: DigestPoints,
    /// `None` until the writer of the image takes from this replica.
    pub(super) unsaved: Option<DirtyPages>,
    /// When the last entry was applied here.
    pub(super) applied_at: Instant,
}

impl Replica {
    /// Begins with a registry whose records are digested already.
    pub(super) fn new(registry: Registry, at: SnapshotMeta, digest: RunningDigest) -> Self {
        let points = DigestPoints::new(digest, &registry, at.last_log_id.map(|last| last.index));
        let history = EventLog::new(HISTORY_EVENTS);
        Self { registry, at, history, points, unsaved: None, applied_at: clock::now() }
    }

    /// Hands what the image lacks over to its writer.
    pub(super) fn take_dirty(&mut self) -> Option<ImageChanges> {
        self.unsaved.as_mut()?.take(self.registry.image(), &self.at, self.points.tally())
    }
}

/// The registry as others see it: always as it was after some entry.
#[derive(Clone, Debug)]
pub struct RegistryView {
    pub(super) replica: Arc<Mutex<Replica>>,
    pub(super) feed: Feed,
    pub(super) deadline: watch::Receiver<Option<Timestamp>>,
    pub(super) installed: Arc<AtomicU64>,
}

impl RegistryView {
    /// Looks at the registry. Entries wait meanwhile, so be quick; for a long look take a clone
    /// of [`Registry::image`], which is cheap.
    pub fn read<T>(&self, look: impl FnOnce(&Registry) -> T) -> T {
        look(&mutex::lock(&self.replica).registry)
    }

    /// Looks at the registry and at what happened lately. Entries wait meanwhile.
    pub fn look<T>(&self, look: impl FnOnce(RegistryAndLog<'_>) -> T) -> T {
        let replica = mutex::lock(&self.replica);
        let since = clock::now().duration_since(replica.applied_at).as_millis();
        look(RegistryAndLog {
            registry: &replica.registry,
            history: &replica.history,
            entry: index_of(&replica.at),
            now: replica.registry.now().plus_ms(u64::try_from(since).unwrap_or(u64::MAX)),
        })
    }

    /// Returns a copy of the registry, and the index of the entry that it is as of. It is cheap to
    /// make.
    pub fn image(&self) -> (u64, Image) {
        let replica = mutex::lock(&self.replica);
        (index_of(&replica.at), replica.registry.image().clone())
    }

    /// Begins to read the changes of some chains after the event `last`. If that is not possible,
    /// the reader comes with a list of the present, and goes on from there. Returns `None` before
    /// the cluster is founded.
    pub fn watch(
        &self,
        scope: ChainScope,
        last: Option<FeedId>,
    ) -> Option<(FeedReader, Option<PendingList>)> {
        self.read(|registry| self.feed.subscribe(registry, scope, last))
    }

    /// Returns the result of a back end's order that was applied here lately.
    pub(crate) fn order_result(&self, id: u64) -> Option<Result<u64, RoomError>> {
        self.feed.order_result(id)
    }

    /// Returns the verdict on an operator's operation that was applied here recently.
    pub(crate) fn operation_verdict(&self, id: u64) -> Option<OperationVerdict> {
        self.feed.operation_verdict(id)
    }

    /// Returns the digest of the registry, and the entry that it is as of.
    pub fn digest(&self) -> DigestPoint {
        let Replica { registry, at, points, .. } = &mut *mutex::lock(&self.replica);
        points.newest(index_of(at), registry)
    }

    /// Returns the digests of the registry as some entries left it, to be held against other
    /// replicas'.
    pub fn digests(&self) -> Digests {
        mutex::lock(&self.replica).points.all()
    }

    /// Changes the registry by no entry, as memory that was damaged does.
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

    /// Follows [`Registry::next_deadline`]; it is renewed after each entry that changes it.
    pub fn next_deadline(&self) -> watch::Receiver<Option<Timestamp>> {
        self.deadline.clone()
    }
}

/// Returns the index of the last entry; 0 before the first.
pub(super) fn index_of(at: &SnapshotMeta) -> u64 {
    at.last_log_id.map_or(0, |log_id| log_id.index)
}
