//! Tests that applied entries are never truncated, overwritten or replaced, and that the instance
//! stops if a leader contradicts them.

use std::assert_matches;

use openraft::{
    EntryPayload,
    storage::{IOFlushed, RaftLogStorage as _, RaftStateMachine as _},
    type_config::TypeConfigExt as _,
};
use tokio::sync::mpsc;

use super::*;
use crate::{
    registry::Applied,
    storage::{
        self, ClusterId, Stores,
        fault::{DataFault, Fault},
        raft_types::{Entry, Vote},
        sim_disk::SimDisk,
    },
};

/// The number of entries in the log, and the number of applied entries.
const WRITTEN: u64 = 10;
const APPLIED: u64 = 6;

/// Stores whose entries are of term 2, except for the first three, of term 1.
struct Opened {
    disk: SimDisk,
    stores: Stores,
    faults: FaultWatch,
    _effects: mpsc::Receiver<Applied>,
}

fn open(disk: SimDisk) -> Opened {
    let (sender, effects) = mpsc::channel(1000);
    let (reporter, faults) = fault::channel();
    let cluster = Some(ClusterId(7));
    let path = Path::new("/data");
    let metrics = Metrics::new();
    let stores = Stores::open_on(disk.share(), path, NODE, cluster, sender, &metrics, &reporter);
    Opened { disk, stores: stores.unwrap(), faults, _effects: effects }
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(term, NODE.0), index)
}

fn own(index: u64) -> LogId {
    id(if index < 3 { 1 } else { 2 }, index)
}

fn entry(log_id: LogId) -> Entry {
    Entry { log_id, payload: EntryPayload::Blank }
}

async fn filled_stores() -> Opened {
    let mut opened = open(SimDisk::new(1));
    opened.stores.log.save_vote(&Vote::new_committed(2, NODE.0)).await.unwrap();
    let (flushed, answer) = TypeConfig::oneshot();
    let entries = (0..WRITTEN).map(|index| entry(own(index)));
    opened.stores.log.append(entries, IOFlushed::signal(flushed)).await.unwrap();
    soon(answer).await.unwrap().unwrap();
    opened.apply((0..APPLIED).map(own)).await.unwrap();
    // Wait for the image writer, so that no background write changes the count of disk operations.
    let mut image = opened.stores.image.clone();
    assert!(soon(image.reaches(APPLIED - 1)).await);
    opened
}

impl Opened {
    async fn apply(&mut self, ids: impl IntoIterator<Item = LogId>) -> std::io::Result<()> {
        let entries: Vec<_> = ids.into_iter().map(|id| Ok((entry(id), None))).collect();
        self.stores.machine.apply(futures_util::stream::iter(entries)).await
    }

    /// Checks that a refusal ends the instance, names both entries, and leaves the disk as it was.
    #[track_caller]
    fn assert_refused(&self, operations: u64, named: [LogId; 2]) {
        let fault = self.faults.current().expect("it is reported");
        assert_matches!(&*fault, Fault::Data(_), "{fault}");
        let text = fault.to_string();
        assert!(named.iter().all(|id| text.contains(&id.to_string())), "{named:?}: {text}");
        assert_eq!(self.disk.operations(), operations, "something was written");
    }
}

#[tokio::test]
async fn applied_entries_are_never_truncated() {
    for after in [None, Some(own(2)), Some(own(APPLIED - 2))] {
        let mut opened = filled_stores().await;
        let operations = opened.disk.operations();
        assert!(soon(opened.stores.log.truncate_after(after)).await.is_err());
        let cut = own(after.map_or_default(|after| after.index + 1));
        opened.assert_refused(operations, [cut, own(APPLIED - 1)]);
        assert_eq!(opened.stores.log.last(), Some(own(WRITTEN - 1)));
    }
    // Unapplied entries may be truncated.
    let mut opened = filled_stores().await;
    soon(opened.stores.log.truncate_after(Some(own(APPLIED - 1)))).await.unwrap();
    assert!(opened.faults.current().is_none());
    assert_eq!(opened.stores.log.last(), Some(own(APPLIED - 1)));
}

#[tokio::test]
async fn applied_entries_are_never_overwritten() {
    let mut opened = filled_stores().await;
    let operations = opened.disk.operations();
    let (flushed, answer) = TypeConfig::oneshot();
    let entries = [entry(id(3, APPLIED - 1))];
    let appended = opened.stores.log.append(entries, IOFlushed::signal(flushed)).await;
    assert!(appended.is_err());
    assert!(soon(answer).await.unwrap().is_err());
    opened.assert_refused(operations, [id(3, APPLIED - 1), own(APPLIED - 1)]);
}

