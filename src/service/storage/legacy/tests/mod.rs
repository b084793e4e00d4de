//! Tests the migration on files that version 0.2.0 wrote (`tests/fixtures/v0.2.0/README.md`).

mod cluster;
mod damage;
mod power;
mod replay;

use std::{
    fs,
    path::{Path, PathBuf},
};

use tokio::sync::mpsc;

use super::{OldDirectory, load_backup};
use crate::{
    base::ids::InstanceId,
    registry::{Record, Registry},
    storage::{
        Access, Disk, RealDisk, StorageError, Stores, disk::files, fault, sim_disk::SimDisk,
        snapshot,
    },
    telemetry::metrics::Metrics,
};

/// Returns the path of a fixture. `EMNETCHAIN_LEGACY_FIXTURES` can name a folder of larger
/// fixtures.
fn fixture(name: &str) -> PathBuf {
    let kept = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/v0.2.0");
    std::env::var_os("EMNETCHAIN_LEGACY_FIXTURES").map_or(kept, PathBuf::from).join(name)
}

/// Returns a disk that holds fixtures, each at its own name below the root. Images are left out.
fn disk_with(names: &[&str]) -> SimDisk {
    let disk = SimDisk::new(1);
    for name in names {
        for part in ["", "raft", "snapshot"] {
            let (from, to) = (fixture(name).join(part), Path::new("/").join(name).join(part));
            disk.create_dir(&to).unwrap();
            for file in files::list(&RealDisk, &from).unwrap().iter().filter(|it| it.is_file()) {
                write(&disk, &to.join(file.file_name().unwrap()), &fs::read(file).unwrap());
            }
        }
    }
    disk.copy()
}

fn write(disk: &SimDisk, path: &Path, bytes: &[u8]) {
    files::write_atomically(disk, path, bytes).unwrap();
}

/// Opens a directory as an instance does.
fn start(disk: &SimDisk, dir: &str, node: u64) -> Result<Stores, StorageError> {
    let (effects, faults) = (mpsc::channel(1).0, fault::channel().0);
    let (dir, node) = (Path::new(dir), InstanceId(node));
    Stores::open_on(disk.share(), dir, node, None, effects, &Metrics::new(), &faults)
}

/// Exports directories into the file `/export`; returns the directory that was chosen.
fn export(disk: &SimDisk, dirs: &[&str]) -> Result<PathBuf, StorageError> {
    let dirs: Vec<_> = dirs.iter().map(PathBuf::from).collect();
    let (header, image, from) = super::export(disk, &dirs)?;
    let file = files::create_draft(disk, Path::new("/export"))?;
    snapshot::fill(&*file, &header, &image.records, files::WritePace::FULL)?;
    file.sync()?;
    disk.sync_dir(Path::new("/"))?;
    Ok(from)
}

fn import(disk: &SimDisk, dir: &str) -> Result<(), StorageError> {
    super::import(disk, Path::new("/export"), Path::new(dir)).map(drop)
}

/// Returns the records of a backup that 0.2.0 made of a directory, once all sessions have ended.
fn expected(backup: &str) -> Vec<Record> {
    let file = RealDisk.open_stream(&fixture(backup)).unwrap();
    let mut registry = load_backup(file).unwrap().registry;
    crate::storage::end_sessions::end_sessions(&mut registry);
    records(&registry)
}

fn records(registry: &Registry) -> Vec<Record> {
    registry.dataset().records.iter().map(|(_, record)| record.clone()).collect()
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, StorageError>, code: u8, words: &str) {
    let error = outcome.unwrap_err();
    assert!(error.exit_code() == code && error.to_string().contains(words), "{error}");
}
