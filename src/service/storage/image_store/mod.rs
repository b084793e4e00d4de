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
    /// Opens the image and reads all of it. What contradicts itself is not believed.
    ///
    /// # Errors
    /// If it is another cluster's, or the system refused to open it.
    fn open(&self) -> Result<FoundImage, StorageError>;

    /// Begins an empty image. The one before is kept beside it until
    /// [`Self::remove_superseded`].
    ///
    /// # Errors
    /// If the disk fails.
    fn replace(&self) -> Result<Box<dyn OpenImage>, DiskFault>;

    /// Removes what a replacement, finished or not, has superseded.
    ///
    /// # Errors
    /// If the disk fails.
    fn remove_superseded(&self) -> Result<(), DiskFault>;

    /// Moves a damaged image out of the way, for an operator to look into; returns where it is
    /// now. One is kept.
    ///
    /// # Errors
    /// If the disk fails.
    fn set_aside(&self) -> Result<PathBuf, DiskFault>;
}

/// An image that is written. Only its writer has it.
pub trait OpenImage: Send {
    /// Overwrites pages, and in the same batch writes the stamp of the resulting registry. An image
    /// without a stamp is ignored.
    ///
    /// The caller stops at the first error.
    ///
    /// # Errors
    /// If the disk fails.
    fn write(&mut self, pages: &[ImagePage], stamp: Option<&Stamp>) -> Result<(), DiskFault>;

    /// Makes durable all that was written.
    ///
    /// # Errors
    /// If the disk fails. It must not be tried again.
    fn flush(&mut self) -> Result<(), DiskFault>;

    /// Returns how many bytes it takes on disk.
    fn bytes(&self) -> u64;
}

impl fmt::Debug for dyn OpenImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenImage").finish_non_exhaustive()
    }
}

/// The summary in a batch of all that the image holds from then on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stamp {
    /// The log position of the registry.
    pub at: SnapshotMeta,
    /// The values beside its records.
    pub meta: Meta,
    /// The number of its records, and the digest over them.
    pub tally: Tally,
}

/// The result of opening an image.
#[derive(Debug)]
pub enum FoundImage {
    /// Nothing.
    Absent,
    /// An image that agrees with its stamp.
    Intact(Box<Intact>),
    /// Something else; the text says what.
    Damaged(String),
    /// It could not be opened in time. A thread still holds the files.
    Hung,
}

/// An image that agrees with its stamp.
#[derive(Debug)]
pub struct Intact {
    /// The image, for its writer.
    pub image: Box<dyn OpenImage>,
    /// The log position that it reflects.
    pub at: SnapshotMeta,
    /// The registry at that position.
    pub registry: Registry,
    /// The number of its records, and the digest over them.
    pub tally: Tally,
}
