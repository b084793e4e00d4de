//! Portable file operations: permissions, directory sync, positioned IO and renaming without
//! overwriting.
//!
//! On Windows a new file inherits the permissions of its directory, so the data directory is only
//! as private as its parent.

use std::{
    fs::{DirBuilder, File, Metadata, OpenOptions},
    io,
    path::Path,
};

/// Whether the system itself gives names such as `C:x` and `NUL` a meaning, on any file system.
pub const HAS_WINDOWS_NAMES: bool = cfg!(windows);

/// Makes a directory and its parents, for their owner only. Windows gives them the rights of the
/// directory above. A directory that exists is left as it is.
///
/// # Errors
/// If the system call fails.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    system::private_dirs(DirBuilder::new().recursive(true)).create(dir)
}

/// Restricts a file or directory to its owner. Does nothing on Windows.
///
/// # Errors
/// If the system call fails.
pub fn make_private(path: &Path) -> io::Result<()> {
    system::make_private(path)
}

/// Returns the permission bits of a file and the number of its owner; `None` on Windows, where no
/// file is refused for being readable by others.
pub fn mode_and_owner(about: &Metadata) -> Option<(u32, u32)> {
    system::mode_and_owner(about)
}

/// Returns false if a file has further hard links. Windows does not tell.
pub fn has_one_name(about: &Metadata) -> bool {
    system::has_one_name(about)
}

/// Returns what tells this running system from a copy of its files. Only Linux has that.
pub fn boot_id() -> Option<String> {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()
}

/// Opens an existing regular file, without following a symbolic link in its place or waiting at a
/// named pipe.
///
/// # Errors
/// If the path is anything else, or the system refuses it.
pub fn open_regular(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    let check = |about: Metadata| {
        if about.is_file() { Ok(()) } else { Err(io::Error::other("not a regular file")) }
    };
    check(path.symlink_metadata()?)?;
    // It may have been replaced since.
    let file = system::without_following(options).open(path)?;
    check(file.metadata()?).map(|()| file)
}

/// Makes a directory's entries durable. NTFS journals them and writes the journal when a directory
/// is flushed. A Windows file system that cannot flush directories is trusted to keep them in
/// order, so a power cut may undo the latest ones.
///
/// # Errors
/// If the disk fails.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    system::sync_dir(dir)
}

/// Fills the buffer from an offset.
///
/// # Errors
/// If the file ends before, or the system refuses it.
pub fn read_exact_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    system::read_exact_at(file, buffer, offset)
}

/// Writes all bytes at an offset.
///
/// # Errors
/// If the disk is full or fails. Some of the bytes may have been written.
pub fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    system::write_all_at(file, bytes, offset)
}

/// Returns whether a path still refers to this open file, that is, neither it nor a parent was
/// moved or replaced.
///
/// # Errors
/// If there is no file at the path, or the system does not tell.
pub fn leads_to(path: &Path, file: &File) -> io::Result<bool> {
    system::leads_to(path, file)
}

/// Renames a file atomically without overwriting. Returns false and does nothing if the file system
/// cannot do that, as with network file systems.
///
/// # Errors
/// If the name is taken ([`io::ErrorKind::AlreadyExists`]), or the system refuses it.
pub fn rename_new(from: &Path, to: &Path) -> io::Result<bool> {
    system::rename_new(from, to)
}

/// Returns whether an error is a disk failure or descriptor exhaustion, rather than a problem with
/// a file's contents.
pub fn is_of_the_system(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    code.is_some_and(|code| system::FAILURES.contains(&code))
}

