//! `EMNetChain backup FILE`: downloads the registry of a running instance to a new file.

use std::path::Path;

use emnetchain_common::platform::{
    self,
    console::{complain, try_say},
};
use emnetchain_service::{
    config::Sources,
    ops::{api::Nothing, http::backup::PREPARATION_TIMEOUT},
    storage::BackupDraft,
};

use super::{admin_client::AdminClient, failure::Failure};

pub(super) fn run(file: &Path, sources: &Sources) -> Result<(), Failure> {
    let line =
        download(file, sources).map_err(|failure| failure.with_outcome("no backup was made"))?;
    Ok(try_say(&line)?)
}

fn download(file: &Path, sources: &Sources) -> Result<String, Failure> {
    let instance = AdminClient::new(sources)?.choose()?;
    let mut draft = BackupDraft::create(file)?;
    instance.download("/api/v1/backup", PREPARATION_TIMEOUT, stopped(), |chunk| {
        Ok(draft.write(chunk)?)
    })?;
    let backup = draft.finish()?;
    // The file is complete even if this confirmation is lost.
    if let Err(why) = AdminClient::Only(instance).post("/api/v1/backup/kept", &Nothing {}) {
        complain(&format!("the last-backup metric was not updated: {why}"));
    }
    Ok(format!("{}: {backup}\n", file.display()))
}

/// Resolves on a stop signal. Returning an error, instead of dying, removes the temporary file.
async fn stopped() -> Failure {
    platform::signals::stopped().await;
    Failure::unavailable("interrupted by a signal")
}
