//! File operations on sled's directories. sled opens its own files, so these bypass the `Disk`
//! trait and always use the real file system.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::{
    platform,
    storage::fault::{DiskFault, failed},
};

/// By how much another file of sled may exceed its data file. Those files hold a few settings, and
/// an index of the data file.
const EXCESS_BYTES_MAX: u64 = 16 << 20;

/// Describes a file of an image that is too large to be sled's, if there is one. sled would read
/// such a file into memory whole, before it verifies anything.
pub(in crate::storage) fn find_oversized(image: &Path) -> Option<String> {
    // Whoever opens or copies the files next reports those that cannot be read.
    let size = |path: &Path| fs::metadata(path).map_or_default(|about| about.len());
    let bytes_max = size(&image.join("db")).saturating_add(EXCESS_BYTES_MAX);
    let dirs = [image.to_owned(), image.join("blobs")];
    let mut paths = dirs.iter().flat_map(|dir| list(dir).unwrap_or_default());
    let path = paths.find(|path| size(path) > bytes_max)?;
    Some(format!("{} has {} bytes, more than sled writes", path.display(), size(&path)))
}

/// Returns the paths in a directory, or an empty list if the directory is missing.
pub(super) fn list(dir: &Path) -> Result<Vec<PathBuf>, DiskFault> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failed("list", dir))?,
    };
    let paths = entries.map(|entry| entry.map(|entry| entry.path()));
    paths.collect::<io::Result<_>>().map_err(failed("list", dir))
}

/// Removes a file or a whole directory; nothing happens if it is not there.
pub(in crate::storage) fn remove(path: &Path) -> Result<(), DiskFault> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", path)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Restricts a directory and its contents to their owner.
pub(super) fn make_private(path: &Path) -> Result<(), DiskFault> {
    platform::files::make_private(path).map_err(failed("protect", path))?;
    if path.is_dir() {
        for inner in list(path)? {
            make_private(&inner)?;
        }
    }
    Ok(())
}

/// Copies a directory recursively. The parent of `to` must exist.
pub(in crate::storage) fn copy(from: &Path, to: &Path) -> Result<(), DiskFault> {
    if !to.is_dir() {
        fs::create_dir(to).map_err(failed("create", to))?;
    }
    platform::files::make_private(to).map_err(failed("protect", to))?;
    for path in list(from)? {
        let target = to.join(path.file_name().expect("a listed path has a name"));
        if path.is_dir() {
            copy(&path, &target)?;
        } else {
            fs::copy(&path, &target).map_err(failed("copy", &path))?;
        }
    }
    Ok(())
}
