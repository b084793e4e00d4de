//! The file system interface of the storage layer. Production uses [`super::RealDisk`]. Tests and
//! the simulator use a fake that loses unsynced writes, fails, hangs or rolls back.
//!
//! A new or renamed file name is durable only after its directory is synced, and a file's contents
//! only after the file is. Every error names the operation and the file, for the operator.

pub(super) mod files;
pub(super) mod stall;
pub(super) mod watched;
pub(super) mod worker;

use std::{any::Any, fmt, io::Read, path::Path, sync::Arc};

use futures_util::future::BoxFuture;

use super::{fault::DiskFault, image_store::ImageStore};
use crate::base::ids::ClusterId;

/// The mode in which a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reading only.
    Read,
    /// Reading and writing.
    Write,
}

/// Holds the lock on a file until all clones are dropped.
pub type DiskLock = Arc<dyn Any + Send + Sync>;

/// A file system, in which a power cut may lose unsynced changes.
pub trait Disk: Send + Sync + fmt::Debug {
    /// Lists the names in a directory, sorted; none if it does not exist.
    ///
    /// # Errors
    /// If the system call fails.
    fn names(&self, dir: &Path) -> Result<Vec<String>, DiskFault>;

    /// Creates a directory and its parents with owner-only permissions, and makes the name durable.
    /// An existing directory is left unchanged.
    ///
    /// # Errors
    /// If the system call fails.
    fn create_dir(&self, dir: &Path) -> Result<(), DiskFault>;

    /// Creates a new file with owner-only permissions.
    ///
    /// # Errors
    /// If the file exists ([`std::io::ErrorKind::AlreadyExists`]), or the system call fails.
    fn create(&self, path: &Path) -> Result<Arc<dyn DiskFile>, DiskFault>;

    /// Opens a file.
    ///
    /// # Errors
    /// If the file is missing ([`std::io::ErrorKind::NotFound`]), or the system call fails.
    fn open(&self, path: &Path, access: Access) -> Result<Arc<dyn DiskFile>, DiskFault>;

    /// Opens a file to read it once, from its start. A real disk also opens a pipe, which has
    /// neither a size nor offsets.
    ///
    /// # Errors
    /// As [`Self::open`].
    fn open_stream(&self, path: &Path) -> Result<Box<dyn Read>, DiskFault> {
        Ok(Box::new(files::Cursor::new(self.open(path, Access::Read)?)?))
    }

    /// Renames a file within its directory, replacing any file of that name.
    ///
    /// # Errors
    /// If the system call fails.
    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskFault>;

    /// Removes a file. A missing file is not an error.
    ///
    /// # Errors
    /// If the system call fails.
    fn remove(&self, path: &Path) -> Result<(), DiskFault>;

    /// Makes the names in a directory durable.
    ///
    /// # Errors
    /// If the disk fails. The caller must not retry, because the data may already be lost.
    fn sync_dir(&self, dir: &Path) -> Result<(), DiskFault>;

    /// Locks a file against all other processes; `None` while another process holds it. With
    /// [`Access::Write`] a missing file is created first.
    ///
    /// # Errors
    /// If the file is missing and `access` is read-only, or the system call fails.
    fn lock(&self, path: &Path, access: Access) -> Result<Option<DiskLock>, DiskFault>;

    /// Returns the store of a registry's image. sled writes only to the real file system, so a
    /// simulated disk supplies a fake.
    fn image_store(&self, path: &Path, cluster: ClusterId) -> Arc<dyn ImageStore>;

    /// Returns a future that simulates the disk's latency before the next batch of writes under
    /// `dir`, because a simulation must not block its only thread. A real disk blocks in each call
    /// instead, and returns `None`.
    fn pause(&self, _dir: &Path) -> Option<BoxFuture<'static, ()>> {
        None
    }
}

/// One open file; it stays readable after its name is removed.
pub trait DiskFile: Send + Sync + fmt::Debug {
    /// Returns the path with which the file was opened.
    fn path(&self) -> &Path;

    /// Returns the file's length in bytes.
    ///
    /// # Errors
    /// If the system call fails.
    fn size(&self) -> Result<u64, DiskFault>;

    /// Returns when the file was last written, in seconds since 1970.
    ///
    /// # Errors
    /// If the system call fails.
    fn modified(&self) -> Result<u64, DiskFault>;

    /// Fills the buffer from an offset.
    ///
    /// # Errors
    /// If the file is too short, or the read fails.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<(), DiskFault>;

    /// Writes all bytes at an offset; they are durable after [`DiskFile::sync`].
    ///
    /// # Errors
    /// If the disk is full or fails. Some of the bytes may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<(), DiskFault>;

    /// Truncates the file to `size` bytes.
    ///
    /// # Errors
    /// If the system call fails.
    fn set_size(&self, size: u64) -> Result<(), DiskFault>;

    /// Returns once everything written is durable, the file's length included.
    ///
    /// # Errors
    /// If the disk fails. The caller must not retry, because the kernel may have dropped the pages
    /// that it could not write.
    fn sync(&self) -> Result<(), DiskFault>;

    /// Checks that the path still refers to this file. Writes to a removed or moved file succeed,
    /// but the next start would not find them. Simulated files always pass.
    ///
    /// # Errors
    /// If the path is missing, or refers to another file.
    fn in_place(&self) -> Result<(), DiskFault> {
        Ok(())
    }
}
