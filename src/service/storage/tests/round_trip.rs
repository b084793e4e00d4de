//! Tests that written data is read back unchanged.

use std::{assert_matches, collections::BTreeMap};

use openraft::storage::RaftLogStorage as _;
use tokio::sync::mpsc;

use super::{damage::snapshot_file, *};
use crate::{
    golden, platform,
    registry::Instance,
    storage::{
        Finding, FoundImage, LogError, LogOptions, LogStore, Stores, check, data_dir, disk::files,
        raft_types::Vote,
    },
};

#[tokio::test]
async fn an_image_comes_back_as_it_was() {
    let (temp, model) = filled(TestRng::new(), 400, 100).await;
    let dir = DataDir::open(temp.path(), NODE, None).unwrap();
    let restored = restore(&dir, ends(Some(100), 399)).unwrap();
    assert_eq!(restored.at, model.at);
    assert!(restored.image.is_some(), "restored from the image");
    model.assert_was(&restored, "reopened");
    assert!(restored.registry.dataset().records.len() > 100, "the test wrote something");
    assert_eq!(restored.snapshots.current().unwrap().meta().last_log_id, Some(log_id(100)));
}

#[tokio::test]
async fn an_image_goes_on_after_a_restart() {
    let (temp, mut model) = filled(TestRng::new(), 50, 10).await;
    for _ in 0..3 {
        let dir = DataDir::open(temp.path(), NODE, None).unwrap();
        let last = model.at.last_log_id.unwrap().index;
        let restored = restore(&dir, ends(None, last)).unwrap();
        model.assert_was(&restored, "reopened");
        let writing = Writing::begin(&dir, restored, image::Options::default());
        for _ in 0..50 {
            writing.follow(model.step());
        }
        writing.end().await;
    }
    let dir = DataDir::open(temp.path(), NODE, None).unwrap();
    let restored = restore(&dir, ends(None, 199)).unwrap();
    assert_eq!(restored.at.last_log_id, Some(log_id(199)));
    model.assert_was(&restored, "at the end");
}

#[tokio::test]
async fn a_stamp_may_grow_over_several_values_and_shrink_again() {
    let (_temp, dir) = new_dir();
    let mut model = Model::new(TestRng::new());
    for instances in [1000, 3, 400] {
        let restored = restore(&dir, ends(None, 1000)).unwrap();
        let writing = Writing::begin(&dir, restored, image::Options::default());
        let mut step = model.step();
        let many = (0..instances).map(|id| (InstanceId(id), Instance::default()));
        step.image.meta.instances = many.collect::<BTreeMap<_, _>>();
        let expected = step.image.meta.clone();
        writing.follow(step);
        writing.end().await;
        let FoundImage::Intact(intact) =
            sled_store(&dir, image::Options::default()).open().unwrap()
        else {
            panic!("not intact with {instances} instances");
        };
        assert_eq!(intact.registry.dataset().meta, expected);
    }
}

/// Sixteen records of the largest size are one page, and take several values in sled.
#[tokio::test]
async fn a_page_may_grow_over_several_values_and_shrink_again() {
    let (_temp, dir) = new_dir();
    let mut model = Model::new(TestRng::new());
    let values = |dir: &DataDir| {
        let copy = copy_of(&dir.registry_dir()); // the writer's sled may still hold its lock
        let db = sled::open(copy.path()).unwrap();
        db.scan_prefix(image::record_key(1)).count()
    };
    for (records, bytes, expected) in [(16, 1500, 4), (7, 1500, 2), (16, 100, 1), (0, 0, 0)] {
        let restored = restore(&dir, ends(None, 1000)).unwrap();
        let writing = Writing::begin(&dir, restored, image::Options::default());
        let mut step = model.step();
        let page = (16..32).map(Serial);
        page.clone().for_each(|serial| drop(step.image.records.remove(serial)));
        for (serial, id) in page.clone().take(records).zip(0..) {
            let peer = Peer { id: PeerId(id), ..peer(bytes, Timestamp(1 << 40)) };
            step.image.records.insert(serial, Record::Peer(peer));
        }
        step.changed.extend(page);
        step.image.meta.next_serial = step.image.meta.next_serial.max(Serial(32));
        model.image = step.image.clone();
        writing.follow(step);
        writing.end().await;
        assert_eq!(values(&dir), expected, "{records} records of {bytes} bytes");
        let store = sled_store(&dir, image::Options::default());
        let found = store.open().unwrap();
        let FoundImage::Intact(intact) = found else { panic!("{found:?}") };
        assert!(intact.registry.dataset().records == model.image.records);
    }
}

