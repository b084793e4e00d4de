//! `EMNetChain backup FILE`: asks a running instance for its registry, and keeps it in a file.

use std::path::Path;

use super::{admin_client::Remote, failure::Failure};
use crate::{
    config::Sources,
    ops::{api::Nothing, http::backup::PREPARATION_MAX},
    platform::{
        self,
        console::{complain, try_say},
    },
    storage::BackupDraft,
};

/// Has the instance make a backup, and writes it into a new file.
pub(super) fn run(file: &Path, sources: &Sources) -> Result<(), Failure> {
    let line = receive(file, sources).map_err(|failure| failure.so("no backup was made"))?;
    Ok(try_say(&line)?)
}

fn receive(file: &Path, sources: &Sources) -> Result<String, Failure> {
    let instance = Remote::of(sources)?;
    let mut draft = BackupDraft::create(file)?;
    instance
        .download("/api/v1/backup", PREPARATION_MAX, stopped(), |piece| Ok(draft.write(piece)?))?;
    let backup = draft.finish()?;
    // The file is whole, whether the instance learns of it or not.
    if let Err(why) = instance.post("/api/v1/backup/kept", &Nothing {}) {
        complain(&format!("the metric of the last backup stays as it was: {why}"));
    }
    Ok(format!("{}: {backup}\n", file.display()))
}

/// Waits until the process is told to stop, so that it leaves no draft behind.
async fn stopped() -> Failure {
    platform::signals::stopped().await;
    Failure::instance("it was told to stop")
}
