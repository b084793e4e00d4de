//! The marker file `REFUSED`, which records why a data directory must not be started. The evidence,
//! such as another instance's memory or an interrupted restore, may be gone by the next start.

use std::{io, path::Path};

use super::REMEDY;
use crate::storage::{
    StorageError,
    disk::{Disk, files},
    fault::DiskFault,
    real_disk::RealDisk,
};

/// The name of the marker file. Even an empty file blocks startup, because a power cut may have
/// lost its text.
const REFUSAL_FILE: &str = "REFUSED";

/// How much of the file is read and quoted. A reason has a few sentences.
const REASON_BYTES_MAX: usize = 4096;

/// Makes every later start refuse a data directory, with this reason and remedy.
///
/// # Errors
/// If the disk fails.
pub fn refuse(directory: &Path, why: &str) -> Result<(), DiskFault> {
    refuse_on(&RealDisk, directory, why)
}

/// Writes the marker file that makes every later start refuse the directory, with the reason `why`.
/// An existing marker file keeps its reason.
pub(in crate::storage) fn refuse_on(
    disk: &dyn Disk,
    directory: &Path,
    why: &str,
) -> Result<(), DiskFault> {
    let file = match disk.create(&directory.join(REFUSAL_FILE)) {
        Err(fault) if fault.source.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        created => created?,
    };
    file.write_at(format!("{why}\n").as_bytes(), 0)?;
    file.sync()?;
    disk.sync_dir(directory)
}

/// Removes the marker file `REFUSED`, so that the directory can be used.
pub(in crate::storage) fn accept(disk: &dyn Disk, directory: &Path) -> Result<(), DiskFault> {
    disk.remove(&directory.join(REFUSAL_FILE))?;
    disk.sync_dir(directory)
}

/// Fails with the recorded reason if the directory has the marker file `REFUSED`.
pub(in crate::storage) fn check_refusal(
    disk: &dyn Disk,
    directory: &Path,
) -> Result<(), StorageError> {
    let path = directory.join(REFUSAL_FILE);
    let Some(why) = files::read(disk, &path, REASON_BYTES_MAX)? else { return Ok(()) };
    let why = match String::from_utf8_lossy(&why).trim() {
        "" => format!(
            "this directory was marked unusable, and the reason was lost in a power cut; {REMEDY}"
        ),
        why => why.to_owned(),
    };
    Err(StorageError::Refused { path, why })
}
