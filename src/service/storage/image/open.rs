//! Opens and verifies an image. sled may panic, hang, or return stale or empty data; these become
//! [`FoundImage::Damaged`] or [`FoundImage::Hung`].

use std::{
    fs::File,
    io,
    iter::{self, Peekable},
    num::NonZero,
    ops::Bound,
    panic::{self, AssertUnwindSafe},
    path::Path,
    sync::mpsc,
    thread,
};

use super::{
    database::{
        Database, FORMAT, LongValues, Options, RECORD_PREFIX, STAMP, into_io, record_key,
        sled_config,
    },
    dirs,
    panics::{panic_text, quiet_thread},
};
use crate::{
    base::{
        codec::{self, Newer},
        ids::ClusterId,
    },
    platform,
    registry::{Dataset, Record, Registry, Rules, Serial, Table},
    storage::{
        StorageError,
        error::Unusable,
        fault::failed,
        file_lock::FileLock,
        image_store::{FoundImage, Intact, Stamp, Tally, read_page},
    },
};

/// The maximum number of threads that read the image. More threads only contend inside sled.
const SCANS_MAX: usize = 8;

/// Opens an image, reads all of it and compares it with the record count and digest in its stamp.
pub(super) fn open(
    path: &Path,
    cluster: ClusterId,
    options: &Options,
) -> Result<FoundImage, StorageError> {
    if !path.exists() {
        return Ok(FoundImage::Absent);
    }
    if let Some(what) = dirs::find_oversized(path) {
        return Ok(FoundImage::Damaged(what));
    }
    let (sender, receiver) = mpsc::channel();
    let (owned_path, owned_options) = (path.to_path_buf(), options.clone());
    quiet_thread()
        .spawn(move || {
            let load = || load(&owned_path, cluster, &owned_options);
            // The receiver may have timed out, and then nobody needs the result.
            let _ = sender.send(panic::catch_unwind(AssertUnwindSafe(load)));
        })
        .map_err(failed("start a thread to open", path))?;
    Ok(match receiver.recv_timeout(options.open_deadline) {
        Ok(Ok(Ok(intact))) => FoundImage::Intact(Box::new(intact)),
        Ok(Ok(Err(unusable))) => FoundImage::Damaged(unusable.damage(path)?),
        Ok(Err(panic)) => FoundImage::Damaged(format!("sled panicked: {}", panic_text(&*panic))),
        Err(_) => FoundImage::Hung,
    })
}

fn load(path: &Path, cluster: ClusterId, options: &Options) -> Result<Intact, Unusable> {
    await_release(path).map_err(Unusable::Io)?;
    let db = sled_config(path).open().map_err(unusable)?;
    let blobs = dirs::list(&path.join("blobs"))?;
    if !blobs.is_empty() {
        return Err(Unusable::Damaged("blobs/ holds files, which are never synced".into()));
    }
    let scan = scan(&db)?;
    let (found, stamp) = read_stamp(scan.stamp.as_deref().unwrap_or_default())?;
    if found != cluster {
        return Err(Unusable::Foreign { found, expected: cluster });
    }
    if stamp.meta.rules > Rules::NEWEST {
        return Err(Newer { found: stamp.meta.rules.0, newest: codec::NEWEST }.into());
    }
    if stamp.tally != scan.tally {
        let (found, said) = (scan.tally.records, stamp.tally.records);
        let what = format!("{found} records, where {said} were written");
        return Err(Unusable::Damaged(what));
    }
    let image = Dataset { meta: stamp.meta, records: scan.records };
    let registry =
        Registry::from_dataset(image).map_err(|error| Unusable::Damaged(error.to_string()))?;
    let image = Database::around(db, path, cluster, options, scan.long);
    let image = Box::new(image.map_err(|fault| Unusable::Io(fault.source))?);
    Ok(Intact { image, at: stamp.at, registry, tally: scan.tally })
}

