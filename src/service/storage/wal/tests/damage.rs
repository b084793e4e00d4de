//! Damages the files of a cleanly closed log. In every case the log is either refused, or it opens
//! with every entry and the vote. It never opens with less.

use std::{
    assert_matches,
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
};

use tempfile::TempDir;

use super::*;
use crate::{
    platform::files::{read_exact_at, write_all_at},
    storage::{
        RealDisk,
        sim_disk::TestRng,
        wal::frame::{FRAME_HEADER_BYTES, SEGMENT_HEADER_BYTES},
    },
};

/// Segments of 16 KiB, so that damaging 4 KiB in the middle of a segment hits several frames.
const MEDIUM: Sizes = Sizes {
    segment_bytes: 16 << 10,
    ahead_bytes: 0,
    drain_bytes: 4 << 10,
    frame_bytes: 1 << 10,
    ..SMALL
};

/// Segments of 16 KiB, which are preallocated with zeros in steps of 2 KiB.
const FILLED: Sizes = Sizes { ahead_bytes: 2 << 10, ..MEDIUM };

/// A closed log in a temporary directory, and its expected contents.
struct Fixture {
    root: TempDir,
    model: Model,
    segments: Vec<PathBuf>,
    sizes: Sizes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Refused,
    Whole,
}

impl Fixture {
    /// Creates a log of several segments, whose oldest entries are purged. It has one truncation
    /// within the last segment and another across two segments. Its last acknowledged write is a
    /// vote.
    async fn new() -> Self {
        Self::sized(MEDIUM).await
    }

    async fn sized(sizes: Sizes) -> Self {
        let root = TempDir::new().unwrap();
        let dir = root.path().join("raft");
        let options = options(&dir, false).0;
        let mut store = LogStore::open_on(Arc::new(RealDisk), options, sizes).unwrap();
        let mut model = Model::default();
        let grow = async |store: &mut LogStore, model: &mut Model, term, count: u64| {
            for number in 0..count {
                let size = 100 + 7 * usize::try_from(number % 40).unwrap();
                let new = vec![entry(term, model.end(), size), entry(term, model.end() + 1, 9)];
                append(store, new.clone()).await.unwrap();
                model.entries.extend(new);
            }
        };
        grow(&mut store, &mut model, 1, 180).await;
        let purged = model.entries[150].log_id;
        store.purge(purged).await.unwrap();
        model.purge(purged);
        model.truncate(model.end() - 70);
        store.truncate_after(model.last()).await.unwrap();
        grow(&mut store, &mut model, 2, 130).await;
        model.truncate(model.end() - 2);
        store.truncate_after(model.last()).await.unwrap();
        grow(&mut store, &mut model, 3, 4).await;
        model.vote = Some(Vote::new(4, 1));
        store.save_vote(&model.vote.unwrap()).await.unwrap();
        grow(&mut store, &mut model, 3, 3).await;
        model.vote = Some(Vote::new_committed(9, 1));
        store.save_vote(&model.vote.unwrap()).await.unwrap();
        drop(store);
        let segments: Vec<_> = files(&dir).into_keys().filter(|path| is_segment(path)).collect();
        let segments: Vec<_> =
            segments.iter().map(|path| path.file_name().unwrap().into()).collect();
        assert!(segments.len() >= 4, "{segments:?}");
        Self { root, model, segments, sizes }
    }

    /// Returns a copy of the log's directory, to be damaged.
    fn copy(&self) -> TempDir {
        let copy = TempDir::new_in(self.root.path()).unwrap();
        for (path, bytes) in files(&self.root.path().join("raft")) {
            fs::write(copy.path().join(path.file_name().unwrap()), bytes).unwrap();
        }
        copy
    }

