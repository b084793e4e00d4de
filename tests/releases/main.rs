//! Compatibility tests: the current programs run with the last release's programs, and on the data
//! of every release. `./run` builds the released binary from this repository's history, and by
//! default runs every module except [`aged`] and [`earlier`].

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod aged;
mod c_library;
mod chat;
mod counter;
mod earlier;
mod fixtures;
mod game;
mod grace;
mod legacy;
mod operations;
mod paths;
mod rolling;
mod rooms;
mod transfer;
mod wheel;

use std::{
    cmp::Ordering,
    path::{Path, PathBuf},
    process::Command,
};

use emnetchain_test_support as support;
use support::Service;
use tempfile::TempDir;

/// The version of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    /// The release that `./run` has chosen from the list in `./earlier`.
    Earlier,
    /// The commit in `./baseline`.
    Released,
    Current,
}

/// Returns the commit and the rules version of [`Version::Earlier`].
fn earlier_release() -> (String, u32) {
    let line = std::env::var("EMNETCHAIN_TEST_EARLIER").expect("run tests/releases/run --earlier");
    let (commit, rules) = line.split_once(' ').unwrap();
    (commit.to_owned(), rules.parse().unwrap())
}

impl Version {
    /// Returns the newest rules version that this version supports.
    fn rules(self) -> u32 {
        match self {
            Self::Earlier => earlier_release().1,
            Self::Released => 12,
            Self::Current => emnetchain::registry::Rules::NEWEST.0,
        }
    }

    /// Returns the path of something that `tests/releases/run` has prepared for a release.
    fn prepared(self, path: &str) -> Option<PathBuf> {
        let commit = match self {
            Self::Earlier => earlier_release().0,
            Self::Released => include_str!("baseline").to_owned(),
            Self::Current => return None,
        };
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(commit.trim()).join(path);
        assert!(path.exists(), "{} is missing: tests/releases/run makes it", path.display());
        Some(path)
    }

    /// Returns whether the chat has the output format of 0.6.0, which hides links by default.
    fn has_terse_chat(self) -> bool {
        self.rules() >= 12
    }

    /// Returns the command of a chat that prints its links.
    fn chat(self, url: &str, name: &str) -> Command {
        let mut command = self.command();
        command.args(["node", url, "--stdin", "--name", name]);
        command.args(self.has_terse_chat().then_some("--details"));
        command
    }

    /// Returns a part of the line in which the chat `own` lists `member`. Names sort in the order
    /// of joining.
    fn member_line(self, own: &str, member: &str) -> String {
        if !self.has_terse_chat() {
            return format!("({member}) is a member");
        }
        match member.cmp(own) {
            Ordering::Less => format!("* {member} is here"),
            Ordering::Equal => format!("* you joined as {member}"),
            Ordering::Greater => format!("* {member} joined"),
        }
    }

    /// Returns a part of the line in which this version's chat reports that `member` has left.
    fn departure_line(self, member: &str) -> String {
        if self.has_terse_chat() { format!("* {member} left") } else { "has left".to_owned() }
    }

    fn command(self) -> Command {
        let released = self.prepared("target/debug/EMNetChain");
        let mut command =
            Command::new(released.unwrap_or_else(|| env!("CARGO_BIN_EXE_EMNetChain").into()));
        command.env_clear();
        command
    }

    /// Returns the folder of `emnetchain.py`.
    fn python_dir(self) -> PathBuf {
        let released = self.prepared("released/baseline/proto-docs/clients");
        released.unwrap_or_else(|| support::python::PAGES.into())
    }

    fn example(self, file: &str) -> PathBuf {
        self.python_dir().join("examples").join(file)
    }

    /// Starts a new single instance, with its data in the returned folder's `data`.
    fn serve_alone(self) -> (Service, TempDir) {
        let dir = TempDir::new().unwrap();
        let service = self.serve(&dir.path().join("data"), Vec::new());
        service.wait_ready();
        (service, dir)
    }

    fn serve(self, data_dir: &Path, arguments: Vec<String>) -> Service {
        let mut command = self.command();
        command.args(support::command(&[], data_dir, &arguments).get_args());
        Service::try_start_as(command, data_dir, arguments)
            .unwrap_or_else(|(status, log)| panic!("{self:?} exited with {status}:\n{log}"))
    }
}