#[cfg(unix)]
mod system {
    use std::{
        fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions},
        io,
        os::unix::fs::{
            DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _,
            PermissionsExt as _,
        },
        path::Path,
    };

    #[cfg(any(target_os = "linux", target_vendor = "apple"))]
    use rustix::fs::{CWD, RenameFlags, renameat_with};

    use crate::platform::sync;

    pub(super) const FAILURES: [i32; 3] = [libc::EIO, libc::EMFILE, libc::ENFILE];

    pub(super) fn private_dirs(builder: &mut DirBuilder) -> &mut DirBuilder {
        builder.mode(0o700)
    }

    pub(super) fn make_private(path: &Path) -> io::Result<()> {
        set_mode(path, if path.is_dir() { 0o700 } else { 0o600 })
    }

    pub(super) fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
        fs::set_permissions(path, Permissions::from_mode(mode))
    }

    #[expect(clippy::unnecessary_wraps, reason = "other systems have neither")]
    pub(super) fn mode_and_owner(about: &Metadata) -> Option<(u32, u32)> {
        Some((about.mode() & 0o777, about.uid()))
    }

    pub(super) fn has_one_name(about: &Metadata) -> bool {
        about.nlink() <= 1
    }

    pub(super) fn without_following(options: &mut OpenOptions) -> &mut OpenOptions {
        options.custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
    }

    pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
        sync::sync_all(&File::open(dir)?)
    }

    pub(super) fn read_exact_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        file.read_exact_at(buffer, offset)
    }

    pub(super) fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(bytes, offset)
    }

    pub(super) fn leads_to(path: &Path, file: &File) -> io::Result<bool> {
        let number = |about: Metadata| (about.dev(), about.ino());
        let named = fs::metadata(path).map(number)?;
        Ok(named == number(file.metadata()?))
    }

    #[cfg(any(target_os = "linux", target_vendor = "apple"))]
    pub(super) fn rename_new(from: &Path, to: &Path) -> io::Result<bool> {
        match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE).map_err(io::Error::from) {
            Ok(()) => Ok(true),
            Err(error) if sync::is_unsupported(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    #[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
    pub(super) fn rename_new(_from: &Path, _to: &Path) -> io::Result<bool> {
        Ok(false)
    }
}

#[cfg(windows)]
mod system {
    use std::{
        fs::{self, DirBuilder, File, Metadata, OpenOptions},
        io,
        os::windows::fs::{FileExt as _, OpenOptionsExt as _},
        path::Path,
    };

    use same_file::Handle;

    /// `ERROR_TOO_MANY_OPEN_FILES`, `ERROR_NOT_READY`, `ERROR_CRC`, `ERROR_WRITE_FAULT`,
    /// `ERROR_READ_FAULT`, `ERROR_GEN_FAILURE`, `ERROR_IO_DEVICE`, and a file that another process
    /// holds: `ERROR_SHARING_VIOLATION`, `ERROR_LOCK_VIOLATION`.
    pub(super) const FAILURES: [i32; 9] = [4, 21, 23, 29, 30, 31, 32, 33, 1117];

    /// Opens a directory as if it were a file.
    const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;

    pub(super) fn private_dirs(builder: &mut DirBuilder) -> &mut DirBuilder {
        builder
    }

    #[expect(clippy::unnecessary_wraps, reason = "other systems may refuse it")]
    pub(super) fn make_private(_path: &Path) -> io::Result<()> {
        Ok(())
    }

    #[cfg(any(test, feature = "test-util"))]
    pub(super) fn set_mode(_path: &Path, _mode: u32) -> io::Result<()> {
        Ok(())
    }

    pub(super) fn mode_and_owner(_about: &Metadata) -> Option<(u32, u32)> {
        None
    }

    pub(super) fn has_one_name(_about: &Metadata) -> bool {
        true
    }

    /// The flag for this would also bypass the drivers of cloud and deduplicated files.
    pub(super) fn without_following(options: &mut OpenOptions) -> &mut OpenOptions {
        options
    }

    pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS);
        match options.open(dir)?.sync_all() {
            // FAT and some network file systems cannot flush directories.
            Err(error) if flushes_no_directory(&error) => Ok(()),
            synced => synced,
        }
    }

    fn flushes_no_directory(error: &io::Error) -> bool {
        use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
        /// `ERROR_INVALID_HANDLE`, `ERROR_INVALID_FUNCTION`.
        const REFUSED: [i32; 2] = [6, 1];
        matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported)
            || error.raw_os_error().is_some_and(|code| REFUSED.contains(&code))
    }

    pub(super) fn read_exact_at(
        file: &File,
        mut buffer: &mut [u8],
        mut offset: u64,
    ) -> io::Result<()> {
        while !buffer.is_empty() {
            match file.seek_read(buffer, offset) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => {
                    buffer = &mut buffer[count..];
                    offset += count as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    pub(super) fn write_all_at(file: &File, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
        while !bytes.is_empty() {
            match file.seek_write(bytes, offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    bytes = &bytes[count..];
                    offset += count as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    pub(super) fn leads_to(path: &Path, file: &File) -> io::Result<bool> {
        Ok(Handle::from_path(path)? == Handle::from_file(file.try_clone()?)?)
    }

    /// Creating the hard link fails if the name exists; the old name is removed afterwards.
    pub(super) fn rename_new(from: &Path, to: &Path) -> io::Result<bool> {
        match fs::hard_link(from, to) {
            Ok(()) => fs::remove_file(from).map(|()| true),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(error),
            // FAT has no hard links; the fallback rename reports any other error.
            Err(_) => Ok(false),
        }
    }
}

/// Returns a disk IO error, for tests.
#[cfg(any(test, feature = "test-util"))]
pub fn a_failure() -> io::Error {
    io::Error::from_raw_os_error(system::FAILURES[0])
}

/// Returns the permission bits of a path, for tests.
#[cfg(any(test, feature = "test-util"))]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
pub fn mode(path: &Path) -> u32 {
    mode_and_owner(&path.metadata().unwrap()).unwrap().0
}

/// Sets the permission bits of a path, for tests.
#[cfg(any(test, feature = "test-util"))]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
pub fn set_mode(path: &Path, mode: u32) {
    system::set_mode(path, mode).unwrap();
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn bytes_are_written_and_read_at_their_offset() {
        let dir = tempfile::tempdir().unwrap();
        let mut options = File::options();
        let options = options.read(true).write(true).create_new(true);
        let file = options.open(dir.path().join("file")).unwrap();
        write_all_at(&file, b"world", 6).unwrap();
        write_all_at(&file, b"hello ", 0).unwrap();
        let mut read = [0; 8];
        read_exact_at(&file, &mut read, 3).unwrap();
        assert_eq!(&read, b"lo world");
        let error = read_exact_at(&file, &mut read, 4).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn leads_to_detects_a_moved_or_replaced_file() {
        let dir = tempfile::tempdir().unwrap();
        let (path, moved) = (dir.path().join("file"), dir.path().join("moved"));
        fs::write(&path, "x").unwrap();
        let file = File::open(&path).unwrap();
        assert!(leads_to(&path, &file).unwrap());
        fs::rename(&path, &moved).unwrap();
        assert_eq!(leads_to(&path, &file).unwrap_err().kind(), io::ErrorKind::NotFound);
        fs::write(&path, "x").unwrap();
        assert!(!leads_to(&path, &file).unwrap() && leads_to(&moved, &file).unwrap());
        sync_dir(dir.path()).unwrap();
    }

    #[test]
    fn rename_new_never_overwrites_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        fs::write(&from, "x").unwrap();
        if rename_new(&from, &to).unwrap() {
            assert!(!from.exists() && to.exists());
        } else {
            fs::rename(&from, &to).unwrap();
        }
        fs::write(&from, "y").unwrap();
        match rename_new(&from, &to) {
            Ok(is_done) => assert!(!is_done, "the file that was there is gone"),
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::AlreadyExists),
        }
        assert_eq!(fs::read(&to).unwrap(), b"x");
    }

    #[test]
    fn a_disk_failure_is_distinguished_from_a_missing_file() {
        for code in system::FAILURES {
            assert!(is_of_the_system(&io::Error::from_raw_os_error(code)), "{code}");
        }
        assert!(!is_of_the_system(&File::open("there/is/none").unwrap_err()));
    }

    #[cfg(unix)]
    #[test]
    fn private_files_and_directories_have_owner_only_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let (inner, file) = (dir.path().join("a/b"), dir.path().join("file"));
        create_private_dir(&inner).unwrap();
        fs::write(&file, "x").unwrap();
        set_mode(&file, 0o666);
        make_private(&file).unwrap();
        assert_eq!((mode(&dir.path().join("a")), mode(&inner), mode(&file)), (0o700, 0o700, 0o600));
    }
}
