//! Tests on an in-memory disk which of two snapshots becomes current, and that snapshots survive
//! power cuts.

use std::{assert_matches, io};

use super::*;
use crate::registry::Registry;
use crate::storage::{
    BackupFault, ClusterId,
    error::Unusable,
    sim_disk::{Faults, SimDisk, Survives, TestRng},
    snapshot::{self, SnapshotFile},
};

const DIR: &str = "/data";

fn open_dir(disk: &SimDisk) -> DataDir {
    DataDir::open_on(disk.share(), Path::new(DIR), NODE, Some(ClusterId(7))).unwrap()
}

fn survey(disk: &SimDisk) -> Option<SnapshotFile> {
    let survey = snapshot::survey(&*disk.share(), Path::new(DIR), ClusterId(7)).unwrap();
    assert!(survey.damaged.is_empty(), "{:?}", survey.damaged);
    survey.intact
}

/// Returns a model after some entries, with records in it.
fn model_after(seed: u64, entries: u64) -> Model {
    let mut model = Model::new(TestRng::from_seed(seed));
    for _ in 0..entries {
        model.step();
    }
    model
}

/// An instance builds a snapshot while a newer snapshot is installed. The newer snapshot must stay,
/// because the log is purged up to it.
#[tokio::test]
async fn an_older_snapshot_does_not_replace_a_newer_one() {
    let disk = SimDisk::new(1);
    let dir = open_dir(&disk);
    let snapshots = SnapshotDir::open(&dir, None).unwrap();
    let (older, newer) = (model_after(1, 10), model_after(1, 30));

    let sender = SnapshotDir::open(&dir, None).unwrap();
    let sent = sender.write(&newer.at, &newer.image).unwrap();
    let mut bytes = vec![0; usize::try_from(sent.bytes()).unwrap()];
    sent.read_at(&mut bytes, 0).unwrap();
    let draft = SnapshotInbox::of(&dir).begin(InstanceId(2)).await.unwrap();
    let draft = draft.write(bytes).await.unwrap();
    snapshots.adopt(&draft.check().await.unwrap()).unwrap();
    drop(draft);

    let built = snapshots.write(&older.at, &older.image).unwrap();
    let covered = |file: Option<SnapshotFile>| file.unwrap().meta().last_log_id;
    assert_eq!(built.meta().last_log_id, newer.at.last_log_id);
    assert_eq!(covered(snapshots.current()), newer.at.last_log_id);
    drop((snapshots, sender, dir));
    let disk = disk.after_power_cut(Survives::Everything, &mut TestRng::from_seed(1));
    assert_eq!(covered(survey(&disk)), newer.at.last_log_id);
    let files = disk.share().names(&Path::new(DIR).join("snapshot")).unwrap();
    assert_eq!(files.len(), 1, "{files:?}");
}

/// Writes a snapshot, and cuts the power at operation `cut_at` or after the write. Returns whether
/// the write succeeded, and the last index of the surviving snapshot.
fn write_and_cut(cut_at: Option<u64>, survives: Survives, lies: Faults) -> (bool, Option<u64>) {
    let disk = SimDisk::new(2);
    let dir = open_dir(&disk);
    let snapshots = SnapshotDir::open(&dir, None).unwrap();
    let model = model_after(2, 50);
    let dead_from = cut_at.map(|cut_at| disk.operations() + cut_at);
    disk.set_faults(Faults { dead_from, ..lies });
    let written = snapshots.write(&model.at, &model.image).is_ok();
    let disk = disk.after_power_cut(survives, &mut TestRng::from_seed(cut_at.unwrap_or(0)));
    let survey = snapshot::survey(&*disk.share(), Path::new(DIR), ClusterId(7)).unwrap();
    if survey.damaged.is_empty() || lies.file_sync_lies {
        let covered = survey.intact.and_then(|file| file.meta().last_log_id);
        (written, covered.map(|last| last.index))
    } else {
        panic!("cut at {cut_at:?}, {survives:?}: a name was given to half a snapshot");
    }
}

#[test]
fn a_snapshot_is_durable_before_it_gets_its_name() {
    for survives in [Survives::Nothing, Survives::Everything, Survives::Sectors] {
        assert_eq!(write_and_cut(None, survives, Faults::default()), (true, Some(49)));
        let mut cut_at = 1;
        loop {
            let (written, found) = write_and_cut(Some(cut_at), survives, Faults::default());
            if written {
                assert_eq!(found, Some(49));
                break;
            }
            cut_at += 1;
        }
        assert!(cut_at > 4, "create, write, sync, rename, sync: {cut_at}");
    }
}

