//! Tests the storage guarantees with synthetic records. A model remembers the registry after every
//! entry, and a registry that is loaded from disk must equal the model at the same entry.

mod backup;
mod crash;
mod damage;
mod fixtures;
mod golden;
mod guard;
mod hangs;
mod machine;
mod power;
mod round_trip;
mod snapshots;

use std::{
    collections::BTreeMap,
    fs,
    net::{IpAddr, Ipv4Addr},
    path::Path,
    sync::{Arc, Mutex},
};

use openraft::{type_config::alias::CommittedLeaderIdOf, vote::RaftLeaderId as _};
use tempfile::TempDir;

use super::{
    DataDir, FoundImage, ImageProgress, ImageStore as _, LogEnds, LogGuard, RealDisk,
    RunningDigest, SnapshotInbox, StorageError,
    fault::{self, FaultReporter, FaultWatch},
    image::{self, DirtyPages, ImageNotifier, SledStore},
    snapshot::{self, SnapshotDir, SnapshotSurvey},
    start::{self, Restored},
};
use crate::{
    base::ids::{
        ChainName, HeadAddr, Incarnation, InstanceId, PeerId, RepairId, SessionId, Socket, Source,
        TailAddr, Timestamp,
    },
    fuzz::TestRng,
    registry::{
        Answer, Caller, Client, ConnectionState, Dataset, Past, Peer, PendingRequest, Record,
        Request, Serial, Side,
    },
    storage::raft_types::{LogId, SnapshotMeta, TypeConfig},
    telemetry::metrics::Metrics,
};

const NODE: InstanceId = InstanceId(1);

/// A registry that changes randomly with each entry, and all its past states.
struct Model {
    random: TestRng,
    image: Dataset,
    at: SnapshotMeta,
    /// The registry after each entry; `None` is before the first.
    history: BTreeMap<Option<u64>, Dataset>,
}

impl Model {
    fn new(random: TestRng) -> Self {
        let image = Dataset::default();
        let history = BTreeMap::from([(None, image.clone())]);
        Self { random, image, at: SnapshotMeta::default(), history }
    }

    /// Simulates an entry that adds, changes and removes a few records. Returns the input for the
    /// image writer.
    fn step(&mut self) -> Step {
        let index = self.at.last_log_id.map_or_default(|last| last.index + 1);
        let mut changed = Vec::new();
        for _ in 0..self.random.under(6) {
            let fresh = self.image.meta.next_serial;
            let (serial, record) = match self.random.under(4) {
                0 if fresh.0 > 0 => (Serial(self.random.under(fresh.0)), None),
                1 if fresh.0 > 0 => {
                    (Serial(self.random.under(fresh.0)), Some(record(&mut self.random)))
                }
                _ => {
                    self.image.meta.next_serial.0 += 1;
                    (fresh, Some(record(&mut self.random)))
                }
            };
            match record {
                Some(record) => drop(self.image.records.insert(serial, record)),
                None => drop(self.image.records.remove(serial)),
            }
            changed.push(serial);
        }
        self.image.meta.now = Timestamp(index * 10);
        self.at.last_log_id = Some(log_id(index));
        self.history.insert(Some(index), self.image.clone());
        Step { image: self.image.clone(), at: self.at.clone(), changed }
    }

    /// Asserts that the restored registry equals the model's state at the same entry.
    #[track_caller]
    fn assert_was(&self, restored: &Restored, context: &str) {
        let index = restored.at.last_log_id.map(|last| last.index);
        let was = self.history.get(&index);
        // Avoid `assert_eq`, which would print two whole registries.
        assert!(was == Some(restored.registry.dataset()), "{context}: wrong at entry {index:?}");
    }
}

/// The registry after an entry, and the records that the entry changed.
struct Step {
    image: Dataset,
    at: SnapshotMeta,
    changed: Vec<Serial>,
}

fn log_id(index: u64) -> LogId {
    LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(1, NODE.0), index)
}

fn ends(purged: Option<u64>, last: u64) -> LogEnds {
    LogEnds { purged: purged.map(log_id), last: Some(log_id(last)) }
}

/// Returns an EMNet entry whose address is `bytes` bytes long.
fn peer(bytes: usize, until: Timestamp) -> Peer {
    Peer {
        id: PeerId(7),
        source: Source::of([192, 0, 2, 1].into()),
        address: "p".repeat(bytes),
        until,
        #[cfg(feature = "test-rules")]
        made_by: None,
    }
}

/// Returns a random record.
fn record(random: &mut TestRng) -> Record {
    let socket = |random: &mut TestRng| {
        let [a, b, c, ..] = random.next().to_be_bytes();
        Socket::parse(&format!("10.{a}.{b}.{c}:{}", 1 + random.under(65535))).unwrap()
    };
    let source = Source::of(IpAddr::V4(Ipv4Addr::from(random.next() as u32)));
    let until = Timestamp(random.under(1 << 40));
    // Repair ids must be unique, because requests with the same id would be paired.
    let id = "r".repeat(1 + random.under(480) as usize) + &random.next().to_string();
    let id = RepairId(id.into());
    let session = SessionId {
        instance: InstanceId(random.under(5)),
        incarnation: Incarnation(random.under(9)),
        connection: random.next(),
    };
    let request =
        if random.under(2) == 0 { Request::Connect } else { Request::Reconnect(id.clone()) };
    let ask = PendingRequest {
        session,
        number: Serial(0),
        since: Timestamp(1),
        until,
        request,
        line: ConnectionState::HalfClosed,
        past: Past::New,
    };
    match random.under(4) {
        0 => Record::Peer(peer(200, until)),
        1 => Record::Answer(Answer {
            id,
            socket: socket(random).endpoint(),
            source,
            partner: socket(random),
            until,
        }),
        2 => Record::Caller(Caller { socket: socket(random), source, ask }),
        _ => Record::Client(Client {
            chain: ChainName("c".into()),
            kind: <_>::default(),
            head: HeadAddr(socket(random)),
            tail: TailAddr(socket(random)),
            source,
            joined: until,
            refreshed: until,
            session,
            is_marked: false,
            is_abandoned: false,
            head_side: Side::Asking(Arc::new(ask)),
            tail_side: Side::Paired { partner: socket(random).into(), since: until },
        }),
    }
}

