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
/// If the query fails.
pub fn size(path: &Path) -> io::Result<DiskSize> {
    let told = fs4::statvfs(path)?;
    Ok(DiskSize { free: told.available_space(), all: told.total_space() })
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
}