    /// Damages a copy of the log, and returns whether the copy is refused or opens with all its
    /// data.
    async fn judge(&self, what: &str, damage: impl FnOnce(&Path)) -> Verdict {
        let copy = self.copy();
        damage(copy.path());
        let before = files(copy.path());
        let checked = LogStore::check(copy.path(), CLUSTER);
        assert_eq!(files(copy.path()), before, "{what}: checking changes nothing");
        let opened =
            LogStore::open_on(Arc::new(RealDisk), options(copy.path(), true).0, self.sizes);
        assert_eq!(checked.is_ok(), opened.is_ok(), "{what}: {checked:?} {opened:?}");
        let mut store = match opened {
            Ok(store) => store,
            Err(error @ LogError::Damaged { .. }) => {
                assert_eq!(files(copy.path()), before, "{what}: a refused log is left alone");
                assert!(error.to_string().contains("new node id"), "the way out is named");
                return Verdict::Refused;
            }
            Err(error @ LogError::Io(_)) => panic!("{what}: {error}"),
        };
        let mut model = self.model.clone();
        assert_eq!(Model::of(&mut store).await.unwrap(), model, "{what}");
        // The repaired log must accept appends, and keep them across another restart.
        let new = entry(10, model.end(), 100);
        append(&mut store, vec![new.clone()]).await.unwrap();
        model.entries.push(new);
        drop(store);
        let healed = LogStore::check(copy.path(), CLUSTER).unwrap();
        assert!(!healed.one_state_copy_stale && healed.torn_bytes == 0, "{what}: {healed:?}");
        let mut store =
            LogStore::open_on(Arc::new(RealDisk), options(copy.path(), true).0, self.sizes)
                .unwrap();
        assert_eq!(Model::of(&mut store).await.unwrap(), model, "{what}, healed");
        Verdict::Whole
    }

    async fn assert_verdict(&self, verdict: Verdict, what: &str, damage: impl FnOnce(&Path)) {
        assert_eq!(self.judge(what, damage).await, verdict, "{what}");
    }
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "wal")
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

fn flip(path: &Path, byte: u64, mask: u8) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut old = [0];
    read_exact_at(&file, &mut old, byte).unwrap();
    write_all_at(&file, &[old[0] ^ mask], byte).unwrap();
}

fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    let file = OpenOptions::new().write(true).open(path).unwrap();
    write_all_at(&file, bytes, offset).unwrap();
}

fn size(path: &Path) -> u64 {
    fs::metadata(path).unwrap().len()
}

fn cut(path: &Path, new_size: u64) {
    OpenOptions::new().write(true).open(path).unwrap().set_len(new_size).unwrap();
}

fn add(path: &Path, bytes: &[u8]) {
    overwrite(path, size(path), bytes);
}

fn last_frame(path: &Path) -> u64 {
    *frame_starts(path).last().unwrap()
}

fn frame_starts(path: &Path) -> Vec<u64> {
    let bytes = fs::read(path).unwrap();
    let mut starts = vec![SEGMENT_HEADER_BYTES];
    loop {
        let start = starts[starts.len() - 1];
        let length: [u8; 4] = bytes[start + 4..start + 8].try_into().unwrap();
        let next = start + FRAME_HEADER_BYTES + u32::from_le_bytes(length) as usize;
        if next == bytes.len() {
            return starts.iter().map(|start| *start as u64).collect();
        }
        starts.push(next);
    }
}

#[tokio::test]
async fn an_undamaged_log_is_whole() {
    let fixture = Fixture::new().await;
    fixture.assert_verdict(Verdict::Whole, "nothing", |_| {}).await;
}

#[tokio::test]
async fn damage_inside_any_segment_is_refused() {
    use Verdict::Refused;
    let fixture = Fixture::new().await;
    let first_frame = SEGMENT_HEADER_BYTES as u64;
    for name in &fixture.segments {
        let at = |dir: &Path| dir.join(name);
        let what = |damage: &str| format!("{}: {damage}", name.display());
        for byte in [0, 8, 12, 28, 44, 52, 60] {
            let damage = |dir: &Path| flip(&at(dir), byte, 1);
            fixture.assert_verdict(Refused, &what(&format!("segment header {byte}")), damage).await;
        }
        for frame in [false, true] {
            let offset = |path: &Path| if frame { last_frame(path) } else { first_frame };
            for byte in 4..8 {
                let damage = |dir: &Path| flip(&at(dir), offset(&at(dir)) + byte, 0x80);
                fixture
                    .assert_verdict(Refused, &what(&format!("length byte {byte}")), damage)
                    .await;
            }
            let damage = |dir: &Path| flip(&at(dir), offset(&at(dir)) + 60, 4);
            fixture.assert_verdict(Refused, &what("payload"), damage).await;
            let damage = |dir: &Path| flip(&at(dir), offset(&at(dir)) + 38, 4);
            fixture.assert_verdict(Refused, &what("header checksum"), damage).await;
        }
        let zero = |dir: &Path| {
            let length = size(&at(dir)).min(4096);
            overwrite(&at(dir), (size(&at(dir)) - length) / 2, &vec![0; length as usize]);
        };
        fixture.assert_verdict(Refused, &what("4 KiB zeroed"), zero).await;
        let cut_tail =
            |bytes: u64| move |dir: &Path| cut(&dir.join(name), size(&dir.join(name)) - bytes);
        fixture.assert_verdict(Refused, &what("1 B cut"), cut_tail(1)).await;
        fixture.assert_verdict(Refused, &what("1000 B cut"), cut_tail(1000)).await;
        let cut_frame = |dir: &Path| cut(&at(dir), last_frame(&at(dir)));
        fixture.assert_verdict(Refused, &what("last frame cut"), cut_frame).await;
        let halve = |dir: &Path| cut(&at(dir), size(&at(dir)) / 2);
        fixture.assert_verdict(Refused, &what("cut in half"), halve).await;
        let empty = |dir: &Path| cut(&at(dir), 0);
        fixture.assert_verdict(Refused, &what("emptied"), empty).await;
        let delete = |dir: &Path| fs::remove_file(at(dir)).unwrap();
        fixture.assert_verdict(Refused, &what("deleted"), delete).await;
    }
}

