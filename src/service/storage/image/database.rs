//! Writes batches of records to the sled database of the image, and syncs it.

use std::{
    collections::BTreeMap,
    fmt,
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use super::{dirs, panics::QuietDb};
use crate::{
    base::{codec, ids::ClusterId},
    platform,
    storage::{
        disk::files::{self, failed},
        fault::DiskFault,
        image_store::{ImagePage, OpenImage, Stamp},
    },
};

/// The version number of the layout of keys and values that [`super`] describes.
pub(super) const FORMAT: u32 = 5;

/// Longer values are split into pieces of this size. sled moves a leaf of 128 KiB into `blobs/`,
/// which it never syncs, and a leaf may briefly hold 19 values.
const PIECE_BYTES_MAX: usize = 6 * 1024;

/// The size of sled's page cache. It can be small, because the image is read only once, and most
/// writes go to keys near the previous write.
const CACHE_BYTES: u64 = 4 * 1024 * 1024;

pub(super) const RECORD_PREFIX: u8 = b'R';

/// The key of the stamp, which holds the image's log position, record count and digest.
pub(super) const STAMP: [u8; 1] = *b"S";

/// The keys whose values are split into several pieces, and the number of pieces of each value.
pub(super) type LongValues = BTreeMap<Vec<u8>, u8>;

/// Syncs the data file; tests substitute it to verify that it is called.
pub(in crate::storage) type SyncFn = Arc<dyn Fn(&File) -> io::Result<()> + Send + Sync>;

/// Options that tests change.
#[derive(Clone)]
pub(in crate::storage) struct Options {
    /// The timeout for `open`; 5 million records take about 30 seconds on a slow disk.
    pub(in crate::storage) open_deadline: Duration,
    /// The function that syncs the data file.
    pub(in crate::storage) sync: SyncFn,
}

impl Default for Options {
    fn default() -> Self {
        Self { open_deadline: Duration::from_secs(120), sync: Arc::new(platform::sync::sync_data) }
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("open_deadline", &self.open_deadline)
            .finish_non_exhaustive()
    }
}

/// An image that is open in sled.
pub(super) struct Database {
    db: QuietDb,
    /// Our own handle on sled's data file.
    data: File,
    path: PathBuf,
    cluster: ClusterId,
    sync: SyncFn,
    /// The values in the tree that take several pieces.
    long: LongValues,
}

impl OpenImage for Database {
    fn write(&mut self, pages: &[ImagePage], stamp: Option<&Stamp>) -> Result<(), DiskFault> {
        let mut batch = sled::Batch::default();
        for ImagePage { number, bytes } in pages {
            self.put(&mut batch, &record_key(*number), bytes);
        }
        if let Some(stamp) = stamp {
            self.stamp(&mut batch, stamp);
        }
        self.db.apply_batch(batch).map_err(into_io).map_err(failed("write", &self.path))
    }

    /// Flushes sled's buffers to the kernel, and then syncs the file, which also flushes the
    /// drive's cache. Without that sync a power cut loses everything since the file system's last
    /// commit, and sled does not notice.
    fn flush(&mut self) -> Result<(), DiskFault> {
        self.db.flush().map_err(into_io).map_err(failed("flush", &self.path))?;
        (self.sync)(&self.data).map_err(failed("sync", &self.path))
    }

    fn bytes(&self) -> u64 {
        self.data.metadata().map_or_default(|metadata| metadata.len())
    }
}

impl Database {
    /// Wraps an open sled database. Restricts its files to their owner, syncs its directories, and
    /// opens a separate handle for syncing the data file.
    pub(super) fn around(
        db: sled::Db,
        path: &Path,
        cluster: ClusterId,
        options: &Options,
        long: LongValues,
    ) -> Result<Self, DiskFault> {
        dirs::make_private(path)?;
        for dir in [path, files::parent(path)] {
            platform::files::sync_dir(dir).map_err(failed("sync", dir))?;
        }
        let data_path = path.join("db");
        let data = File::options().read(true).write(true).open(&data_path);
        Ok(Self {
            db: db.into(),
            data: data.map_err(failed("open", &data_path))?,
            path: path.to_path_buf(),
            cluster,
            sync: Arc::clone(&options.sync),
            long,
        })
    }

    fn stamp(&mut self, batch: &mut sled::Batch, stamp: &Stamp) {
        let body = codec::append(&(self.cluster, stamp), FORMAT.to_le_bytes().to_vec());
        let mut bytes = crc32fast::hash(&body).to_le_bytes().to_vec();
        bytes.extend(body);
        self.put(batch, &STAMP, &bytes);
    }

    /// Replaces the value of a key; an empty value removes it.
    fn put(&mut self, batch: &mut sled::Batch, key: &[u8], bytes: &[u8]) {
        let pieces = bytes.chunks(PIECE_BYTES_MAX);
        let count = u8::try_from(pieces.len()).expect("no page or stamp is as long as 2 MiB");
        for (number, piece) in (0..count).zip(pieces) {
            batch.insert(piece_key(key, number), piece);
        }
        let before = match count {
            0 | 1 => self.long.remove(key),
            2.. => self.long.insert(key.to_vec(), count),
        };
        for stale in count..before.unwrap_or(1) {
            batch.remove(piece_key(key, stale));
        }
    }
}

/// Returns the sled key of a page, which is a group of up to 16 records.
pub(in crate::storage) fn record_key(page: u64) -> [u8; 9] {
    let mut key = [RECORD_PREFIX; 9];
    key[1..].copy_from_slice(&page.to_be_bytes());
    key
}

/// Returns the key of a piece of the value at `key`. Piece 0 uses `key` itself, and later pieces
/// append their number, so that they sort directly after it.
pub(super) fn piece_key(key: &[u8], piece: u8) -> Vec<u8> {
    let number = (piece > 0).then_some(piece);
    key.iter().copied().chain(number).collect()
}

/// Returns sled's configuration. Background flushing is off, because the writer flushes and syncs.
pub(super) fn sled_config(path: &Path) -> sled::Config {
    sled::Config::new().path(path).flush_every_ms(None).cache_capacity(CACHE_BYTES)
}

pub(super) fn into_io(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => error,
        error @ (sled::Error::CollectionNotFound(_)
        | sled::Error::Unsupported(_)
        | sled::Error::ReportableBug(_)
        | sled::Error::Corruption { .. }) => io::Error::other(error.to_string()),
    }
}
