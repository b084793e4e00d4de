//! The `check`, `backup` and `restore` commands, which work on the data directory of a stopped
//! instance. Logging is not set up for them: results go to standard output, errors to standard
//! error.

use std::path::{Path, PathBuf};

use super::exit::with_remedy;
use crate::{
    base::ids::InstanceId,
    platform::{
        console::{self, Exit},
        signals,
    },
    storage::{self, StorageError, raft_types::Member},
};

/// Checks a data directory.
pub fn check(data_dir: PathBuf) -> Exit {
    unless_stopped("nothing was checked", move || match storage::check(&data_dir) {
        Ok(report) => {
            let damaged = report.is_damaged();
            let printed = console::say(&format!("{report}\n"));
            if damaged { Exit::Data } else { printed }
        }
        Err(error) => fail(&error),
    })
}

/// Writes the registry of a data directory into a new file.
pub fn backup(data_dir: PathBuf, file: PathBuf) -> Exit {
    unless_stopped("no backup was made", move || match storage::backup(&data_dir, &file) {
        Ok(backup) => console::say(&format!("{}: {backup}\n", file.display())),
        Err(error @ StorageError::Locked { .. }) => {
            console::complain(&format!(
                "{error}; or leave out --data-dir to back up the running instance through \
                 --http-addr"
            ));
            Exit::of(error.exit_code())
        }
        Err(error) => fail(&error),
    })
}

/// Runs `work` on another thread. A signal ends the process early and removes the temporary files.
fn unless_stopped(consequence: &str, work: impl FnOnce() -> Exit + Send + 'static) -> Exit {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return work(); // signals keep their default action
    };
    let exit = runtime.block_on(async {
        tokio::select! {
            biased;
            () = signals::stopped() => {
                storage::remove_scratch();
                console::complain(&format!("interrupted; {consequence}"));
                Exit::Unavailable
            }
            done = tokio::task::spawn_blocking(work) => done.unwrap_or(Exit::Internal),
        }
    });
    runtime.shutdown_background();
    exit
}

/// Creates the data directory of a new cluster from a backup.
pub fn restore(file: &Path, data_dir: &Path, node: InstanceId) -> Exit {
    // Its Raft address is recorded when it starts.
    match storage::restore(file, data_dir, node, Member::default()) {
        Ok(restored) => console::say(&format!("{restored}\n")),
        Err(error) => fail(&error),
    }
}

fn fail(error: &StorageError) -> Exit {
    console::complain(&with_remedy(error));
    Exit::of(error.exit_code())
}