/// Checks that the test above can fail: a sync that does nothing must cause a detected loss.
#[test]
fn canary_a_snapshot_that_is_not_synced_is_found_out() {
    for lies in [
        Faults { file_sync_lies: true, ..Faults::default() },
        Faults { dir_sync_lies: true, ..Faults::default() },
    ] {
        assert_eq!(write_and_cut(None, Survives::Nothing, lies), (true, None));
    }
}

/// Returns the byte range of each frame in a snapshot.
fn frames(bytes: &[u8]) -> Vec<std::ops::Range<usize>> {
    let (mut frames, mut at) = (Vec::new(), 12);
    while at < bytes.len() {
        let length = u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap()) as usize;
        frames.push(at..at + 8 + length);
        at += 8 + length;
    }
    frames
}

/// Every frame is intact and the record count matches, so only the checksum of the whole file
/// detects the foreign frame.
#[test]
fn frames_of_another_snapshot_are_not_taken() {
    let disk = SimDisk::new(3);
    let dir = open_dir(&disk);
    let snapshots = SnapshotDir::open(&dir, None).unwrap();
    let mut ours = model_after(3, 40);
    let ours_bytes = bytes_of(&snapshots.write(&ours.at, &ours.image).unwrap());
    // The same registry one entry later, in which one record has another value.
    let (serial, _) = ours.image.records.iter().next().unwrap();
    let other = Record::Peer(Peer { id: PeerId(99), ..peer(1, Timestamp(1)) });
    drop(ours.image.records.insert(serial, other));
    ours.at.last_log_id = Some(log_id(40));
    let theirs_bytes = bytes_of(&snapshots.write(&ours.at, &ours.image).unwrap());

    let (our_frames, their_frames) = (frames(&ours_bytes), frames(&theirs_bytes));
    assert_eq!((our_frames.len(), their_frames.len()), (3, 3), "header, records, end");
    let spliced = [
        &ours_bytes[..our_frames[1].start],
        &theirs_bytes[their_frames[1].clone()],
        &ours_bytes[our_frames[2].clone()],
    ]
    .concat();
    let path = Path::new(DIR).join("snapshot/spliced.new");
    let file = disk.share().create(&path).unwrap();
    file.write_at(&spliced, 0).unwrap();
    let Err(Unusable::Damaged(_)) = snapshot::load(snapshot::in_sequence(&*file).unwrap(), None)
    else {
        panic!("frames of another snapshot were taken");
    };
}

fn bytes_of(file: &SnapshotFile) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(file.bytes()).unwrap()];
    let read: io::Result<()> = file.read_at(&mut bytes, 0);
    read.unwrap();
    bytes
}

/// Returns a registry whose snapshot takes several writes.
fn large_model() -> Model {
    let mut model = model_after(4, 10);
    for number in 1000..3000 {
        let peer = Peer { id: PeerId(number), address: "a".repeat(200), ..peer(1, Timestamp(1)) };
        drop(model.image.records.insert(Serial(number.into()), Record::Peer(peer)));
    }
    model
}

#[test]
fn a_backup_leaves_its_own_size_and_64_mib_free_and_no_file_behind() {
    const RESERVE: u64 = 64 << 20;
    let disk = SimDisk::new(4);
    let snapshots = SnapshotDir::open(&open_dir(&disk), None).unwrap();
    let (model, wanted) = (large_model(), Arc::new(()));
    let stored = || {
        let files = disk.bytes().into_iter().filter(|(path, _)| path.starts_with("/data/snapshot"));
        Vec::from_iter(files.map(|(_, bytes)| bytes.len() as u64))
    };
    // `space` gives the bytes that are free without the file, from the file's size so far.
    let back_up = |space: &dyn Fn(u64) -> u64| {
        let free = |_: &Path| Some(space(stored()[0]).saturating_sub(stored()[0]));
        snapshots.write_within(model.at.clone(), &model.image, &free, Arc::downgrade(&wanted))
    };
    let file = back_up(&|_| u64::MAX).unwrap();
    let size = stored()[0];
    assert!(snapshots.current().is_none(), "Raft has not taken it");
    drop(file);
    assert!(snapshots.take_prepared().is_none());
    assert!(back_up(&|_| 2 * size + RESERVE).is_ok());
    for space in [0, RESERVE, 2 * size + RESERVE - 1] {
        let refusal = back_up(&|_| space).unwrap_err();
        assert_matches!(refusal, BackupFault::NoSpace { free } if free == space, "{refusal}");
    }
    let taken_meanwhile = back_up(&|written| if written < size / 2 { u64::MAX } else { RESERVE });
    assert_matches!(taken_meanwhile, Err(BackupFault::NoSpace { .. }));
    assert_eq!(stored(), [0; 0]);
}

