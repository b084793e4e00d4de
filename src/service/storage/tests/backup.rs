//! Tests backups, and the clusters that are restored from them.

use std::assert_matches;

use openraft::{
    EntryPayload,
    storage::{IOFlushed, RaftLogStorage as _, RaftStateMachine as _},
    type_config::TypeConfigExt as _,
};
use tokio::sync::mpsc;

use super::*;
use crate::{
    base::ids::{OrphanAddr, Source},
    registry::{Command, Proposal, Registry},
    storage::{
        self, RealDisk, Stores,
        disk::files,
        raft_types::{Entry, Member},
    },
};

const ENTRIES: u64 = 60;
const NEW_NODE: InstanceId = InstanceId(9);

/// Returns a test entry. Entries 0 to 2 start instances, entry 3 is a RECONNECT that never finds a
/// partner, and each later entry is a join.
pub(super) fn entry(index: u64) -> Entry {
    let instance = InstanceId(1 + index % 3);
    let session = SessionId { instance, incarnation: Incarnation(1), connection: index };
    let socket = |port: u64| Socket::parse(&format!("10.0.0.1:{}", 1000 + port)).unwrap();
    let source = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
    let (head, tail) = (HeadAddr(socket(2 * index)), TailAddr(socket(2 * index + 1)));
    let command = match index {
        0..3 => Command::Start { instance, incarnation: Incarnation(1) },
        3 => {
            let (id, orphan) = (RepairId("alone".into()), OrphanAddr(socket(0)));
            Command::Reconnect { session, source: Source::of(source), id, orphan }
        }
        _ => Command::Connect {
            session,
            source: Source::of(source),
            chain: ChainName("".into()),
            head,
            tail,
        },
    };
    let proposal = Proposal { at: Timestamp(index), batch: None, commands: vec![command] };
    Entry { log_id: log_id(index), payload: EntryPayload::Normal(proposal) }
}

/// Returns the registry after all entries.
fn expected() -> Registry {
    registry_of(entry)
}

fn registry_of(entry: fn(u64) -> Entry) -> Registry {
    let mut registry = Registry::default();
    for index in 0..ENTRIES {
        let EntryPayload::Normal(proposal) = entry(index).payload else { continue };
        registry.apply(&proposal);
    }
    registry
}

/// Returns a data directory with all entries in its log, of which the first `applied` were applied.
async fn directory(applied: u64) -> TempDir {
    directory_of(entry, applied).await
}

async fn directory_of(entry: fn(u64) -> Entry, applied: u64) -> TempDir {
    let temp = tempfile::tempdir().unwrap();
    let (sender, mut effects) = mpsc::channel(1000);
    let (faults, _) = fault::channel();
    let stores = Stores::open(temp.path(), NODE, None, sender, &Metrics::new(), &faults).unwrap();
    let Stores { mut log, mut machine, mut image, view, .. } = stores;
    let (flushed, answer) = TypeConfig::oneshot();
    log.append((0..ENTRIES).map(entry), IOFlushed::signal(flushed)).await.unwrap();
    answer.await.unwrap().unwrap();
    let entries = (0..applied).map(|index| Ok((entry(index), None)));
    machine.apply(futures_util::stream::iter(entries)).await.unwrap();
    drop((machine, log, view));
    soon(image.ended()).await;
    effects.close();
    temp
}

