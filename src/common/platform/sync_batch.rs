//! Makes many files or directories of one file system durable together.
//!
//! Each `fsync` waits for the drive, so a batch takes as long as its files one by one. On Linux,
//! one `syncfs` writes them all. It also writes what other programs have pending, so a few files
//! are still synced separately.

use std::{fs::File, io, path::Path};

use super::{files::sync_dir, sync::sync_all};

/// The most files or directories that are synced separately.
const SEPARATE_SYNCS_MAX: usize = 8;

/// Makes the data and metadata of files durable. They must be on one file system.
///
/// # Errors
/// If the disk fails. Any of the files may then have lost data.
pub fn sync_files(files: &[&File]) -> io::Result<()> {
    if files.len() > SEPARATE_SYNCS_MAX && system::sync_files(files)? {
        return Ok(());
    }
    files.iter().copied().try_for_each(sync_all)
}

/// Makes the entries of directories durable.
///
/// # Errors
/// If the disk fails.
pub fn sync_dirs(dirs: &[&Path]) -> io::Result<()> {
    if dirs.len() > SEPARATE_SYNCS_MAX && system::sync_dirs(dirs)? {
        return Ok(());
    }
    dirs.iter().copied().try_for_each(sync_dir)
}

/// Each function returns false if it has done nothing.
#[cfg(target_os = "linux")]
mod system {
    use std::{
        fs::File,
        io,
        os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
        path::Path,
    };

    use rustix::fs::{fstatfs, syncfs};

    /// The magic numbers of ext4, XFS, Btrfs, F2FS and overlayfs, whose `syncfs` reaches the drive.
    /// That of FUSE or SMB succeeds without asking the server to sync.
    const DURABLE: [u32; 5] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x794c_7630];

    pub(super) fn sync_files(files: &[&File]) -> io::Result<bool> {
        let is_synced = sync_file_system(files[0])?;
        if is_synced {
            files.iter().copied().try_for_each(check_writeback)?;
        }
        Ok(is_synced)
    }

    pub(super) fn sync_dirs(dirs: &[&Path]) -> io::Result<bool> {
        let first = File::open(dirs[0])?;
        let device = first.metadata()?.dev();
        let is_beside = |dir: &&Path| dir.metadata().is_ok_and(|about| about.dev() == device);
        Ok(dirs.iter().all(is_beside) && sync_file_system(&first)?)
    }

    fn sync_file_system(file: &File) -> io::Result<bool> {
        if !DURABLE.contains(&(fstatfs(file)?.f_type as u32)) {
            return Ok(false);
        }
        syncfs(file)?;
        // Without a journal, `syncfs` writes the last metadata after it has flushed the drive.
        file.sync_all().map(|()| true)
    }

    /// Fails if a write of the file has failed, which `syncfs` reports only from Linux 5.8 on.
    #[expect(unsafe_code, reason = "neither std nor rustix has sync_file_range")]
    fn check_writeback(file: &File) -> io::Result<()> {
        let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE;
        // SAFETY: the call takes no pointer, and the borrow keeps the descriptor open.
        let result = unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    #![expect(clippy::unnecessary_wraps, reason = "it can fail on Linux")]

    use std::{fs::File, io, path::Path};

    pub(super) fn sync_files(_files: &[&File]) -> io::Result<bool> {
        Ok(false)
    }

    pub(super) fn sync_dirs(_dirs: &[&Path]) -> io::Result<bool> {
        Ok(false)
    }
}
