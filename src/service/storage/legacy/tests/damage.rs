//! Tests that a damaged directory of 0.2.0 is either migrated without loss, or refused unchanged.

use super::*;
use crate::storage::legacy::migrate_at_start;

fn migrate(disk: &SimDisk, name: &str) -> Result<(), StorageError> {
    let before = disk.bytes();
    let outcome = migrate_at_start(disk, &Path::new("/").join(name), InstanceId(1));
    assert!(outcome.is_ok() || disk.bytes() == before, "it was refused and changed");
    outcome
}

fn file_of(disk: &SimDisk, extension: &str) -> (PathBuf, Vec<u8>) {
    let mut all = disk.bytes().into_iter();
    all.find(|(path, _)| path.extension().is_some_and(|it| it == extension)).unwrap()
}

#[test]
fn a_flipped_bit_or_a_lost_end_is_refused() {
    let whole = disk_with(&["terminated/1"]);
    for (extension, words) in [("wal", ".wal at byte"), ("snap", "no snapshot covers entry 0")] {
        let (path, bytes) = file_of(&whole, extension);
        for at in (0..bytes.len()).step_by(13) {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            for damaged in [&flipped[..], &bytes[..at]] {
                let disk = whole.copy();
                write(&disk, &path, damaged);
                assert_refused(migrate(&disk, "terminated/1"), 78, words);
            }
        }
    }
}

#[test]
fn a_missing_file_is_refused() {
    let whole = disk_with(&["terminated/1"]);
    let state = PathBuf::from("/terminated/1/raft/state");
    for path in [file_of(&whole, "wal").0, file_of(&whole, "snap").0, state] {
        let disk = whole.copy();
        disk.remove(&path).unwrap();
        assert_refused(migrate(&disk, "terminated/1"), 78, "/terminated/1");
    }
}

#[tokio::test(start_paused = true)]
async fn a_complete_log_migrates_despite_a_torn_write_and_a_damaged_snapshot() {
    crate::base::runtime::follow_seed(1);
    let disk = disk_with(&["killed/1"]);
    let (log, bytes) = file_of(&disk, "wal");
    write(&disk, &log, &[&bytes[..], b"EMFR and no more"].concat());
    write(&disk, &file_of(&disk, "snap").0, b"damaged");
    assert_eq!(
        start(&disk, "/killed/1", 1).unwrap().view.read(records),
        expected("killed/1.backup")
    );
}

#[test]
fn the_files_of_another_instance_are_refused() {
    let disk = disk_with(&["killed/1"]);
    let before = disk.bytes();
    assert_refused(start(&disk, "/killed/1", 2), 78, "belongs to node 1, not to node 2");
    assert!(disk.bytes() == before);
    write(&disk, &file_of(&disk, "snap").0, &file_of(&disk_with(&["terminated/1"]), "snap").1);
    assert_refused(migrate(&disk, "killed/1"), 78, "belongs to cluster");
}
