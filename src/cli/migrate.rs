//! `EMNetChain migrate export` and `import`: convert the data directories of a stopped 0.2.0
//! cluster to the current format.

use std::path::{Path, PathBuf};

use emnetchain_common::platform::console::try_say;
use emnetchain_service::{config::Sources, storage};

use super::failure::{Failure, confirm};

/// Writes the state that the migrated cluster starts from to a new file.
pub(super) fn export(file: &Path, directories: &[PathBuf]) -> Result<(), Failure> {
    let (backup, from) = storage::export_legacy(directories, file)?;
    Ok(try_say(&format!("{}: from {}, {backup}\n", file.display(), from.display()))?)
}

/// Replaces the files in one member's data directory with an export.
pub(super) fn import(file: &Path, sources: &Sources) -> Result<(), Failure> {
    let dir: PathBuf = sources.read_key("data_dir")?;
    let storage::Identity { cluster, node, .. } =
        storage::import_legacy(&storage::RealDisk, file, &dir)?;
    confirm(&format!("{}: migrated, cluster {cluster}, node {}\n", dir.display(), node.0))
}
