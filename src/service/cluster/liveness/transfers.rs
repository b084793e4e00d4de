//! The progress of the transfers between this instance and its peers, in bytes. Raft sees only
//! whole entries and whole snapshots, which can take minutes on a thin line. Leadership, log
//! compaction and the diagnosis for operators all read the progress from here.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use crate::{
    base::{clock, ids::InstanceId, mutex},
    cluster::liveness::lease::{CUT_OFF_AFTER, LOST_AFTER},
};

/// For how long an unfinished snapshot is expected to resume. This outlasts the longest backoff
/// after a failure.
const RESUMES_WITHIN: Duration = Duration::from_secs(60);

/// The transfers of one instance.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Transfers(Mutex<TransferTable>);

#[derive(Debug, Default)]
struct TransferTable {
    /// The last receipt for entries from each follower, which may be this instance: its time, and
    /// its bytes a second.
    receipts: BTreeMap<InstanceId, (Instant, u64)>,
    /// The unfinished snapshots by recipient, which may be this instance.
    snapshots: BTreeMap<InstanceId, (Instant, SnapshotProgress)>,
    /// The index up to which the log must be purged, even if a follower still needs those entries.
    overdue_purge: Option<u64>,
}

/// How far the transfer of a snapshot has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotProgress {
    /// The bytes of the file that the recipient has stored.
    pub(crate) stored: u64,
    /// The size of the file.
    pub(crate) bytes: u64,
    /// Why the recipient has refused the last attempt.
    pub(crate) failure: Option<String>,
}

/// Formats the progress as a predicate whose subject is the recipient.
impl fmt::Display for SnapshotProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = megabytes(self.bytes);
        match &self.failure {
            Some(why) => write!(f, "cannot receive a snapshot of {size}: {why}"),
            None if self.stored >= self.bytes => write!(f, "is installing a snapshot of {size}"),
            None => {
                let percent = 100 * u128::from(self.stored) / u128::from(self.bytes);
                write!(f, "is receiving a snapshot: {percent} % of {size}")
            }
        }
    }
}

/// Formats a size for operators.
pub(in crate::cluster) fn megabytes(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}

impl Transfers {
    fn lock(&self) -> MutexGuard<'_, TransferTable> {
        mutex::lock(&self.0)
    }

    /// Records that entries are arriving at a follower, at this rate.
    pub(in crate::cluster) fn record_receipt(&self, follower: InstanceId, bytes_per_second: u64) {
        self.lock().receipts.insert(follower, (clock::now(), bytes_per_second));
    }

    /// Returns the rate of a follower's line in bytes a second, if entries are waiting for that
    /// line.
    pub(in crate::cluster) fn line_rate(&self, follower: InstanceId) -> Option<u64> {
        let (at, rate) = *self.lock().receipts.get(&follower)?;
        (clock::now() - at <= CUT_OFF_AFTER).then_some(rate)
    }

    /// Returns when bytes of entries or of a snapshot were last known to arrive at a follower.
    pub(in crate::cluster) fn last_arrival(&self, follower: InstanceId) -> Option<Instant> {
        let state = self.lock();
        let snapshot = state.snapshots.get(&follower).filter(|(_, it)| it.failure.is_none());
        state.receipts.get(&follower).map(|(at, _)| *at).max(snapshot.map(|(at, _)| *at))
    }

    /// Records that bytes of a snapshot have arrived, or that its recipient has refused it.
    pub(in crate::cluster) fn record_snapshot(&self, to: InstanceId, progress: SnapshotProgress) {
        self.lock().snapshots.insert(to, (clock::now(), progress));
    }

    /// Records that an instance needs no snapshot any more.
    pub(in crate::cluster) fn end_snapshot(&self, to: InstanceId) {
        self.lock().snapshots.remove(&to);
    }

    /// Returns the snapshots that are arriving, being installed or refused, by recipient. A
    /// transfer that has fallen silent is left out, because its recipient may be down.
    pub(in crate::cluster) fn snapshots(&self) -> BTreeMap<InstanceId, SnapshotProgress> {
        let (state, now) = (self.lock(), clock::now());
        let current = state.snapshots.iter().filter(|(_, (at, it))| {
            let is_arriving = it.failure.is_none() && it.stored < it.bytes;
            now - *at <= if is_arriving { LOST_AFTER } else { RESUMES_WITHIN }
        });
        current.map(|(to, (_, progress))| (*to, progress.clone())).collect()
    }

    /// Returns whether the transfer of a snapshot is under way, or is interrupted and expected to
    /// resume.
    pub(in crate::cluster) fn has_unfinished_snapshot(&self) -> bool {
        let (state, now) = (self.lock(), clock::now());
        state.snapshots.values().any(|(at, it)| it.failure.is_none() && now - *at <= RESUMES_WITHIN)
    }

    /// Sets the index up to which the log must be purged, even if a follower still needs those
    /// entries.
    pub(in crate::cluster) fn set_overdue_purge(&self, index: Option<u64>) {
        self.lock().overdue_purge = index;
    }

    /// Returns whether a follower with this last entry holds up an overdue purge.
    pub(in crate::cluster) fn holds_up_purge(&self, last: Option<u64>) -> bool {
        last < self.lock().overdue_purge
    }
}
