//! The last release, which `tests/releases/build` builds from this repository's history.

use std::{path::PathBuf, process::Command};

use crate::{python::run_build_command, repository};

/// Builds a part of the release unless it is up to date, and returns the part's path. The script
/// lists the parts.
pub fn build(part: &str) -> PathBuf {
    run_build_command(Command::new(repository().join("tests/releases/build")).arg(part)).into()
}