#[tokio::test]
async fn no_other_user_may_read_the_files() {
    let (temp, _) = filled(TestRng::new(), 30, 10).await;
    let mut seen = 0;
    let mut left = vec![temp.path().join("registry"), temp.path().join("snapshot")];
    while let Some(path) = left.pop() {
        let mode = platform::files::mode(&path);
        assert_eq!(mode, if path.is_dir() { 0o700 } else { 0o600 }, "{}", path.display());
        left.extend(if path.is_dir() {
            files::list(&RealDisk, &path).unwrap()
        } else {
            Vec::new()
        });
        seen += 1;
    }
    assert!(seen >= 6, "registry, blobs, conf, db, snapshot, one snapshot file");
}

#[tokio::test]
async fn a_check_reports_and_changes_nothing() {
    let (temp, _) = filled(TestRng::new(), 60, 20).await;
    make_log(temp.path()).await;
    let before = contents(temp.path());
    let report = check(temp.path()).unwrap();
    assert!(!report.is_damaged());
    let text = report.to_string();
    assert!(text.contains("through entry 59") && text.contains("through entry 20"), "{text}");
    assert!(text.contains("raft log: whole, no entries, "), "{text}");
    assert_eq!(contents(temp.path()), before, "the check wrote");

    assert!(report.covers(20) && report.covers(59));
    assert!(!report.covers(60), "an entry would be missing between image and log");

    fs::write(temp.path().join("registry/conf"), "rubbish, and more of it").unwrap();
    let report = check(temp.path()).unwrap();
    assert_matches!(report.image, Finding::Discardable { .. }, "{report}");
    assert!(report.covers(20) && !report.covers(21));
    assert!(!report.is_damaged() && report.to_string().contains("nothing is lost"), "{report}");

    fs::write(snapshot_file(temp.path()), "rubbish").unwrap();
    let report = check(temp.path()).unwrap();
    assert!(report.is_damaged() && !report.to_string().contains("nothing is lost"), "{report}");

    let _held = DataDir::open(temp.path(), NODE, None).unwrap();
    assert_matches!(check(temp.path()), Err(StorageError::Locked { .. }));
}

/// sled writes even when it only opens, so the image must wait until the log is accepted.
#[tokio::test]
async fn a_start_that_the_log_refuses_changes_nothing() {
    let dir = copy_of(&golden::folder().join("data"));
    let log = dir.path().join("raft/00000000000000000000.wal");
    let mut bytes = fs::read(&log).unwrap();
    bytes[700] ^= 1;
    fs::write(&log, bytes).unwrap();
    let before = contents(dir.path());
    let ((effects, _brought_about), (faults, _)) = (mpsc::channel(1), fault::channel());
    let opened = Stores::open(dir.path(), NODE, None, effects, &Metrics::new(), &faults);
    assert_matches!(opened, Err(StorageError::Log(LogError::Damaged { .. })));
    assert_eq!(contents(dir.path()), before);
}

/// Replaces the placeholder file in `raft/` with a real log that holds a vote.
async fn make_log(path: &Path) {
    fs::remove_file(path.join("raft/log")).unwrap();
    let identity = data_dir::read_identity(&RealDisk, path).unwrap().unwrap();
    let options = LogOptions {
        dir: path.join("raft"),
        cluster_id: identity.log_id(),
        expect_existing: false,
        metrics: Metrics::new(),
        faults: fault::channel().0,
    };
    let mut log = LogStore::open(options).unwrap();
    log.save_vote(&Vote::new_committed(1, NODE.0)).await.unwrap();
}

/// Returns the contents of every file under a directory.
fn contents(path: &Path) -> BTreeMap<std::path::PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for inner in files::list(&RealDisk, path).unwrap() {
        if inner.is_dir() {
            all.extend(contents(&inner));
        } else {
            all.insert(inner.clone(), fs::read(&inner).unwrap());
        }
    }
    all
}
