//! File helpers on top of [`Disk`]: atomic replacement, sequential reads and writes, and errors
//! that name the file.

use std::{
    io::{self, BufReader, Read, Write},
    ops::Deref,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use super::{Access, Disk, DiskFile};
pub(in crate::storage) use crate::storage::fault::failed;
use crate::{
    base::clock,
    storage::{StorageError, fault::DiskFault},
};

/// Reads the first `bytes_max` bytes of a file, or all if it is shorter; `None` if it is missing.
pub(in crate::storage) fn read(
    disk: &dyn Disk,
    path: &Path,
    bytes_max: usize,
) -> Result<Option<Vec<u8>>, DiskFault> {
    let file = match disk.open(path, Access::Read) {
        Ok(file) => file,
        Err(fault) if fault.source.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(fault) => return Err(fault),
    };
    let mut bytes = Vec::new();
    Cursor::new(&*file)?
        .take(bytes_max as u64)
        .read_to_end(&mut bytes)
        .map_err(failed("read", path))?;
    Ok(Some(bytes))
}

/// Opens a file or a pipe that the user named. `missing` is the error message if it does not exist.
pub(in crate::storage) fn open_named(
    disk: &dyn Disk,
    path: &Path,
    missing: &'static str,
) -> Result<BufReader<Box<dyn Read>>, StorageError> {
    disk.open_stream(path).map(BufReader::new).map_err(|fault| {
        match fault.source.kind() == io::ErrorKind::NotFound {
            true => StorageError::Unfit { path: path.to_path_buf(), what: missing },
            false => fault.into(),
        }
    })
}

/// Creates an empty file, replacing any leftover of an interrupted attempt.
pub(in crate::storage) fn create_draft(
    disk: &dyn Disk,
    path: &Path,
) -> Result<Arc<dyn DiskFile>, DiskFault> {
    disk.remove(path)?;
    disk.create(path)
}

/// Creates an output file, and fails instead of overwriting an existing file.
pub(in crate::storage) fn create_new(
    disk: &dyn Disk,
    path: &Path,
) -> Result<Arc<dyn DiskFile>, StorageError> {
    disk.create(path).map_err(|fault| {
        let is_taken = fault.source.kind() == io::ErrorKind::AlreadyExists;
        if is_taken { is_there(path) } else { fault.into() }
    })
}

/// Returns the error for an output file that already exists.
pub(in crate::storage) fn is_there(path: &Path) -> StorageError {
    let what = "exists already, and nothing is overwritten; name another file";
    StorageError::Unfit { path: path.to_path_buf(), what }
}

/// Writes a whole file so that after a crash it holds either the old or the new contents.
pub(in crate::storage) fn write_atomically(
    disk: &dyn Disk,
    path: &Path,
    bytes: &[u8],
) -> Result<(), DiskFault> {
    let draft = draft_of(path);
    let file = create_draft(disk, &draft)?;
    file.write_at(bytes, 0)?;
    file.sync()?;
    rename(disk, &draft, path)
}

/// Renames, and makes the new name durable.
pub(in crate::storage) fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), DiskFault> {
    disk.rename(from, to)?;
    disk.sync_dir(parent(to))
}

/// Returns the temporary name that a file has until it is complete.
pub(in crate::storage) fn draft_of(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    PathBuf::from(name)
}

/// Returns the directory that holds `path`.
pub(in crate::storage) fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        Some(_) | None => Path::new("."),
    }
}

/// Returns the sorted paths in a directory, or an empty list if the directory is missing.
pub(in crate::storage) fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>, DiskFault> {
    Ok(disk.names(dir)?.iter().map(|name| dir.join(name)).collect())
}

/// The size of the steps in which a large file is synced. One sync of the whole file could take
/// minutes, would delay the raft log's syncs, and would look like a hung disk.
#[derive(Clone, Copy, Debug)]
pub(in crate::storage) struct WritePace {
    /// Bytes between two syncs.
    pub(in crate::storage) bytes: u64,
    /// The pause after each sync.
    rest: Duration,
}

impl WritePace {
    /// Full speed, for writes during which the instance serves no clients.
    pub(in crate::storage) const FULL: Self = Self { bytes: 2 * 1024 * 1024, rest: Duration::ZERO };

    /// Throttled, for writes while clients are served. Each step uses the disk and the CPU for
    /// about as long as linking two clients takes, and then pauses for client requests. A snapshot
    /// of a million clients takes 160 steps.
    pub(in crate::storage) const GENTLE: Self =
        Self { bytes: 256 * 1024, rest: Duration::from_millis(8) };

    /// Returns how many bytes to write before the next sync. This step grows with the duration of
    /// the last sync. On a slow disk client requests are slow anyway, and small steps would take
    /// minutes.
    fn step_after(self, sync: Duration) -> u64 {
        let more = u128::from(self.bytes) * sync.as_millis() / Self::GENTLE.rest.as_millis();
        self.bytes.saturating_add(more.try_into().unwrap_or(u64::MAX)).min(Self::FULL.bytes)
    }
}

/// Reads or writes a file sequentially from its start. Errors omit the path, because the caller
/// adds it with more context.
#[derive(Debug)]
pub(in crate::storage) struct Cursor<F> {
    file: F,
    at: u64,
    size: u64,
    /// The offset at which the next sync is due.
    sync_at: u64,
    pace: WritePace,
}

impl<F: Deref<Target: DiskFile>> Cursor<F> {
    /// Creates a cursor at the beginning.
    pub(in crate::storage) fn new(file: F) -> Result<Self, DiskFault> {
        let (pace, size) = (WritePace::FULL, file.size()?);
        Ok(Self { file, at: 0, size, sync_at: pace.bytes, pace })
    }

    /// Sets how often writes sync and pause.
    pub(in crate::storage) fn paced(self, pace: WritePace) -> Self {
        Self { sync_at: pace.bytes, pace, ..self }
    }
}

impl<F: Deref<Target: DiskFile>> Read for Cursor<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.size - self.at).unwrap_or(usize::MAX);
        let length = buffer.len().min(left);
        self.file.read_at(&mut buffer[..length], self.at).map_err(|fault| fault.source)?;
        self.at += length as u64;
        Ok(length)
    }
}

impl<F: Deref<Target: DiskFile>> Write for Cursor<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(bytes, self.at).map_err(|fault| fault.source)?;
        self.at += bytes.len() as u64;
        if self.at >= self.sync_at {
            let began = clock::now();
            self.file.sync().map_err(|fault| fault.source)?;
            self.sync_at = self.at + self.pace.step_after(clock::now() - began);
            thread::sleep(self.pace.rest);
        }
        self.size = self.size.max(self.at);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttled_write_steps_grow_on_a_slow_disk() {
        let kib = |pace: WritePace, ms| pace.step_after(Duration::from_millis(ms)) / 1024;
        let syncs = [0, 7, 14, 50, 500, u64::MAX];
        assert_eq!(syncs.map(|ms| kib(WritePace::GENTLE, ms)), [256, 480, 704, 1856, 2048, 2048]);
        assert_eq!(syncs.map(|ms| kib(WritePace::FULL, ms)), [2048; 6]);
    }
}
