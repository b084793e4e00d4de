//! Interrupts the migration at every disk operation.

use super::*;
use crate::{
    base::runtime,
    storage::{
        legacy::migrate_at_start,
        sim_disk::{Faults, Survives, TestRng},
    },
};

const SURVIVES: [Survives; 3] = [Survives::Nothing, Survives::Everything, Survives::Sectors];
const DIR: &str = "/terminated/1";

fn migrate(disk: &SimDisk) -> Result<(), StorageError> {
    migrate_at_start(disk, Path::new(DIR), InstanceId(1))
}

/// Runs `work` on copies of `before`, stopping each copy at a different disk operation, and returns
/// the copies.
fn interrupted<T>(before: &SimDisk, faults: Faults, work: impl Fn(&SimDisk) -> T) -> Vec<SimDisk> {
    let stop_at = |dead_from| {
        let disk = before.copy();
        disk.set_faults(Faults { dead_from, ..faults });
        work(&disk);
        disk
    };
    (1..=stop_at(None).operations() + 1).map(|at| stop_at(Some(at))).collect()
}

fn is_whole(disk: &SimDisk, dir: &str, node: u64, expected: &[Record]) -> bool {
    start(disk, dir, node).is_ok_and(|stores| stores.view.read(records) == expected)
}

/// Returns the operations at which a power cut loses something.
fn losses(faults: Faults) -> Vec<String> {
    let (before, expected) = (disk_with(&["terminated/1"]), expected("terminated/1.backup"));
    let (old, mut losses) = (before.bytes(), Vec::new());
    let all = interrupted(&before, faults, migrate);
    assert!(all.len() > 25, "{}", all.len());
    for (at, disk) in (1..).zip(all) {
        for survives in SURVIVES {
            let disk = disk.after_power_cut(survives, &mut TestRng::from_seed(at));
            // Until the identity is replaced, all old files must be unchanged, so that 0.2.0 can
            // start.
            let (now, identity) = (disk.bytes(), Path::new(DIR).join("identity.json"));
            let is_kept = |(path, bytes)| now.get(path) == Some(bytes);
            let is_touched = now.get(&identity) == old.get(&identity) && !old.iter().all(is_kept);
            if is_touched || !is_whole(&disk, DIR, 1, &expected) {
                losses.push(format!("operation {at}, {survives:?} survives"));
            }
        }
    }
    losses
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_power_cut_at_any_operation_loses_nothing() {
    runtime::follow_seed(1);
    assert_eq!(losses(Faults::default()), [""; 0]);
    // Check the test itself: it must detect a loss if file syncs or directory syncs do nothing.
    assert!(!losses(Faults { file_sync_lies: true, ..Faults::default() }).is_empty());
    assert!(!losses(Faults { dir_sync_lies: true, ..Faults::default() }).is_empty());
}

/// The second start continues from data that the killed first start left unsynced.
#[tokio::test(start_paused = true)]
#[ignore = "long"]
async fn a_kill_and_then_a_power_cut_lose_nothing() {
    runtime::follow_seed(2);
    let (before, expected) = (disk_with(&["terminated/1"]), expected("terminated/1.backup"));
    for (kill, killed) in (1..).zip(interrupted(&before, Faults::default(), migrate)) {
        for (cut, disk) in (1..).zip(interrupted(&killed.after_kill(), Faults::default(), migrate))
        {
            let survives = [Survives::Nothing, Survives::Sectors][(kill + cut) as usize % 2];
            let disk = disk.after_power_cut(survives, &mut TestRng::from_seed(100 * kill + cut));
            assert!(is_whole(&disk, DIR, 1, &expected), "killed at {kill}, cut at {cut}");
        }
    }
}

/// The final rename is not synced, the instance saves a vote, and a power cut undoes the rename.
/// The next start finishes the migration again, and must keep that vote.
#[tokio::test(start_paused = true)]
async fn a_repeated_last_step_keeps_the_new_log() {
    use openraft::storage::RaftLogStorage as _;
    runtime::follow_seed(3);
    let mut all = interrupted(&disk_with(&["terminated/1"]), Faults::default(), migrate);
    let disk = all.swap_remove(all.len() - 2).after_kill();
    let (mut stores, vote) =
        (start(&disk, DIR, 1).unwrap(), crate::storage::raft_types::Vote::new(99, 1));
    stores.log.save_vote(&vote).await.unwrap();
    let disk = disk.after_power_cut(Survives::Nothing, &mut TestRng::from_seed(3));
    assert_refused(
        crate::storage::legacy::refuse_unfinished(&disk, Path::new(DIR)),
        78,
        "interrupted",
    );
    assert_eq!(start(&disk, DIR, 1).unwrap().log.vote(), Some(vote));
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_import_is_repeated() {
    runtime::follow_seed(4);
    let (before, expected) = (disk_with(&["cluster/1", "cluster/2"]), expected("cluster/2.backup"));
    export(&before, &["/cluster/1", "/cluster/2"]).unwrap();
    let all = interrupted(&before, Faults::default(), |disk| import(disk, "/cluster/1"));
    for (at, disk) in (1..).zip(all) {
        for survives in SURVIVES {
            let disk = disk.after_power_cut(survives, &mut TestRng::from_seed(at));
            import(&disk, "/cluster/1").unwrap();
            assert!(is_whole(&disk, "/cluster/1", 1, &expected), "{at}, {survives:?}");
        }
    }
}

#[test]
fn a_full_disk_leaves_the_old_files() {
    let disk = disk_with(&["terminated/1"]);
    let before = disk.bytes();
    disk.set_faults(Faults { full: true, ..Faults::default() });
    assert_refused(migrate(&disk), 74, "migrating");
    assert!(disk.bytes() == before);
}
