//! Queries the total and free space of a file system, and the space that a file takes.

use std::{fs::File, io, path::Path};

/// The size of a file system, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct DiskSize {
    /// Bytes that are free for this process.
    pub free: u64,
    /// Bytes that it holds in all.
    pub all: u64,
}

/// Returns the size of the file system that holds `path`. Blocks if the disk hangs.
///
/// # Errors
/// If the size is unknown: the query fails, or the file system reports no size, as ramfs and many
/// FUSE file systems do.
pub fn size(path: &Path) -> io::Result<DiskSize> {
    let told = fs4::statvfs(path)?;
    match told.total_space() {
        0 => Err(io::Error::new(io::ErrorKind::Unsupported, "the file system reports no size")),
        all => Ok(DiskSize { free: told.available_space(), all }),
    }
}

/// Returns the bytes that a file takes on its disk, which its holes do not.
///
/// # Errors
/// If the query fails.
pub fn allocated(file: &File) -> io::Result<u64> {
    fs4::FileExt::allocated_size(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_size_is_reported_only_for_an_existing_path() {
        let dir = tempfile::tempdir().unwrap();
        let DiskSize { free, all } = size(dir.path()).unwrap();
        assert!(free <= all && all > 0, "{free} of {all}");
        assert!(size(&dir.path().join("none")).is_err());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_file_system_without_a_size_is_not_full() {
        assert_eq!(size(Path::new("/proc")).unwrap_err().kind(), io::ErrorKind::Unsupported);
    }
}
