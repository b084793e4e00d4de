//! Makes a file durable. On macOS the standard library asks the drive to flush its cache
//! (`F_FULLFSYNC`), which SMB and some other file systems refuse. They get `fsync`, as in SQLite.

use std::{fs::File, io};

/// Makes a file's data and metadata durable.
///
/// # Errors
/// If the disk fails.
pub fn sync_all(file: &File) -> io::Result<()> {
    file.sync_all().or_else(|error| fall_back(file, error))
}

/// Makes a file's data durable, and the metadata that is needed to read it.
///
/// # Errors
/// If the disk fails.
#[cfg(feature = "server")]
pub fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data().or_else(|error| fall_back(file, error))
}

/// Returns whether a file system lacks an operation, and so has not attempted it. `ENOTSUP` and
/// `EOPNOTSUPP` are one number on Linux, and two on macOS.
#[cfg(unix)]
pub(super) fn is_unsupported(error: &io::Error) -> bool {
    let codes = [libc::ENOTSUP, libc::EOPNOTSUPP, libc::ENOSYS, libc::ENOTTY, libc::EINVAL];
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

#[cfg(unix)]
#[expect(unsafe_code, reason = "a client has no rustix, and std has no plain fsync on macOS")]
fn fall_back(file: &File, error: io::Error) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;

    // After a real failure the kernel may have dropped the data, and a second sync would succeed.
    if !is_unsupported(&error) {
        return Err(error);
    }
    // SAFETY: the call takes no pointer, and the borrow keeps the descriptor open.
    while unsafe { libc::fsync(file.as_raw_fd()) } != 0 {
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
    Ok(())
}

#[cfg(not(unix))]
fn fall_back(_file: &File, error: io::Error) -> io::Result<()> {
    Err(error)
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn an_unsupported_sync_falls_back_but_an_io_error_does_not() {
        let file = tempfile::tempfile().unwrap();
        let after = |file, code| fall_back(file, io::Error::from_raw_os_error(code));
        for code in [libc::ENOTSUP, libc::EOPNOTSUPP, libc::ENOTTY, libc::EINVAL] {
            after(&file, code).unwrap();
        }
        for code in [libc::EIO, libc::ENOSPC] {
            assert_eq!(after(&file, code).unwrap_err().raw_os_error(), Some(code));
        }
        // A pipe cannot be synced in any way.
        let pipe = File::from(std::os::fd::OwnedFd::from(io::pipe().unwrap().1));
        assert!(after(&pipe, libc::ENOTSUP).is_err());
    }
}
