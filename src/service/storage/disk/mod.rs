//! The file system interface of the storage layer. Production uses [`super::RealDisk`]. Tests and
//! the simulator use a fake that loses unsynced writes, fails, hangs or rolls back.
//!
//! A new or renamed file name is durable only after its directory is synced, and a file's contents
//! only after the file is. Every error names the operation and the file, for the operator.

pub(super) mod files;
pub(super) mod stall;
pub(super) mod watched;
pub(super) mod worker;

use std::{any::Any, fmt, path::Path, sync::Arc};

use futures_util::future::BoxFuture;

use super::{fault::DiskFault, image_store::ImageStore};
use crate::base::ids::ClusterId;

/// The use that a file is opened for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Looking only.
    Read,
    /// Reading and writing.
    Write,
}

/// Holds the lock on a file until all clones are dropped.
pub type DiskLock = Arc<dyn Any + Send + Sync>;

/// A directory tree that may lose its unsynced part.
pub trait Disk: Send + Sync + fmt::Debug {
    /// Lists the names in a directory, sorted; none if it does not exist.
    ///
    /// # Errors
    /// If the system refuses it.
    fn names(&self, dir: &Path) -> Result<Vec<String>, DiskFault>;

    /// Makes a directory and its parents, for their owner only, and makes the name durable. A
    /// directory that exists is left as it is.
    ///
    /// # Errors
    /// If the system refuses it.
    fn create_dir(&self, dir: &Path) -> Result<(), DiskFault>;

    /// Makes a file that must not exist yet, for its owner only.
    ///
    /// # Errors
    /// If the file exists ([`std::io::ErrorKind::AlreadyExists`]), or the system refuses it.
    fn create(&self, path: &Path) -> Result<Arc<dyn DiskFile>, DiskFault>;

    /// Opens a file.
    ///
    /// # Errors
    /// If there is none ([`std::io::ErrorKind::NotFound`]), or the system refuses it.
    fn open(&self, path: &Path, access: Access) -> Result<Arc<dyn DiskFile>, DiskFault>;

    /// Renames a file within its directory, replacing any file of that name.
    ///
    /// # Errors
    /// If the system refuses it.
    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskFault>;

    /// Removes a file; one that is gone already is fine.
    ///
    /// # Errors
    /// If the system refuses it.
    fn remove(&self, path: &Path) -> Result<(), DiskFault>;

    /// Makes the names in a directory durable.
    ///
    /// # Errors
    /// If the system refuses it. It must not be tried again.
    fn sync_dir(&self, dir: &Path) -> Result<(), DiskFault>;

    /// Locks a file against all other processes; `None` while another one holds it. With
    /// [`Access::Write`] a missing file is made first.
    ///
    /// # Errors
    /// If there is no file, or the system refuses it.
    fn lock(&self, path: &Path, access: Access) -> Result<Option<DiskLock>, DiskFault>;

    /// Returns the store of a registry's image. sled writes only to the real file system, so a
    /// simulated disk supplies a fake.
    fn image_store(&self, path: &Path, cluster: ClusterId) -> Arc<dyn ImageStore>;

    /// Returns the time that a simulated disk takes before the next batch of writes below `dir`,
    /// as something to wait for: in a simulation nothing may block the only thread. A real disk
    /// takes its time within each call.
    fn pause(&self, _dir: &Path) -> Option<BoxFuture<'static, ()>> {
        None
    }
}

/// One open file; it stays readable after its name is removed.
pub trait DiskFile: Send + Sync + fmt::Debug {
    /// Returns the name that it was opened by.
    fn path(&self) -> &Path;

    /// Returns its length in bytes.
    ///
    /// # Errors
    /// If the system refuses it.
    fn size(&self) -> Result<u64, DiskFault>;

    /// Returns when it was last written, in seconds since 1970.
    ///
    /// # Errors
    /// If the system refuses it.
    fn modified(&self) -> Result<u64, DiskFault>;

    /// Fills the buffer from an offset.
    ///
    /// # Errors
    /// If the file ends before, or the system refuses it.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<(), DiskFault>;

    /// Writes all bytes at an offset; they are durable after [`DiskFile::sync`].
    ///
    /// # Errors
    /// If the disk is full or fails. Some of the bytes may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<(), DiskFault>;

    /// Cuts the file.
    ///
    /// # Errors
    /// If the system refuses it.
    fn set_size(&self, size: u64) -> Result<(), DiskFault>;

    /// Returns once everything written is durable, the file's length included.
    ///
    /// # Errors
    /// If the disk fails. It must not be tried again: the kernel may have dropped what it could
    /// not write.
    fn sync(&self) -> Result<(), DiskFault>;

    /// Makes sure that its name still leads to it: what is written to a file that was removed or
    /// moved away is on the disk, and lost to the next start. Simulated files stay where they are.
    ///
    /// # Errors
    /// If there is no file of that name, or another one.
    fn in_place(&self) -> Result<(), DiskFault> {
        Ok(())
    }
}
