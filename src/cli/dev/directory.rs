//! The directory in which `EMNetChain dev` keeps the data and the logs of its instances.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use emnetchain_common::platform::{private::for_owner_only, secrets::exposure, text::read_text};
use emnetchain_service::config::DevPlan;

use crate::cli::failure::Failure;

/// Relative to the working directory, like the default data directory of a normal instance.
pub(super) const DIRECTORY: &str = "./emnetchain-dev";

/// The file by which the command recognises a directory that it has created.
const MARKER: &str = "README.txt";

const MARKER_TEXT: &str = "\
`EMNetChain dev` keeps the data and the logs of its instances here.
To start afresh, stop it and delete this directory.
";

/// The file with the Raft ports of the cluster, separated by spaces.
const RAFT_PORTS: &str = "raft-ports.txt";

/// The file with the key that signs access tokens.
const ACCESS_KEYS: &str = "access.keys";

/// Returns the file with the key for access tokens, and creates it if it is missing or empty.
/// Returns `None` if others can read the file, because an instance would then refuse to start. Some
/// file systems, such as a shared folder of a virtual machine, cannot keep a file private.
pub(super) fn access_keys(directory: &Path) -> Result<Option<PathBuf>, Failure> {
    let path = directory.join(ACCESS_KEYS);
    let create = || -> io::Result<_> {
        let mut file = for_owner_only(File::options().create(true).append(true)).open(&path)?;
        if file.metadata()?.len() == 0 {
            let mut key = [0; 32];
            getrandom::fill(&mut key)?;
            file.write_all((BASE64_STANDARD.encode(key) + "\n").as_bytes())?;
        }
        file.metadata()
    };
    let file = create()
        .map_err(|error| Failure::disk(format!("cannot write {}: {error}", path.display())))?;
    Ok(exposure(&file).is_none().then_some(path))
}

/// Returns the Raft ports of the cluster whose data is in the directory, or `None` without data.
pub(super) fn raft_ports(directory: &Path) -> Option<[u16; 3]> {
    let recorded = || {
        let text = read_text(&directory.join(RAFT_PORTS)).ok()?;
        let ports: Option<Vec<_>> =
            text.split_whitespace().map(|it| it.parse::<u16>().ok()).collect();
        ports?.try_into().ok()
    };
    let has_data = (1..=3).any(|id| data_dir(directory, id).exists());
    // Earlier releases wrote no file, and always used the standard ports.
    has_data.then(|| recorded().unwrap_or(DevPlan::RAFT_PORTS))
}

pub(super) fn record_raft_ports(directory: &Path, plan: &DevPlan) -> Result<(), Failure> {
    let ports = plan.instances.map(|instance| instance.raft.port().to_string());
    let path = directory.join(RAFT_PORTS);
    fs::write(&path, ports.join(" ") + "\n")
        .map_err(|error| Failure::disk(format!("cannot write {}: {error}", path.display())))
}

pub(super) fn data_dir(directory: &Path, id: u64) -> PathBuf {
    directory.join(format!("instance-{id}"))
}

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
    fn only_a_directory_with_data_fixes_the_raft_ports() {
        let directory = tempfile::tempdir().unwrap();
        let (directory, file) = (directory.path(), directory.path().join(RAFT_PORTS));
        fs::write(&file, "7181 7282 7183\n").unwrap();
        assert_eq!(raft_ports(directory), None);
        fs::create_dir(data_dir(directory, 2)).unwrap();
        assert_eq!(raft_ports(directory), Some([7181, 7282, 7183]));
        fs::remove_file(file).unwrap();
        assert_eq!(raft_ports(directory), Some(DevPlan::RAFT_PORTS));
    }

    #[test]
    fn the_key_for_access_tokens_is_made_once() {
        let directory = tempfile::tempdir().unwrap();
        let read = || fs::read_to_string(access_keys(directory.path()).unwrap().unwrap()).unwrap();
        let key = read();
        assert!(key.trim().len() >= 32 && read() == key);
        // A power cut can leave a new file empty.
        fs::write(directory.path().join(ACCESS_KEYS), "").unwrap();
        assert!(read().trim().len() >= 32 && read() != key);
    }

    #[test]
    fn a_key_that_others_can_read_is_not_used() {
        let directory = tempfile::tempdir().unwrap();
        let path = access_keys(directory.path()).unwrap().unwrap();
        emnetchain_common::platform::files::set_mode(&path, 0o644);
        // Windows has no modes.
        let is_exposed = exposure(&fs::metadata(path).unwrap()).is_some();
        assert_eq!(access_keys(directory.path()).unwrap().is_none(), is_exposed);
    }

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