#[test]
fn a_backup_that_fails_at_any_operation_or_is_abandoned_leaves_no_file_behind() {
    let disk = SimDisk::new(5);
    let snapshots = SnapshotDir::open(&open_dir(&disk), None).unwrap();
    let (model, wanted) = (large_model(), Arc::new(()));
    let is_written = |is_wanted| {
        let file = snapshots.write_within(model.at.clone(), &model.image, &|_| None, is_wanted);
        disk.set_faults(Faults::default());
        let is_written = file.map(drop).is_ok();
        assert_eq!(disk.share().names(Path::new("/data/snapshot")).unwrap(), [""; 0]);
        is_written
    };
    assert!(!is_written(std::sync::Weak::new()));
    let before = disk.operations();
    assert!(is_written(Arc::downgrade(&wanted)));
    // The last operation is the removal. If that fails, the file stays until the next start.
    for operation in 1..disk.operations() - before {
        disk.set_faults(Faults { fail_at: Some(disk.operations() + operation), ..<_>::default() });
        assert!(!is_written(Arc::downgrade(&wanted)), "{operation}");
    }
}

#[test]
fn a_prepared_snapshot_is_published_durably_unless_a_newer_one_exists() {
    let disk = SimDisk::new(6);
    let snapshots = SnapshotDir::open(&open_dir(&disk), None).unwrap();
    let wanted = Arc::new(());
    let prepare = |entries| {
        let Model { at, image, .. } = model_after(6, entries);
        snapshots.write_within(at, &image, &|_| None, Arc::downgrade(&wanted)).unwrap()
    };
    let held = prepare(20);
    let published = snapshots.publish_prepared(&snapshots.take_prepared().unwrap()).unwrap();
    assert!(snapshots.take_prepared().is_none(), "the next build writes a new snapshot");
    drop(held);
    let _older = prepare(10);
    assert!(snapshots.take_prepared().is_none());
    let disk = disk.after_power_cut(Survives::Nothing, &mut TestRng::from_seed(1));
    assert_eq!(survey(&disk).unwrap().meta(), published.meta());
}

/// Each row has the size of a record, and the distance between serials. With 16, each page of the
/// image holds one record.
#[tokio::test]
#[ignore = "slow"]
async fn a_snapshot_and_its_image_fit_into_the_space_that_the_inbox_requires() {
    for (bytes, step) in [(200, 16), (16_000, 1)] {
        let (_temp, dir) = new_dir();
        let mut restored = restore(&dir, LogEnds::default()).unwrap();
        let mut dataset = restored.registry.dataset().clone();
        let count = (4 << 20) / bytes;
        let peer = |id| Peer { id: PeerId(id as u32), ..peer(bytes, Timestamp(1)) };
        let records = (0..count as u64).map(|id| (Serial(id * step), Record::Peer(peer(id))));
        dataset.records = records.collect();
        dataset.meta.next_serial = Serial(count as u64 * step);
        restored.at.last_log_id = Some(log_id(1));
        let snapshot = restored.snapshots.write(&restored.at, &dataset).unwrap().bytes();
        restored.registry = Registry::from_dataset(dataset).unwrap();
        let mut writing = Writing::begin(&dir, restored, image::Options::default());
        assert!(writing.progress.reaches(1).await);
        let image = fs::metadata(dir.registry_dir().join("db")).unwrap().len();
        let reserve = SnapshotInbox::space_needed(0);
        let allowed = SnapshotInbox::space_needed(snapshot) - reserve;
        assert!(snapshot + image <= allowed, "{bytes}: {snapshot} + {image}");
        writing.end().await;
    }
}
