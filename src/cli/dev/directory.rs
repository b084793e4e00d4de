//! The directory in which `EMNetChain dev` keeps the data and the logs of its instances.

use std::{fs, io, path::Path};

use emnetchain_common::platform::text::read_text;

use crate::cli::failure::Failure;

/// Relative to the working directory, like the default data directory of a normal instance.
pub(super) const DIRECTORY: &str = "./emnetchain-dev";

/// The file by which the command recognises a directory that it has created.
const MARKER: &str = "README.txt";

const MARKER_TEXT: &str = "\
`EMNetChain dev` keeps the data and the logs of its instances here.
To start afresh, stop it and delete this directory.
";

/// Creates the directory, or accepts it if it is empty or from an earlier run. Any other directory
/// is refused, because it may hold the data of a real instance.
pub(super) fn prepare(directory: &Path) -> Result<(), Failure> {
    let name = directory.display();
    let unusable = |error: io::Error| Failure::disk(format!("cannot use {name}: {error}"));
    // Only the beginning is compared, so that a later release may change the rest.
    let marker = read_text(&directory.join(MARKER));
    if marker.is_ok_and(|text| text.starts_with("`EMNetChain dev`")) {
        return Ok(());
    }
    fs::create_dir_all(directory).map_err(unusable)?;
    if fs::read_dir(directory).map_err(unusable)?.next().is_some() {
        return Err(Failure::data(format!(
            "{name} holds files that `EMNetChain dev` did not create; move it, or run the command \
             in another directory"
        )));
    }
    fs::write(directory.join(MARKER), MARKER_TEXT).map_err(unusable)?;
    // The working directory is often the user's repository.
    fs::write(directory.join(".gitignore"), "*\n").map_err(unusable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_reused_only_if_the_command_created_it() {
        let parent = tempfile::tempdir().unwrap();
        let own = parent.path().join("own");
        prepare(&own).unwrap();
        fs::create_dir(own.join("instance-1")).unwrap();
        prepare(&own).unwrap();

        for file in ["identity.json", MARKER] {
            let foreign = tempfile::tempdir().unwrap();
            fs::write(foreign.path().join(file), "{}").unwrap();
            assert!(prepare(foreign.path()).unwrap_err().to_string().contains("did not create"));
            assert_eq!(fs::read_dir(&foreign).unwrap().count(), 1);
        }
    }
}
