//! Today's programs beside those of the last release, and on the data of every release.
//! `make compat` builds the released binary from this repository's history and runs all of this.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../support/mod.rs"]
mod support;

mod chat;
mod fixtures;
mod legacy;
mod paths;
mod rolling;

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use support::Service;

/// The version of a program.
#[derive(Clone, Copy, Debug)]
enum Version {
    Released,
    Current,
}

/// Returns the path of something that `tests/releases/run` has prepared.
fn prepared(path: &str) -> PathBuf {
    let baseline = include_str!("baseline").trim();
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(baseline).join(path);
    assert!(path.exists(), "{} is missing: run `make compat`", path.display());
    path
}

impl Version {
    fn command(self) -> Command {
        let mut command = match self {
            Self::Released => Command::new(prepared("target/debug/EMNetChain")),
            Self::Current => Command::new(env!("CARGO_BIN_EXE_EMNetChain")),
        };
        command.env_clear();
        command
    }

    /// Returns the folder of `emnetchain.py`.
    fn python_dir(self) -> PathBuf {
        match self {
            Self::Released => prepared("released/baseline/proto-docs/clients"),
            Self::Current => support::python::PAGES.into(),
        }
    }

    fn serve(self, data_dir: &Path, arguments: Vec<String>) -> Service {
        let mut command = self.command();
        command.args(support::command(&[], data_dir, &arguments).get_args());
        Service::try_start_as(command, data_dir, arguments)
            .unwrap_or_else(|(status, log)| panic!("{self:?} exited with {status}:\n{log}"))
    }
}
