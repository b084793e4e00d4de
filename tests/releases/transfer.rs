//! Released and current programs send files to each other.

use std::fs;

use emnetchain_common::platform::files::set_mode;

use crate::{
    Version::{Current, Released},
    support::process::Terminal,
};

/// The released program gets the arguments that the current one prints. Private files have an offer
/// that is longer than the release knows.
#[test]
#[ignore = "needs the git history"]
fn the_released_program_runs_the_printed_command() {
    let (service, dir) = Current.serve_alone();
    let (url, path) = (format!("emnet://{}/files", service.chain()), |name| dir.path().join(name));
    fs::create_dir(path("folder")).unwrap();
    for (name, mode) in [("key", 0o600), ("folder/key", 0o600), ("folder/open", 0o644)] {
        fs::write(path(name), name).unwrap();
        set_mode(&path(name), mode);
    }
    let start = |version: crate::Version, line: &str| {
        Terminal::spawn(version.command().args(line.split(' ')).current_dir(&dir))
    };
    for (sent, files) in [("key", &["key"][..]), ("folder", &["folder/key", "folder/open"])] {
        for line in [format!("send {url} {sent}"), format!("receive {url} inbox --once")] {
            let current = start(Current, &line);
            current.expect("waiting for");
            let output = current.output();
            let printed = output.lines().find_map(|it| it.strip_prefix("  EMNetChain ")).unwrap();
            start(Released, &printed.replace("FILE", sent)).exits(0, &[]);
            current.exits(0, &[]);
            for name in files {
                assert_eq!(fs::read_to_string(path("inbox").join(name)).unwrap(), *name);
            }
            fs::remove_dir_all(path("inbox")).unwrap();
        }
    }
}