/// Waits until sled's data file is unlocked. sled's threads may hold the lock briefly after the
/// database is dropped, and opening would then fail. No other process can hold that lock, because
/// this process has locked the data directory.
fn await_release(path: &Path) -> io::Result<()> {
    match File::open(path.join("db")) {
        Ok(data) => FileLock::acquire(data).map(drop),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// The contents of the sled tree, or of a key range in it.
#[derive(Default)]
struct Scan {
    records: Table<Record>,
    tally: Tally,
    stamp: Option<sled::IVec>,
    long: LongValues,
}

/// A value that was reassembled from its pieces.
struct TreeValue {
    key: sled::IVec,
    bytes: sled::IVec,
    pieces: u8,
}

impl TreeValue {
    /// Returns whether this pair is the next piece.
    fn continues_with(&self, pair: &sled::Result<(sled::IVec, sled::IVec)>) -> bool {
        let key = pair.as_ref().ok().and_then(|(key, _)| key.strip_prefix(&*self.key));
        key == Some(&[self.pieces])
    }
}

/// Puts the pieces of long values together.
struct TreeValues(Peekable<sled::Iter>);

impl Iterator for TreeValues {
    type Item = sled::Result<TreeValue>;

    fn next(&mut self) -> Option<Self::Item> {
        let (key, bytes) = match self.0.next()? {
            Ok(first) => first,
            Err(error) => return Some(Err(error)),
        };
        let mut value = TreeValue { key, bytes, pieces: 1 };
        while let Some(Ok((_, piece))) = self.0.next_if(|next| value.continues_with(next)) {
            value.bytes = [value.bytes, piece].concat().into();
            value.pieces = value.pieces.saturating_add(1);
        }
        Some(Ok(value))
    }
}

/// A range of keys.
type Range = (Bound<[u8; 9]>, Bound<[u8; 9]>);

/// Reads the whole tree in parallel, with one thread per CPU, up to `SCANS_MAX`.
fn scan(db: &sled::Db) -> Result<Scan, Unusable> {
    let parts = thread::available_parallelism().map_or(1, NonZero::get).min(SCANS_MAX);
    let ranges = ranges(db, parts as u64)?;
    thread::scope(|scope| {
        let start = |range| {
            quiet_thread().spawn_scoped(scope, move || scan_range(db, range)).map_err(Unusable::Io)
        };
        let threads = ranges.into_iter().map(start).collect::<Result<Vec<_>, _>>()?;
        let mut whole = Scan::default();
        for thread in threads {
            let part = thread.join().unwrap_or_else(|panic| panic::resume_unwind(panic))?;
            whole.records.append(part.records);
            whole.tally.append(part.tally);
            whole.long.extend(part.long);
            whole.stamp = part.stamp.or(whole.stamp);
        }
        Ok(whole)
    })
}

/// Splits the keys into ranges with about equal spans of page numbers. The stamp sorts after all
/// records, so all its pieces are in the last range.
fn ranges(db: &sled::Db, parts: u64) -> Result<Vec<Range>, Unusable> {
    let number = |pair: sled::Result<Option<(sled::IVec, sled::IVec)>>| -> Result<u64, Unusable> {
        let pair = pair.map_err(unusable)?;
        let page = pair.and_then(|(key, _)| key.get(1..9)?.try_into().ok());
        Ok::<_, Unusable>(page.map_or_default(u64::from_be_bytes))
    };
    let (first, last) = (number(db.first())?, number(db.get_lt(STAMP))?);
    let step = last.saturating_sub(first) / parts + 1;
    let cuts = (1..parts).map(|part| record_key(first.saturating_add(step * part)));
    let cuts: Vec<_> = cuts.collect();
    let starts = iter::once(Bound::Unbounded).chain(cuts.iter().copied().map(Bound::Included));
    let ends = cuts.iter().copied().map(Bound::Excluded).chain([Bound::Unbounded]);
    Ok(starts.zip(ends).collect())
}

fn scan_range(db: &sled::Db, range: Range) -> Result<Scan, Unusable> {
    let mut scan = Scan::default();
    let mut fault = None;
    let pages = TreeValues(db.range(range).peekable())
        .map_while(|value| scan.take(value).map_err(|unusable| fault = Some(unusable)).ok());
    let records = pages.flatten().collect();
    match fault {
        Some(unusable) => Err(unusable),
        None => Ok(Scan { records, ..scan }),
    }
}

impl Scan {
    /// Decodes a page, adds its records to the tally, and returns them. If the value is the stamp,
    /// stores it and returns no records.
    fn take(&mut self, value: sled::Result<TreeValue>) -> Result<Vec<(Serial, Record)>, Unusable> {
        let TreeValue { key, bytes, pieces } = value.map_err(unusable)?;
        if pieces > 1 {
            self.long.insert(key.to_vec(), pieces);
        }
        match (key.split_first(), key.last_chunk()) {
            (Some((&RECORD_PREFIX, [_, _, _, _, _, _, _, _])), Some(number)) => {
                Ok(read_page(u64::from_be_bytes(*number), &bytes, &mut self.tally)?)
            }
            _ if *key == STAMP => {
                self.stamp = Some(bytes);
                Ok(Vec::new())
            }
            _ => Err(Unusable::Damaged(format!("key {:02x?} is of no known kind", &*key))),
        }
    }
}

fn read_stamp(bytes: &[u8]) -> Result<(ClusterId, Stamp), Unusable> {
    let damaged = |what: &str| Unusable::Damaged(what.into());
    let Some((check, body)) = bytes.split_first_chunk() else {
        return Err(damaged("it holds no stamp: never finished, or lost"));
    };
    if crc32fast::hash(body) != u32::from_le_bytes(*check) {
        return Err(damaged("the checksum of its stamp does not match"));
    }
    let (format, body) = body.split_first_chunk().ok_or_else(|| damaged("its stamp is cut"))?;
    let format = u32::from_le_bytes(*format);
    if format != FORMAT {
        let what = format!("format {format}, where this version knows {FORMAT}");
        return Err(Unusable::Damaged(what));
    }
    Ok(codec::decode(body)?)
}

/// Classifies a sled error as either an IO failure, such as a full disk, or corrupt data.
fn unusable(error: sled::Error) -> Unusable {
    use io::ErrorKind::{
        FileTooLarge, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull,
    };
    let error = into_io(error);
    let full = matches!(error.kind(), FileTooLarge | QuotaExceeded | StorageFull);
    let refused_by_system = full
        || matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem)
        || platform::files::is_of_the_system(&error);
    if refused_by_system {
        Unusable::Io(error)
    } else {
        Unusable::Damaged(format!("sled cannot open it: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_failing_disk_is_not_taken_for_a_damaged_image() {
        use io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem, StorageFull};
        let kinds = [PermissionDenied, ReadOnlyFilesystem, StorageFull].map(io::Error::from);
        for error in kinds.into_iter().chain([platform::files::a_failure()]) {
            let error = unusable(sled::Error::Io(error));
            assert_matches!(error, Unusable::Io(_));
        }
        let error = unusable(sled::Error::Io(io::ErrorKind::UnexpectedEof.into()));
        assert_matches!(error, Unusable::Damaged(_));
        let error = unusable(sled::Error::Corruption { at: None, bt: () });
        assert_matches!(error, Unusable::Damaged(_));
    }
}