/// Returns a data directory with something in `raft/`, as if the log were open.
fn new_dir() -> (TempDir, DataDir) {
    let temp = tempfile::tempdir().unwrap();
    let dir = DataDir::open(temp.path(), NODE, None).unwrap();
    fs::create_dir(dir.raft_dir()).unwrap();
    fs::write(dir.raft_dir().join("log"), "entries").unwrap();
    (temp, dir)
}

/// A running image writer, without a state machine.
struct Writing {
    followed: Arc<Mutex<(Step, DirtyPages)>>,
    bell: ImageNotifier,
    progress: ImageProgress,
    faults: FaultWatch,
}

impl Writing {
    /// Starts the writer for a restored registry, as [`super::StateMachine::open`] does.
    fn begin(dir: &DataDir, restored: Restored, options: image::Options) -> Self {
        let (reporter, faults): (FaultReporter, FaultWatch) = fault::channel();
        let Restored { registry, at, image, .. } = restored;
        let metrics = Metrics::new();
        let unsaved = DirtyPages::new(image.is_some(), metrics.image_given_up.clone());
        let last = at.last_log_id;
        let step = Step { image: registry.dataset().clone(), at, changed: Vec::new() };
        let followed = Arc::new(Mutex::new((step, unsaved)));
        let shared = Arc::clone(&followed);
        let source = Box::new(move || {
            let (step, unsaved) = &mut *shared.lock().unwrap();
            unsaved.take(&step.image, &step.at, RunningDigest::of(&step.image).tally())
        });
        let store = Arc::new(sled_store(dir, options));
        let start = image::Start {
            path: dir.registry_dir(),
            disk: Arc::clone(dir.disk()),
            lock: dir.lock(),
            pulse: dir.pulses().image.clone(),
            store,
            image,
            at: last,
            source,
        };
        let (bell, progress) = image::spawn(start, &metrics, &reporter).unwrap();
        Self { followed, bell, progress, faults }
    }

    /// Lets the writer know of one more entry.
    fn follow(&self, step: Step) {
        let (followed, unsaved) = &mut *self.followed.lock().unwrap();
        *followed = step;
        if unsaved.note(followed.changed.iter().copied()) {
            self.bell.ring();
        }
    }

    /// Ends the writer and waits until it is done.
    async fn end(self) {
        let Self { bell, mut progress, faults, .. } = self;
        drop(bell);
        soon(progress.ended()).await;
        assert!(faults.current().is_none(), "{:?}", faults.current());
    }
}

/// Awaits a future, and panics after a minute, which is ample even on a busy machine.
async fn soon<T>(what: impl Future<Output = T>) -> T {
    let bound = std::time::Duration::from_secs(60);
    tokio::time::timeout(bound, what).await.expect("it came within a minute")
}

/// Returns the image of a directory, kept in sled.
fn sled_store(dir: &DataDir, options: image::Options) -> SledStore {
    SledStore::new(Arc::new(RealDisk), &dir.registry_dir(), dir.seal(), options)
}

/// Reads the snapshots of a directory.
fn survey(dir: &DataDir) -> Result<SnapshotSurvey, StorageError> {
    snapshot::survey(&**dir.disk(), dir.path(), dir.cluster_id())
}

/// Loads the registry from the directory, as startup does.
fn restore(dir: &DataDir, log: LogEnds) -> Result<Restored, StorageError> {
    let store = Arc::new(sled_store(dir, image::Options::default()));
    start::restore(dir, log, survey(dir)?, store, &LogGuard::default())
}

/// Returns a directory with an image of `entries` entries, and a snapshot through index `covered`.
async fn filled(random: TestRng, entries: u64, covered: u64) -> (TempDir, Model) {
    filled_by(Model::new(random), entries, covered).await
}

/// Returns a directory with an image of `entries` entries that `model` generates, and a snapshot
/// through index `covered`. [`filled`] calls this with a new model.
async fn filled_by(mut model: Model, entries: u64, covered: u64) -> (TempDir, Model) {
    let (temp, mut dir) = new_dir();
    let writing =
        Writing::begin(&dir, restore(&dir, LogEnds::default()).unwrap(), image::Options::default());
    for index in 0..entries {
        writing.follow(model.step());
        if index == covered {
            let snapshots = SnapshotDir::open(&dir, None).unwrap();
            snapshots.write(&model.at, &model.image).unwrap();
        }
    }
    writing.end().await;
    dir.mark_initialised(None).unwrap();
    (temp, model)
}

/// Returns a copy of a data directory that can be damaged.
fn copy_of(path: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    image::dirs::copy(path, copy.path()).unwrap();
    copy
}