#[tokio::test]
async fn missing_foreign_and_duplicate_files_are_refused() {
    use Verdict::Refused;
    let fixture = Fixture::new().await;
    let other = Fixture::new().await;
    let [first, .., last] = &fixture.segments[..] else { panic!() };
    let delete_segments = |dir: &Path| {
        for name in &fixture.segments {
            fs::remove_file(dir.join(name)).unwrap();
        }
    };
    fixture.assert_verdict(Refused, "all segments deleted", delete_segments).await;
    let delete_all = |dir: &Path| {
        delete_segments(dir);
        fs::remove_file(dir.join("state")).unwrap();
    };
    fixture.assert_verdict(Refused, "everything deleted", delete_all).await;
    let no_state = |dir: &Path| fs::remove_file(dir.join("state")).unwrap();
    fixture.assert_verdict(Refused, "state deleted", no_state).await;

    for name in &fixture.segments {
        let stranger = other.root.path().join("raft").join(name);
        assert!(stranger.exists(), "both stores have been through the same");
        let swap = |dir: &Path| fs::copy(&stranger, dir.join(name)).map(drop).unwrap();
        fixture.assert_verdict(Refused, "segment of another store", swap).await;
    }
    let stranger = other.root.path().join("raft/state");
    let swap = |dir: &Path| fs::copy(&stranger, dir.join("state")).map(drop).unwrap();
    fixture.assert_verdict(Refused, "state of another store", swap).await;
    let exchange = |dir: &Path| {
        let bytes = fs::read(dir.join(first)).unwrap();
        fs::copy(dir.join(last), dir.join(first)).unwrap();
        fs::write(dir.join(last), bytes).unwrap();
    };
    fixture.assert_verdict(Refused, "two segments exchanged", exchange).await;
    for name in ["00000000000000099999.wal", "00000000000000000003.wal", "7.wal", "copy of 7.wal"] {
        let copy = |dir: &Path| fs::copy(dir.join(last), dir.join(name)).map(drop).unwrap();
        fixture.assert_verdict(Refused, &format!("copied as {name}"), copy).await;
    }
}

#[tokio::test]
async fn one_damaged_copy_of_the_state_is_healed_and_two_are_refused() {
    use Verdict::{Refused, Whole};
    let fixture = Fixture::new().await;
    let state = |dir: &Path| dir.join("state");
    for byte in [0, 9, 13, 16, 30, 60] {
        let one = |dir: &Path| flip(&state(dir), byte, 1);
        fixture.assert_verdict(Whole, &format!("first copy, byte {byte}"), one).await;
        let two = |dir: &Path| flip(&state(dir), 4096 + byte, 1);
        fixture.assert_verdict(Whole, &format!("second copy, byte {byte}"), two).await;
        let both = |dir: &Path| {
            one(dir);
            two(dir);
        };
        fixture.assert_verdict(Refused, &format!("both copies, byte {byte}"), both).await;
    }
    for byte in [0, 8, 17] {
        let mark = |dir: &Path| flip(&state(dir), 8192 + byte, 1);
        fixture.assert_verdict(Whole, &format!("watermark, byte {byte}"), mark).await;
    }
    let halve = |dir: &Path| cut(&state(dir), size(&state(dir)) / 2);
    fixture.assert_verdict(Whole, "state cut in half", halve).await;
    fixture.assert_verdict(Refused, "state emptied", |dir| cut(&state(dir), 0)).await;
    let zero = |dir: &Path| overwrite(&state(dir), 0, &[0; 4096]);
    fixture.assert_verdict(Whole, "first copy zeroed", zero).await;
}

