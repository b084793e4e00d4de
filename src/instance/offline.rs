//! Work on the data of an instance that does not run: one line on standard output says
//! what was found or made, and one on standard error what is at fault, because there are no logs
//! here.

use std::path::{Path, PathBuf};

use super::error_chain;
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
            let said = console::say(&format!("{report}\n"));
            if damaged { Exit::Data } else { said }
        }
        Err(error) => refuse(&error),
    })
}

/// Writes the registry of a data directory into a new file.
pub fn backup(data_dir: PathBuf, file: PathBuf) -> Exit {
    unless_stopped("no backup was made", move || match storage::backup(&data_dir, &file) {
        Ok(backup) => console::say(&format!("{}: {backup}\n", file.display())),
        Err(error @ StorageError::Locked { .. }) => {
            console::complain(&format!(
                "{error}; or leave out --data-dir, and the instance that runs is asked, at \
                 --http-addr"
            ));
            Exit::of(error.exit_code())
        }
        Err(error) => refuse(&error),
    })
}

/// Does work on another thread. A signal ends the process before the work is done, and the
/// temporary files of the work go with it.
fn unless_stopped(undone: &str, work: impl FnOnce() -> Exit + Send + 'static) -> Exit {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return work(); // a signal ends it as it ends any program
    };
    let exit = runtime.block_on(async {
        tokio::select! {
            biased;
            () = signals::stopped() => {
                storage::remove_scratch();
                console::complain(&format!("it was told to stop; {undone}"));
                Exit::Unavailable
            }
            done = tokio::task::spawn_blocking(work) => done.unwrap_or(Exit::Internal),
        }
    });
    runtime.shutdown_background();
    exit
}

/// Founds a new cluster with the registry of a backup.
pub fn restore(file: &Path, data_dir: &Path, node: InstanceId) -> Exit {
    // How others reach it is settled when it starts.
    match storage::restore(file, data_dir, node, Member::default()) {
        Ok(restored) => console::say(&format!("{restored}\n")),
        Err(error) => refuse(&error),
    }
}

fn refuse(error: &StorageError) -> Exit {
    console::complain(&error_chain(error));
    Exit::of(error.exit_code())
}