#[tokio::test]
async fn purging_an_unapplied_or_mismatched_entry_is_refused() {
    for (upto, named) in
        [(own(APPLIED), own(APPLIED)), (id(3, 4), own(4)), (own(WRITTEN + 5), own(APPLIED - 1))]
    {
        let mut opened = filled_stores().await;
        let operations = opened.disk.operations();
        assert!(soon(opened.stores.log.purge(upto)).await.is_err());
        opened.assert_refused(operations, [upto, named]);
    }
    let mut opened = filled_stores().await;
    soon(opened.stores.log.purge(own(4))).await.unwrap();
    assert!(opened.faults.current().is_none());
}

#[tokio::test]
async fn applying_an_out_of_order_or_conflicting_entry_is_refused() {
    // Entries that were already applied are skipped.
    let mut opened = filled_stores().await;
    opened.apply([own(0), own(4), own(5), own(6)]).await.unwrap();
    let (applied, _) = opened.stores.machine.applied_state().await.unwrap();
    assert_eq!(applied, Some(own(6)));
    let last = [own(APPLIED - 1); 2];
    for (wrong, named) in [
        (id(3, 4), [own(4), own(APPLIED - 1)]),
        (id(3, APPLIED - 1), last),
        (own(APPLIED + 1), last),
        (id(1, APPLIED), last),
    ] {
        let mut opened = filled_stores().await;
        let operations = opened.disk.operations();
        assert!(opened.apply([wrong]).await.is_err(), "{wrong}");
        opened.assert_refused(operations, named);
        assert_eq!(opened.stores.machine.applied_state().await.unwrap().0, Some(own(APPLIED - 1)));
    }
}

#[tokio::test]
async fn a_leader_with_another_history_is_refused_before_raft_hears_it() {
    let leader = Vote::new_committed(3, 2);
    let contradictions = [
        (Some(id(1, 3)), vec![], own(3)),
        (Some(id(3, APPLIED - 1)), vec![], own(APPLIED - 1)),
        (Some(own(3)), vec![entry(own(4)), entry(id(3, 5))], own(5)),
        (None, vec![entry(id(2, 0))], own(0)),
    ];
    for (previous, entries, contradicted) in contradictions {
        let opened = filled_stores().await;
        let operations = opened.disk.operations();
        let checked = opened.stores.guard.check_leader(&leader, previous, &entries);
        let DataFault { .. } = checked.unwrap_err();
        let sent = entries.last().map(|entry| entry.log_id).or(previous).unwrap();
        opened.assert_refused(operations, [sent, contradicted]);
    }
    let opened = filled_stores().await;
    let guard = &opened.stores.guard;
    // The guard accepts repeated entries, new entries, and replacements of unapplied entries.
    let sent = [
        (None, vec![entry(own(0))]),
        (Some(own(3)), (4..WRITTEN).map(|index| entry(own(index))).collect()),
        (Some(own(WRITTEN - 1)), vec![entry(id(3, WRITTEN))]),
        (Some(own(APPLIED - 1)), vec![entry(id(3, APPLIED))]),
        (Some(id(3, APPLIED)), vec![]),
    ];
    for (previous, entries) in sent {
        guard.check_leader(&leader, previous, &entries).unwrap();
    }
    // A deposed leader may send truncated entries. The guard ignores them, because raft rejects
    // that leader's older vote.
    guard.check_leader(&Vote::new_committed(1, 1), Some(id(1, 4)), &[]).unwrap();
    assert!(opened.faults.current().is_none());
}

#[tokio::test]
async fn the_guard_knows_the_applied_entries_after_a_restart() {
    let opened = filled_stores().await;
    let Opened { disk, stores, .. } = opened;
    drop(stores);
    let opened = open(disk.after_kill());
    let leader = Vote::new_committed(3, 2);
    let sent = [entry(id(3, 4))];
    assert!(opened.stores.guard.check_leader(&leader, Some(own(3)), &sent).is_err());
    opened.assert_refused(opened.disk.operations(), [id(3, 4), own(4)]);
}

/// Asserts that startup fails with exit code 78, and returns the error message.
fn why_no_start(dir: &Path) -> String {
    let (sender, _effects) = mpsc::channel(1);
    let (reporter, _) = fault::channel();
    let error = Stores::open(dir, NODE, None, sender, &Metrics::new(), &reporter).unwrap_err();
    assert_eq!(error.exit_code(), 78);
    error.to_string()
}

/// Returns a real directory whose entries are of one term, all of them applied.
async fn directory_of_term(term: u64) -> TempDir {
    directory_with(term, term).await
}