#[tokio::test]
async fn the_torn_end_of_an_interrupted_write_is_cut() {
    use Verdict::Whole;
    let fixture = Fixture::new().await;
    let last = |dir: &Path| dir.join(fixture.segments.last().unwrap());
    for garbage in [&[0][..], &[0; 5000], &[0xff; 39], b"EMFR and more that looks like a header"] {
        let append = |dir: &Path| add(&last(dir), garbage);
        fixture.assert_verdict(Whole, "garbage behind the end", append).await;
    }
    // A crash leaves either a truncated frame, or a frame of full length with partly wrong
    // contents.
    let copy = fixture.copy();
    let mut store =
        LogStore::open_on(Arc::new(RealDisk), options(copy.path(), true).0, MEDIUM).unwrap();
    let old_size = size(&last(copy.path()));
    append(&mut store, vec![entry(9, fixture.model.end(), 200)]).await.unwrap();
    drop(store);
    let frame = fs::read(last(copy.path())).unwrap().split_off(usize::try_from(old_size).unwrap());
    for there in [1, FRAME_HEADER_BYTES - 1, FRAME_HEADER_BYTES, frame.len() - 1] {
        let part = |dir: &Path| add(&last(dir), &frame[..there]);
        fixture.assert_verdict(Whole, &format!("{there} bytes of a frame"), part).await;
        let hole = |dir: &Path| {
            let mut torn = frame.clone();
            torn[there - 1] ^= 1;
            add(&last(dir), &torn);
        };
        fixture.assert_verdict(Whole, &format!("a frame torn at {there}"), hole).await;
    }
}

/// Preallocated zeros are a clean end of the log, and a torn write among them is truncated. But
/// zeros in place of an acknowledged frame are corruption.
#[tokio::test]
async fn preallocated_zeros_end_the_log_and_zeroed_frames_are_refused() {
    use Verdict::{Refused, Whole};
    let fixture = Fixture::sized(FILLED).await;
    let name = fixture.segments.last().unwrap();
    let end = {
        let bytes = fs::read(fixture.root.path().join("raft").join(name)).unwrap();
        bytes.iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1
    };
    let last = |dir: &Path| dir.join(name);
    assert!(size(&last(&fixture.root.path().join("raft"))) >= end + 1000, "zeros are there");
    let summary = LogStore::check(&fixture.root.path().join("raft"), CLUSTER).unwrap();
    assert_eq!(summary.torn_bytes, 0);
    fixture.assert_verdict(Whole, "nothing", |_| {}).await;
    for there in [1, 39, 40, 500] {
        // The last bytes of a frame may be zeros too.
        let torn = |dir: &Path| overwrite(&last(dir), end + 100 + there, b"EMFR");
        fixture.assert_verdict(Whole, "a write that was not finished", torn).await;
        let cut_zeros = |dir: &Path| cut(&last(dir), end + 50 + there);
        fixture.assert_verdict(Whole, "fewer zeros", cut_zeros).await;
        let zeroed = |dir: &Path| overwrite(&last(dir), end - there, &vec![0; there as usize]);
        fixture.assert_verdict(Refused, "zeros over a frame", zeroed).await;
    }
    for closed in &fixture.segments[..fixture.segments.len() - 1] {
        let zeros = |dir: &Path| add(&dir.join(closed), &[0; 100]);
        fixture.assert_verdict(Refused, "zeros behind a closed segment", zeros).await;
    }
}

/// Every sync updates the watermark (the log's synced length in the state file), but a power cut
/// may leave it stale. Later frames then prove that earlier frames were durable. Only the loss of
/// the very last frames is indistinguishable from an unacknowledged write.
#[tokio::test]
async fn the_watermark_and_later_frames_vouch_for_a_frame() {
    let fixture = Fixture::new().await;
    let copy = fixture.copy();
    let reopen = || LogStore::open_on(Arc::new(RealDisk), options(copy.path(), true).0, MEDIUM);
    let mut store = reopen().unwrap();
    let last = copy.path().join(fixture.segments.last().unwrap());
    let mut ends = vec![size(&last)];
    for number in 0..3 {
        append(&mut store, vec![entry(9, fixture.model.end() + number, 50)]).await.unwrap();
        ends.push(size(&last));
    }
    drop(store);
    // The synced length in the state file covers the last frame, so truncating that frame is
    // detected.
    let whole = fs::read(&last).unwrap();
    for end in [ends[3] - 1, ends[3] - 60, ends[2], ends[1]] {
        cut(&last, end);
        assert_matches!(reopen(), Err(LogError::Damaged { .. }), "{end}");
        fs::write(&last, &whole).unwrap();
    }
    overwrite(&copy.path().join("state"), 8192, &[0; 20]);
    for start in &ends[..2] {
        flip(&last, start + 50, 1);
        assert_matches!(reopen(), Err(LogError::Damaged { offset, .. }) if offset == *start);
        flip(&last, start + 50, 1);
    }
    flip(&last, ends[2] + 50, 1);
    assert_eq!(reopen().unwrap().last(), Some(log_id(9, fixture.model.end() + 1)));
}

