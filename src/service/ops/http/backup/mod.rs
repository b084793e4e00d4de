//! `GET /api/v1/backup`: streams the registry as one file while the instance serves. A backup
//! contains every client's addresses and repair ids, so [`super::access`] treats it like a change.
//!
//! One backup runs at a time, read from disk in chunks at the client's pace. A client that reads
//! nothing for a connection's maximum lifetime is disconnected. Only the client can verify and
//! store the file, so the backup metric is set when it confirms with `POST /api/v1/backup/kept`.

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

use super::{
    HttpSources,
    activity::{ConnectionActivity, StreamDeadline},
    json::{JsonBody, done, error_response},
    no_store,
    route::ApiRoute,
};
use crate::{
    base::{clock, log},
    ops::{BackupFile, api::Nothing},
};

/// Timeout for the first byte of a backup. The backend's own timeout is shorter.
pub const PREPARATION_TIMEOUT: Duration = Duration::from_secs(330);

/// How much of a backup is in memory at a time.
const CHUNK_BYTES: usize = 256 * 1024;

/// The media type of a backup.
const BYTES: &str = "application/octet-stream";

/// Header with the index of the last log entry in the backup.
const ENTRY: HeaderName = HeaderName::from_static("emnetchain-entry");

/// Header with the number of records in the backup.
const RECORDS: HeaderName = HeaderName::from_static("emnetchain-records");

/// The backup state of one instance.
#[derive(Clone)]
pub(super) struct Backups {
    /// Allows one backup at a time.
    permit: Arc<Semaphore>,
    /// When the last completely sent backup was created, in Unix seconds; 0 for none.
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
    Extension(activity): Extension<ConnectionActivity>,
) -> Response {
    let Backups { permit, last } = sources.backups.clone();
    let Ok(permit) = permit.try_acquire_owned() else {
        let why = "another backup is in progress on this instance; retry when it has finished";
        return error_response(StatusCode::SERVICE_UNAVAILABLE, why);
    };
    let deadline = activity.begin_stream(PREPARATION_TIMEOUT);
    let made = i64::try_from(clock::unix_seconds()).unwrap_or(i64::MAX);
    let backup = match sources.backend.backup().await {
        Ok(backup) => backup,
        Err(why) => {
            log::warn!(%why, "cannot create a backup");
            return error_response(StatusCode::SERVICE_UNAVAILABLE, why);
        }
    };
    let BackupFile { bytes, entry, records, .. } = backup;
    log::info!(bytes, entry, records, "sending a backup");
    let headers = [
        (header::CONTENT_TYPE, BYTES.to_owned()),
        (header::CONTENT_LENGTH, bytes.to_string()),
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

/// What a download holds until it ends.
struct BackupTransfer {
    deadline: StreamDeadline,
    _permit: OwnedSemaphorePermit,
    made: i64,
    last: Arc<AtomicI64>,
}

/// Streams the file, and releases `transfer` with the last chunk.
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

/// Records that the operator has stored this instance's last backup.
async fn confirm(
    State(sources): State<HttpSources>,
    JsonBody(Nothing {}): JsonBody<Nothing>,
) -> Response {
    match sources.backups.last.load(Ordering::Relaxed) {
        0 => {
            let why = "this instance has sent no complete backup since it started";
            error_response(StatusCode::CONFLICT, why)
        }
        made => {
            sources.metrics.backup_timestamp.set(made);
            done("the backup is recorded as stored".to_owned())
        }
    }
}