/// Returns a real directory with applied entries of `term`, and a last vote of the term `vote`.
/// [`directory_of_term`] uses the same term for both.
async fn directory_with(vote: u64, term: u64) -> TempDir {
    let temp = tempfile::tempdir().unwrap();
    let (sender, _effects) = mpsc::channel(1000);
    let (reporter, _) = fault::channel();
    let cluster = Some(ClusterId(7));
    let metrics = Metrics::new();
    let stores = Stores::open(temp.path(), NODE, cluster, sender, &metrics, &reporter).unwrap();
    let Stores { mut log, mut machine, mut image, .. } = stores;
    log.save_vote(&Vote::new_committed(vote, NODE.0)).await.unwrap();
    let entries: Vec<_> = (0..WRITTEN).map(|index| entry(id(term, index))).collect();
    let (flushed, answer) = TypeConfig::oneshot();
    log.append(entries.clone(), IOFlushed::signal(flushed)).await.unwrap();
    soon(answer).await.unwrap().unwrap();
    let entries = entries.into_iter().map(|entry| Ok((entry, None)));
    machine.apply(futures_util::stream::iter(entries)).await.unwrap();
    drop((machine, log));
    soon(image.ended()).await;
    temp
}

#[tokio::test]
async fn two_histories_in_one_directory_are_seen_by_start_check_and_backup() {
    let (ours, theirs) = (directory_of_term(2).await, directory_of_term(1).await);
    assert!(!storage::check(ours.path()).unwrap().is_damaged());
    fs::remove_dir_all(ours.path().join("registry")).unwrap();
    image::dirs::copy(&theirs.path().join("registry"), &ours.path().join("registry")).unwrap();

    let names_both = |text: &str| {
        let last = WRITTEN - 1;
        assert!(text.contains(&id(1, last).to_string()), "{text}");
        assert!(text.contains(&id(2, last).to_string()), "{text}");
    };
    let report = storage::check(ours.path()).unwrap();
    assert!(report.is_damaged() && !report.to_string().contains("nothing is lost"), "{report}");
    names_both(&report.to_string());

    let file = ours.path().join("it.backup");
    let error = storage::backup(ours.path(), &file).unwrap_err();
    assert_eq!(error.exit_code(), 78);
    names_both(&error.to_string());
    assert!(!file.exists());

    names_both(&why_no_start(ours.path()));
    assert!(ours.path().join("registry").exists(), "nothing is moved");
}

/// Simulates a file system that has rolled back only the file `state`, to before a vote.
#[tokio::test]
async fn a_vote_that_is_older_than_the_entries_is_seen_by_check_and_start() {
    let dir = directory_with(1, 2).await;
    let names_both = |text: &str| {
        assert!(text.contains("the last vote in it is of term 1"), "{text}");
        assert!(text.contains(&id(2, WRITTEN - 1).to_string()), "{text}");
    };
    let report = storage::check(dir.path()).unwrap();
    assert!(report.is_damaged());
    names_both(&report.to_string());

    names_both(&why_no_start(dir.path()));
}

/// A foreign log is detected even before the image or a snapshot holds a membership.
#[tokio::test]
async fn the_log_of_another_directory_is_seen_by_start_check_and_backup() {
    let (ours, theirs) = (directory_of_term(2).await, directory_of_term(2).await);
    fs::remove_dir_all(ours.path().join("raft")).unwrap();
    image::dirs::copy(&theirs.path().join("raft"), &ours.path().join("raft")).unwrap();
    let told = "`raft` belongs to another data directory";

    let report = storage::check(ours.path()).unwrap();
    assert!(report.is_damaged() && report.to_string().contains(told), "{report}");

    let file = ours.path().join("it.backup");
    let error = storage::backup(ours.path(), &file).unwrap_err();
    assert_eq!(error.exit_code(), 78);
    assert!(error.to_string().contains(told) && !file.exists(), "{error}");

    let error = why_no_start(ours.path());
    assert!(error.contains(told), "{error}");
}

/// An instance that stopped before it bootstrapped or joined a cluster may be started for another
/// cluster, even if its image is half written.
#[tokio::test]
async fn a_blank_directory_adopts_the_configured_cluster() {
    let [ours, theirs] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    for dir in [&ours, &theirs] {
        let (sender, _effects) = mpsc::channel(1);
        let (reporter, _) = fault::channel();
        let (cluster, metrics) = (Some(ClusterId(7)), Metrics::new());
        let stores = Stores::open(dir.path(), NODE, cluster, sender, &metrics, &reporter).unwrap();
        let Stores { log, machine, mut image, .. } = stores;
        drop((machine, log));
        soon(image.ended()).await;
    }
    let started_for = |cluster: u128| {
        let cluster = Some(ClusterId(cluster));
        DataDir::open(ours.path(), NODE, cluster).unwrap().cluster_id().0
    };
    assert_eq!(started_for(8), 8);
    let image = ours.path().join("registry");
    fs::create_dir_all(&image).unwrap();
    fs::write(image.join("db"), "half an image").unwrap();
    assert_eq!(started_for(9), 9);
    // If the log is from another directory, the image may hold the only remaining data. So the
    // directory keeps its cluster id.
    fs::remove_dir_all(ours.path().join("raft")).unwrap();
    image::dirs::copy(&theirs.path().join("raft"), &ours.path().join("raft")).unwrap();
    assert_eq!(started_for(10), 9);
}