/// Two copies of a log diverge. Then a segment or a frame is copied from the second into the first.
#[tokio::test]
async fn parts_of_another_history_of_the_same_log_are_refused() {
    let fixture = Fixture::new().await;
    let ways = [fixture.copy(), fixture.copy()];
    for (number, way) in (20..).zip(&ways) {
        let options = options(way.path(), true).0;
        let mut store = LogStore::open_on(Arc::new(RealDisk), options, MEDIUM).unwrap();
        for index in fixture.model.end()..fixture.model.end() + 120 {
            append(&mut store, vec![entry(number, index, 300)]).await.unwrap();
        }
    }
    let names = |way: &TempDir| files(way.path()).into_keys().filter(|path| is_segment(path));
    let [one, other] = [&ways[0], &ways[1]].map(|way| names(way).collect::<Vec<_>>());
    let refused = |what: &str| {
        let opened = LogStore::open_on(Arc::new(RealDisk), options(ways[0].path(), true).0, MEDIUM);
        assert_matches!(opened, Err(LogError::Damaged { .. }), "{what}");
    };
    let [.., middle, last] = &one[..] else { panic!() };
    let [.., other_middle, other_last] = &other[..] else { panic!() };
    assert_eq!(middle.file_name(), other_middle.file_name());

    let before = fs::read(middle).unwrap();
    fs::copy(other_middle, middle).unwrap();
    refused("a segment");
    fs::write(middle, before).unwrap();

    let second = frame_starts(last)[1] as usize;
    let third = frame_starts(last)[2] as usize;
    assert_eq!(frame_starts(last), frame_starts(other_last));
    overwrite(last, second as u64, &fs::read(other_last).unwrap()[second..third]);
    refused("a frame");
}

#[tokio::test]
#[ignore = "slow"]
async fn random_damage_is_refused_or_healed_and_never_silent() {
    const DAMAGES: u64 = 300;
    let only = std::env::var("EMNETCHAIN_TEST_SEED").ok().and_then(|seed| seed.parse().ok());
    let seeds = only.map_or(0..DAMAGES, |seed: u64| seed..seed + 1);
    let fixtures = [Fixture::new().await, Fixture::sized(FILLED).await];
    let mut verdicts = BTreeMap::new();
    for seed in seeds {
        let mut rng = TestRng::from_seed(seed);
        let what = format!("replay with EMNETCHAIN_TEST_SEED={seed}");
        let fixture = &fixtures[(seed % 2) as usize];
        let verdict = fixture.judge(&what, |dir| damage_at_random(dir, &mut rng)).await;
        *verdicts.entry(verdict).or_insert(0) += 1;
    }
    if only.is_none() {
        assert!(
            verdicts[&Verdict::Refused] > 150 && verdicts[&Verdict::Whole] > 20,
            "{verdicts:?}"
        );
    }
}

fn damage_at_random(dir: &Path, rng: &mut TestRng) {
    let paths: Vec<_> = files(dir).into_keys().collect();
    let path = &paths[usize::try_from(rng.under(paths.len() as u64)).unwrap()];
    let length = size(path);
    match rng.under(8) {
        0 | 1 => flip(path, rng.under(length), 1 << rng.under(8)),
        2 => {
            let start = rng.under(length);
            let count = 1 + rng.under((length - start).min(4096));
            overwrite(path, start, &vec![0; usize::try_from(count).unwrap()]);
        }
        3 => cut(path, length - 1 - rng.under(length.min(2000))),
        4 => {
            let count = 1 + rng.under(16);
            let start = rng.under(length.saturating_sub(count));
            let bytes: Vec<_> = (0..count).map(|_| rng.next().to_le_bytes()[0]).collect();
            overwrite(path, start, &bytes);
        }
        5 => {
            let bytes: Vec<_> =
                (0..1 + rng.under(200)).map(|_| rng.next().to_le_bytes()[0]).collect();
            add(path, &bytes);
        }
        6 => fs::remove_file(path).unwrap(),
        _ => {
            // Simulate a misdirected write: copy up to 512 bytes to another offset of the file.
            let bytes = fs::read(path).unwrap();
            let (from, to) = (rng.under(length), rng.under(length));
            let end = (from + 512).min(length);
            overwrite(
                path,
                to,
                &bytes[usize::try_from(from).unwrap()..usize::try_from(end).unwrap()],
            );
        }
    }
}
