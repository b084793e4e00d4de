//! `GET /api/v1/backup`: the whole registry as one file, while the instance serves. It holds every
//! client's addresses and repair ids, so it takes what a change of the cluster takes
//! ([`super::gate`]).
//!
//! One at a time, in pieces that are read from the disk as the reader takes them. A reader that
//! takes none within the life of a connection is cut off. What has arrived is the reader's to
//! check: when it has the file on its disk, it says so by `POST /api/v1/backup/kept`, and the
//! metric tells that there is a backup.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use axum::{
    Extension, Router,
    body::Body,
    extract::State,
    http::{HeaderName, StatusCode, header},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use futures_util::{Stream, stream};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::spawn_blocking,
};

use super::{
    HttpSources,
    admin::{Wish, done, refuse},
    fresh,
    life::{Kept, Lifetime},
};
use crate::{
    base::clock,
    ops::{BackupFile, api::Nothing},
};

/// Longest wait for the first byte. The instance gives up before that.
pub const PREPARATION_MAX: Duration = Duration::from_secs(330);

/// Bytes that are in memory at one time.
const PIECE_BYTES: usize = 256 * 1024;

/// The media type of a backup.
const BYTES: &str = "application/octet-stream";

/// The entry through which a backup goes.
const ENTRY: HeaderName = HeaderName::from_static("emnetchain-entry");

/// The records that it holds.
const RECORDS: HeaderName = HeaderName::from_static("emnetchain-records");

/// The backups of one instance.
#[derive(Clone)]
struct Backups {
    /// There is one at a time.
    turn: Arc<Semaphore>,
    /// When the last one that was handed out whole was made, in seconds of Unix time; 0 for none.
    last: Arc<AtomicI64>,
}

pub(super) fn routes() -> Router<HttpSources> {
    let backups = Backups { turn: Arc::new(Semaphore::new(1)), last: Arc::default() };
    Router::new()
        .route("/api/v1/backup", get(hand_out).head(describe))
        .route("/api/v1/backup/kept", post(keep))
        .layer(Extension(backups))
}

/// Answers HEAD without making a backup, so without its length (RFC 9110 section 9.3.2).
async fn describe() -> Response {
    fresh([(header::CONTENT_TYPE, BYTES)])
}

async fn hand_out(
    State(sources): State<HttpSources>,
    Extension(life): Extension<Lifetime>,
    Extension(Backups { turn, last }): Extension<Backups>,
) -> Response {
    let Ok(turn) = turn.try_acquire_owned() else {
        let why = "this instance is handing out another backup; ask again when that is done";
        return refuse(StatusCode::SERVICE_UNAVAILABLE, why);
    };
    let life = life.keep();
    life.renew_for(PREPARATION_MAX);
    let made = i64::try_from(clock::unix_seconds()).unwrap_or(i64::MAX);
    let backup = match sources.backend.backup().await {
        Ok(backup) => backup,
        Err(why) => {
            tracing::warn!(%why, "an operator is denied a backup");
            return refuse(StatusCode::SERVICE_UNAVAILABLE, why);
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
    fresh(
        (headers, Body::from_stream(pieces(backup, Sending { life, _turn: turn, made, last })))
            .into_response(),
    )
}

/// The parts of a backup while it is sent.
struct Sending {
    life: Kept,
    _turn: OwnedSemaphorePermit,
    made: i64,
    last: Arc<AtomicI64>,
}

/// Returns the bytes of the file; the last piece sets everything free.
fn pieces(backup: BackupFile, held: Sending) -> impl Stream<Item = io::Result<Vec<u8>>> {
    let BackupFile { bytes, read_at, .. } = backup;
    stream::try_unfold((0, Some(held)), move |(at, held)| {
        let read_at = Arc::clone(&read_at);
        async move {
            let Some(held) = held.filter(|_| at < bytes) else { return Ok(None) };
            held.life.renew();
            let length = usize::try_from(bytes - at).unwrap_or(usize::MAX).min(PIECE_BYTES);
            let read = spawn_blocking(move || {
                let mut piece = vec![0; length];
                read_at(&mut piece, at).map(|()| piece)
            });
            let piece = read.await.map_err(io::Error::other)??;
            let next = at + length as u64;
            if next == bytes {
                held.last.store(held.made, Ordering::Relaxed);
            }
            Ok(Some((piece, (next, (next < bytes).then_some(held)))))
        }
    })
}

/// Notes that an operator has the last backup of this instance on a disk.
async fn keep(
    State(sources): State<HttpSources>,
    Extension(Backups { last, .. }): Extension<Backups>,
    Wish(Nothing {}): Wish<Nothing>,
) -> Response {
    match last.load(Ordering::Relaxed) {
        0 => {
            let why = "this instance has handed out no backup since it started";
            refuse(StatusCode::CONFLICT, why)
        }
        made => {
            sources.metrics.backup_timestamp.set(made);
            done("the backup is known to be kept".to_owned())
        }
    }
}
