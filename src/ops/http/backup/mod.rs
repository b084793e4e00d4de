//! `GET /api/v1/backup`: the whole registry as one file, while the instance serves. It holds every
//! client's addresses and repair ids, so it takes what a change of the cluster takes
//! ([`super::gate`]).
//!
//! One at a time, in pieces that are read from the disk as the reader takes them. A reader that
//! takes none within the life of a connection is cut off. What has arrived is the reader's to
//! check: when it has the file on its disk, it says so by `POST /api/v1/backup/kept`, and the
//! metric tells that there is a backup.

mod compat;

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use axum::{
    Extension,
    body::Body,
    extract::State,
    http::{HeaderName, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use futures_util::{Stream, stream};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::spawn_blocking,
};

pub use self::compat::*;
use super::{
    HttpSources,
    deadline::{ConnectionDeadline, PinGuard},
    json::{JsonBody, done, error_response},
    no_store,
    route::ApiRoute,
};
use crate::{
    base::clock,
    ops::{BackupFile, api::Nothing},
};

/// Longest wait for the first byte. The instance gives up before that.
pub const PREPARATION_TIMEOUT: Duration = Duration::from_secs(330);

/// Bytes that are in memory at one time.
const CHUNK_BYTES: usize = 256 * 1024;

/// The media type of a backup.
const BYTES: &str = "application/octet-stream";

/// The entry through which a backup goes.
const ENTRY: HeaderName = HeaderName::from_static("emnetchain-entry");

/// The records that it holds.
const RECORDS: HeaderName = HeaderName::from_static("emnetchain-records");

/// The backups of one instance.
#[derive(Clone)]
pub(super) struct Backups {
    /// There is one at a time.
    permit: Arc<Semaphore>,
    /// When the last one that was handed out whole was made, in seconds of Unix time; 0 for none.
    last: Arc<AtomicI64>,
}

impl Backups {
    pub(super) fn new() -> Self {
        Self { permit: Arc::new(Semaphore::new(1)), last: Arc::default() }
    }
}

pub(super) fn routes() -> Vec<ApiRoute> {
    vec![
        ApiRoute::get("/api/v1/backup", "downloadBackup", download)
            .summary("Download a backup")
            .description("It contains every result that a client received before the request.")
            .response(200, "The registry as a snapshot file.", BYTES, None)
            .header::<u64>(200, ENTRY.as_str(), "The index of the last log entry in the backup.")
            .header::<u64>(200, RECORDS.as_str(), "The number of records in the backup.")
            .error(503, "Another backup is in progress, disk space is low, or the backup failed."),
        ApiRoute::new(Method::HEAD, "/api/v1/backup", "checkBackupAccess", head)
            .summary("Check access without creating a backup")
            .empty(200, "Access is allowed."),
        ApiRoute::action("/api/v1/backup/kept", "confirmBackup", confirm)
            .summary("Confirm that the last backup is safely stored")
            .description("Sets the metric `emnetchain_backup_timestamp_seconds`.")
            .error(409, "This instance has sent no complete backup since it started."),
    ]
}

/// Answers HEAD without making a backup, so without its length (RFC 9110 section 9.3.2).
async fn head() -> Response {
    no_store([(header::CONTENT_TYPE, BYTES)])
}

async fn download(
    State(sources): State<HttpSources>,
    Extension(deadline): Extension<ConnectionDeadline>,
) -> Response {
    let Backups { permit, last } = sources.backups.clone();
    let Ok(permit) = permit.try_acquire_owned() else {
        let why = "this instance is handing out another backup; ask again when that is done";
        return error_response(StatusCode::SERVICE_UNAVAILABLE, why);
    };
    let deadline = deadline.pin();
    deadline.renew_for(PREPARATION_TIMEOUT);
    let made = i64::try_from(clock::unix_seconds()).unwrap_or(i64::MAX);
    let backup = match sources.backend.backup().await {
        Ok(backup) => backup,
        Err(why) => {
            tracing::warn!(%why, "an operator is denied a backup");
            return error_response(StatusCode::SERVICE_UNAVAILABLE, why);
        }
    };
    let BackupFile { bytes, entry, records, .. } = backup;
    tracing::info!(bytes, entry, records, "a backup is sent");
    let headers = [
        (header::CONTENT_TYPE, BYTES.to_owned()),
        (header::CONTENT_LENGTH, bytes.to_string()),
        // The next backup does not wait for a reader that keeps the connection.
        (header::CONNECTION, "close".to_owned()),
        (ENTRY, entry.to_string()),
        (RECORDS, records.to_string()),
    ];
    no_store(
        (
            headers,
            Body::from_stream(chunks(
                backup,
                BackupTransfer { deadline, _permit: permit, made, last },
            )),
        )
            .into_response(),
    )
}

/// The parts of a backup while it is sent.
struct BackupTransfer {
    deadline: PinGuard,
    _permit: OwnedSemaphorePermit,
    made: i64,
    last: Arc<AtomicI64>,
}

/// Returns the bytes of the file; the last piece sets everything free.
fn chunks(backup: BackupFile, transfer: BackupTransfer) -> impl Stream<Item = io::Result<Vec<u8>>> {
    let BackupFile { bytes, read_at, .. } = backup;
    stream::try_unfold((0, Some(transfer)), move |(at, transfer)| {
        let read_at = Arc::clone(&read_at);
        async move {
            let Some(transfer) = transfer.filter(|_| at < bytes) else { return Ok(None) };
            transfer.deadline.renew();
            let length = usize::try_from(bytes - at).unwrap_or(usize::MAX).min(CHUNK_BYTES);
            let read = spawn_blocking(move || {
                let mut chunk = vec![0; length];
                read_at(&mut chunk, at).map(|()| chunk)
            });
            let chunk = read.await.map_err(io::Error::other)??;
            let next = at + length as u64;
            if next == bytes {
                transfer.last.store(transfer.made, Ordering::Relaxed);
            }
            Ok(Some((chunk, (next, (next < bytes).then_some(transfer)))))
        }
    })
}

/// Notes that an operator has the last backup of this instance on a disk.
async fn confirm(
    State(sources): State<HttpSources>,
    JsonBody(Nothing {}): JsonBody<Nothing>,
) -> Response {
    match sources.backups.last.load(Ordering::Relaxed) {
        0 => {
            let why = "this instance has handed out no backup since it started";
            error_response(StatusCode::CONFLICT, why)
        }
        made => {
            sources.metrics.backup_timestamp.set(made);
            done("the backup is known to be kept".to_owned())
        }
    }
}
