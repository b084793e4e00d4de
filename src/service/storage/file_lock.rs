//! An exclusive advisory lock on a file, released as soon as it is dropped.
//!
//! On Unix the lock belongs to the open file description, which a child process shares from `fork`
//! until `exec`. If another thread spawns a process at that moment, merely closing the file leaves
//! it locked, and the next open is refused.

use std::{
    fs::{File, TryLockError},
    io,
};

/// A locked file.
#[derive(Debug)]
pub(super) struct FileLock(File);

impl FileLock {
    /// Locks the file; `None` if it is locked already.
    pub(super) fn try_acquire(file: File) -> io::Result<Option<Self>> {
        match file.try_lock() {
            Ok(()) => Ok(Some(Self(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Blocks until the file is free, and locks it.
    pub(super) fn acquire(file: File) -> io::Result<Self> {
        file.lock().map(|()| Self(file))
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // If this fails, closing the last descriptor still releases the lock.
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_descriptor_inherited_by_a_child_does_not_keep_the_lock() {
        let temp = tempfile::NamedTempFile::new().unwrap();
        let try_again = || FileLock::try_acquire(temp.reopen().unwrap()).unwrap();
        let file = temp.reopen().unwrap();
        let _inherited = file.try_clone().unwrap();
        let lock = FileLock::acquire(file).unwrap();
        assert!(try_again().is_none());
        drop(lock);
        assert!(try_again().is_some());
    }
}
