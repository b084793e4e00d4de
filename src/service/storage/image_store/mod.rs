//! The interface to the image, the registry's on-disk copy for fast startup. Production uses sled.
//! Simulations use a fake that lags, loses unsynced writes, hangs or rolls back.

mod digest;
mod page;

use std::{fmt, path::PathBuf};

pub use digest::{RunningDigest, Tally, digest};
pub use page::ImagePage;
pub(super) use page::{number_of, numbers_in, read_page};

use serde::{Deserialize, Serialize};

use super::{StorageError, fault::DiskFault};
use crate::{
    registry::{Meta, Registry},
    storage::raft_types::SnapshotMeta,
};

/// The storage for one image.
pub trait ImageStore: Send + Sync + fmt::Debug {
    /// Opens and reads the whole image. An inconsistent image is reported as damaged.
    ///
    /// # Errors
    /// If the image belongs to another cluster, has a newer rules version, or cannot be read.
    fn open(&self) -> Result<FoundImage, StorageError>;

    /// Creates an empty image. The previous image is kept until [`Self::remove_superseded`].
    ///
    /// # Errors
    /// If the disk fails.
    fn replace(&self) -> Result<Box<dyn OpenImage>, DiskFault>;

    /// Removes the previous image that `replace` kept, even if the replacement was interrupted.
    ///
    /// # Errors
    /// If the disk fails.
    fn remove_superseded(&self) -> Result<(), DiskFault>;

    /// Moves a damaged image aside for inspection, and returns its new path. Only the latest
    /// damaged image is kept.
    ///
    /// # Errors
    /// If the disk fails.
    fn set_aside(&self) -> Result<PathBuf, DiskFault>;
}

/// An image that is open for writing. Only the image writer uses it.
pub trait OpenImage: Send {
    /// Overwrites pages, and in the same batch the stamp, which summarises the whole image. `None`
    /// leaves the stamp alone while a new image is filled. Without a stamp it counts as damaged.
    ///
    /// The caller stops at the first error.
    ///
    /// # Errors
    /// If the disk fails.
    fn write(&mut self, pages: &[ImagePage], stamp: Option<&Stamp>) -> Result<(), DiskFault>;

    /// Makes all earlier writes durable.
    ///
    /// # Errors
    /// If the disk fails. The caller must not retry, because the data may already be lost.
    fn flush(&mut self) -> Result<(), DiskFault>;

    /// Returns the image's size on disk, in bytes.
    fn bytes(&self) -> u64;
}

impl fmt::Debug for dyn OpenImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenImage").finish_non_exhaustive()
    }
}

/// A summary of the whole image. It is written with each batch, and verified when the image opens.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stamp {
    /// The log position of the registry.
    #[serde(with = "crate::storage::raft_codec")]
    pub at: SnapshotMeta,
    /// The registry's metadata, which is all its state outside the records.
    pub meta: Meta,
    /// The count and the digest of the records.
    pub tally: Tally,
}

/// The result of opening an image.
#[derive(Debug)]
pub enum FoundImage {
    /// There is no image.
    Absent,
    /// An image whose records match the count and the digest that were stored with them.
    Intact(Box<Intact>),
    /// The image is corrupt, for the given reason.
    Damaged(String),
    /// Opening timed out. A thread still holds the files.
    Hung,
}

/// An image whose records match the count and the digest that were stored with them.
#[derive(Debug)]
pub struct Intact {
    /// The image, for its writer.
    pub image: Box<dyn OpenImage>,
    /// The log position that the image reflects.
    pub at: SnapshotMeta,
    /// The registry at that position.
    pub registry: Registry,
    /// The count and the digest of the records.
    pub tally: Tally,
}
