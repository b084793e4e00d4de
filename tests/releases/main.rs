//! Compatibility tests: the current programs run with the last release's programs and examples, and
//! on the data of every release. `./build` builds that release from this repository's history.

mod c_library;
mod chat;
mod fixtures;
mod legacy;
mod rolling;
mod rooms;
mod rust;
mod transfer;
mod wheel;

use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use emnetchain_test_support as support;
use support::{Service, release};
use tempfile::TempDir;

/// The version of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    /// The commit in `./baseline`. `EMNETCHAIN_TEST_OLD_PROGRAM` names another program instead.
    Released,
    Current,
}

impl Version {
    /// Returns the newest rules version that this version supports.
    fn rules(self) -> u32 {
        match self {
            Self::Released => 13,
            Self::Current => emnetchain_service::registry::Rules::NEWEST.0,
        }
    }

    /// Returns the command of a chat that prints its links.
    fn chat(self, url: &str, name: &str) -> Command {
        let mut command = self.command();
        command.args(["node", url, "--stdin", "--details", "--name", name]);
        command
    }

    fn command(self) -> Command {
        static RELEASED: LazyLock<PathBuf> = LazyLock::new(|| {
            std::env::var_os("EMNETCHAIN_TEST_OLD_PROGRAM")
                .map_or_else(|| release::build("program"), PathBuf::from)
        });
        let mut command = match self {
            Self::Released => Command::new(&*RELEASED),
            Self::Current => Command::new(env!("CARGO_BIN_EXE_EMNetChain")),
        };
        command.env_clear();
        command
    }

    /// Returns the path of a file in this version's checkout.
    fn file(self, path: &str) -> PathBuf {
        match self {
            Self::Released => release::build("source").join(path),
            Self::Current => Path::new(env!("CARGO_MANIFEST_DIR")).join(path),
        }
    }

    fn example(self, file: &str) -> PathBuf {
        self.file("proto-docs/clients/examples").join(file)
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