/// Returns the contents of every file under a directory.
pub(super) fn contents(path: &Path) -> BTreeMap<std::path::PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in files::list(&RealDisk, path).unwrap() {
        if path.is_dir() {
            found.extend(contents(&path));
        } else {
            found.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    found
}

fn member() -> Member {
    Member::at("here:1")
}

#[tokio::test]
async fn entries_that_only_the_log_has_are_in_the_backup() {
    let room = tempfile::tempdir().unwrap();
    for applied in [0, 20, ENTRIES] {
        let dir = directory(applied).await;
        let before = contents(dir.path());
        let file = room.path().join(format!("{applied}.backup"));
        let backup = storage::backup(dir.path(), &file).unwrap();
        assert_eq!(backup.applied, Some(ENTRIES - 1));
        assert_eq!((backup.clients, backup.links), (ENTRIES - 4, ENTRIES - 5));
        assert!(contents(dir.path()) == before, "a backup changes nothing");
        let bytes = fs::read(&file).unwrap();
        let error = storage::backup(dir.path(), &file).unwrap_err();
        assert_matches!(error, StorageError::Unfit { .. }, "{error}");
        assert_eq!(fs::read(&file).unwrap(), bytes, "nothing is overwritten");

        let new = room.path().join(format!("{applied}.new"));
        let restored = storage::restore(&file, &new, NEW_NODE, member()).unwrap();
        assert_eq!(restored.backup, backup);
        assert_founded(&new).await;
    }
}

#[tokio::test]
async fn backup_and_restore_count_alike_if_linked_clients_are_cut_off() {
    /// In the last two entries, the neighbours of clients 11 and 12 report them.
    fn with_a_lost_pair(index: u64) -> Entry {
        let mut entry = entry(index);
        let port = match ENTRIES - index {
            2 => 1000 + 2 * 10,
            1 => 1000 + 2 * 13 + 1,
            _ => return entry,
        };
        let EntryPayload::Normal(proposal) = &mut entry.payload else { unreachable!() };
        let Command::Connect { session, source, .. } = proposal.commands[0] else { unreachable!() };
        let id = RepairId(port.to_string().into());
        let orphan = OrphanAddr(Socket::parse(&format!("10.0.0.1:{port}")).unwrap());
        proposal.at = Timestamp(600_000);
        proposal.commands = vec![Command::Reconnect { session, source, id, orphan }, Command::Tick];
        entry
    }

    let (dir, room) = (directory_of(with_a_lost_pair, 0).await, tempfile::tempdir().unwrap());
    let (file, new) = (room.path().join("it.backup"), room.path().join("new"));
    let backup = storage::backup(dir.path(), &file).unwrap();
    assert_eq!(storage::restore(&file, &new, NEW_NODE, member()).unwrap().backup, backup);

    let totals = registry_of(with_a_lost_pair).totals();
    assert_eq!((totals.cut_off, totals.links + 1), (2, backup.links));
}

#[tokio::test]
async fn a_received_backup_is_verified_or_discarded() {
    let room = tempfile::tempdir().unwrap();
    let dir = directory(ENTRIES).await;
    let [sent, taken] = ["sent", "taken"].map(|name| room.path().join(name));
    let made = storage::backup(dir.path(), &sent).unwrap();
    let bytes = fs::read(&sent).unwrap();
    let receive = |bytes: &[u8]| {
        let mut draft = storage::BackupDraft::create(&taken)?;
        bytes.chunks(100).try_for_each(|some| draft.write(some))?;
        draft.finish()
    };
    for cut in [0, 1, bytes.len() / 2, bytes.len() - 1] {
        let error = receive(&bytes[..cut]).unwrap_err();
        assert_matches!(error, StorageError::Damaged { .. }, "{error}");
    }
    assert_eq!(fs::read_dir(room.path()).unwrap().count(), 1, "nothing is left of those");
    assert_eq!(receive(&bytes).unwrap(), made);
    assert_eq!(fs::read(&taken).unwrap(), bytes);
    // An existing file is never overwritten, even if it was created after the draft.
    assert_matches!(receive(&bytes), Err(StorageError::Unfit { .. }));
    fs::remove_file(&taken).unwrap();
    let mut late = storage::BackupDraft::create(&taken).unwrap();
    late.write(&bytes).unwrap();
    fs::write(&taken, "a person's letters").unwrap();
    assert_matches!(late.finish(), Err(StorageError::Unfit { .. }));
    assert_eq!(fs::read(&taken).unwrap(), b"a person's letters");
    assert_eq!(fs::read_dir(room.path()).unwrap().count(), 2);
}

/// Asserts that a restored directory has all the data and a single voter, and that the requests of
/// old sessions expire after the resume grace.
async fn assert_founded(dir: &Path) {
    let (sender, _effects) = mpsc::channel(1000);
    let (faults, _) = fault::channel();
    let stores = Stores::open(dir, NEW_NODE, None, sender, &Metrics::new(), &faults).unwrap();
    let Stores { log, mut machine, view, .. } = stores;
    let (applied, members) = machine.applied_state().await.unwrap();
    let applied = applied.unwrap();
    assert_eq!((applied.index, applied.committed_leader_id().term), (ENTRIES, 2));
    assert_eq!((log.purged(), log.last()), (Some(applied), Some(applied)));
    let restored = Member { store: Some(log.store()), ..member() };
    assert_eq!(members.nodes().collect::<Vec<_>>(), [(&NEW_NODE.0, &restored)]);
    assert_eq!(members.voter_ids().collect::<Vec<_>>(), [NEW_NODE.0]);

    let mut registry = view.read(Clone::clone);
    assert_eq!(registry.totals(), expected().totals());
    assert_eq!(registry.totals().asks, 2, "the tip and the caller wait");
    let grace_ends = registry.now().plus_ms(registry.policy().resume_grace_ms);
    registry.apply(&Proposal { at: grace_ends, batch: None, commands: vec![Command::Tick] });
    assert_eq!(registry.totals().asks, 0, "no client is waited for longer than the grace");
    assert_eq!(registry.totals().links, expected().totals().links);
}

#[tokio::test]
async fn restore_detects_any_damage_to_a_backup() {
    let mut random = TestRng::new();
    let dir = directory(ENTRIES).await;
    let room = tempfile::tempdir().unwrap();
    let (file, new) = (room.path().join("it.backup"), room.path().join("new"));
    storage::backup(dir.path(), &file).unwrap();
    let whole = fs::read(&file).unwrap();
    for round in 0..400 {
        let mut bytes = whole.clone();
        let at = random.under(bytes.len() as u64) as usize;
        match round % 3 {
            0 => bytes.truncate(at),
            1 => bytes.extend(&whole[at..]),
            _ => bytes[at] ^= 1 << random.under(8),
        }
        fs::write(&file, &bytes).unwrap();
        let error = storage::restore(&file, &new, NEW_NODE, member()).unwrap_err();
        assert_eq!(error.exit_code(), 78, "{error}");
        assert!(error.to_string().contains("it.backup"), "{error}");
        assert!(!new.exists(), "nothing is made before all of it is read");
    }
}

#[tokio::test]
async fn restore_overwrites_nothing_and_a_partial_restore_is_refused() {
    let dir = directory(ENTRIES).await;
    let room = tempfile::tempdir().unwrap();
    let (file, new) = (room.path().join("it.backup"), room.path().join("new"));
    storage::backup(dir.path(), &file).unwrap();
    for (from, to) in [(&file, dir.path()), (&file, &file), (&room.path().join("no"), &new)] {
        let error = storage::restore(from, to, NEW_NODE, member()).unwrap_err();
        assert_matches!(error, StorageError::Unfit { .. }, "{error}");
        assert_eq!(error.exit_code(), 2);
    }
    storage::restore(&file, &new, NEW_NODE, member()).unwrap();
    fs::remove_file(new.join("identity.json")).unwrap();
    let error = DataDir::open(&new, NEW_NODE, None).unwrap_err();
    assert_matches!(error, StorageError::Damaged { .. }, "{error}");
}

#[tokio::test]
async fn a_refused_directory_is_never_started_and_can_still_be_backed_up() {
    let dir = directory(ENTRIES).await;
    storage::refuse(dir.path(), "it is an older copy").unwrap();
    for (text, told) in [(None, "it is an older copy"), (Some(""), "restore a backup")] {
        text.inspect(|text| fs::write(dir.path().join("REFUSED"), text).unwrap());
        let error = DataDir::open(dir.path(), NODE, None).unwrap_err();
        assert!(error.exit_code() == 78 && error.to_string().contains(told), "{error}");
        let report = storage::check(dir.path()).unwrap();
        assert!(report.is_damaged() && report.to_string().contains(told), "{report}");
    }
    let room = tempfile::tempdir().unwrap();
    let backup = storage::backup(dir.path(), &room.path().join("it.backup")).unwrap();
    assert_eq!(backup.applied, Some(ENTRIES - 1));
    // A restore that is interrupted leaves the marker file, and no identity.
    fs::remove_file(dir.path().join("identity.json")).unwrap();
    let error = storage::check(dir.path()).unwrap_err();
    assert_matches!(error, StorageError::Refused { .. }, "{error}");
}

#[tokio::test]
async fn a_snapshot_is_a_backup() {
    let (base, model) = filled(TestRng::new(), 50, 30).await;
    let [snapshot] = &files::list(&RealDisk, &base.path().join("snapshot")).unwrap()[..] else {
        panic!()
    };
    let room = tempfile::tempdir().unwrap();
    let new = room.path().join("new");
    let restored = storage::restore(snapshot, &new, NEW_NODE, member()).unwrap();
    assert_eq!(restored.backup.applied, Some(30));
    let dir = DataDir::open(&new, NEW_NODE, None).unwrap();
    let found = restore(&dir, ends(Some(31), 31)).unwrap();
    let mut upgraded = Registry::from_dataset(model.history[&Some(30)].clone()).unwrap();
    let commands = vec![Command::UpgradeRules { rules: crate::registry::Rules::NEWEST }];
    upgraded.apply(&Proposal { at: upgraded.now(), batch: None, commands });
    assert!(found.registry.dataset().records == upgraded.dataset().records);
    assert_ne!(dir.cluster_id(), DataDir::open(base.path(), NODE, None).unwrap().cluster_id());
}

#[tokio::test]
async fn backup_refuses_a_locked_directory_or_missing_entries() {
    let dir = directory(ENTRIES).await;
    let room = tempfile::tempdir().unwrap();
    let (file, new) = (room.path().join("it.backup"), room.path().join("new"));
    storage::backup(dir.path(), &file).unwrap();
    fs::remove_file(&file).unwrap();
    // A directory that is in use is left alone.
    let held = DataDir::open(dir.path(), NODE, None).unwrap();
    let error = storage::backup(dir.path(), &file).unwrap_err();
    assert_matches!(error, StorageError::Locked { .. }, "{error}");
    drop(held);
    // The backup fails if the log was purged, and there is neither an image nor a snapshot.
    storage::backup(dir.path(), &file).unwrap();
    storage::restore(&file, &new, NEW_NODE, member()).unwrap();
    fs::remove_dir_all(new.join("snapshot")).unwrap();
    let other = room.path().join("other.backup");
    let error = storage::backup(&new, &other).unwrap_err();
    assert_eq!(error.exit_code(), 78, "{error}");
    assert!(error.to_string().contains("begins after entry 60"), "{error}");
    assert!(!other.exists(), "half a backup is removed");
}
