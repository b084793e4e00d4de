//! Streams a snapshot file to another instance: a request, the file in checksummed frames, and one
//! response after installation. At most one frame is in memory. The sender cancels by closing the
//! connection.

use std::{io, time::Duration};

use openraft::raft::SnapshotResponse;
use tokio::time::timeout;

use super::{
    Response, RpcRequest,
    frame::{self, RpcFrameError, RpcFrameReader},
    link::{CallError, write_out},
};
use crate::{
    base::runtime::spawn_blocking,
    cluster::rpc::transport::Stream,
    storage::{
        SnapshotFile,
        raft_types::{TypeConfig, Vote},
    },
};

/// Bytes of the file in one frame.
const CHUNK_BYTES: usize = 256 * 1024;

/// How long the sender waits for the recipient to verify and install the snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Sends a snapshot over a connection of its own, and waits until it is installed. Dropping the
/// future cancels it.
///
/// # Errors
/// If the snapshot did not arrive, or was not installed.
pub async fn send(
    mut stream: Box<dyn Stream>,
    vote: Vote,
    snapshot: &SnapshotFile,
) -> Result<SnapshotResponse<TypeConfig>, CallError> {
    let unreadable = |error: RpcFrameError| CallError::Unsendable(error.to_string());
    let lost = |_: io::Error| CallError::Lost;
    let bytes = snapshot.bytes();
    let mut out = frame::encode(0, &RpcRequest::Snapshot { vote, bytes }).map_err(unreadable)?;
    let mut at = 0;
    while at < bytes {
        let file = snapshot.clone();
        let length = usize::try_from(bytes - at).unwrap_or(usize::MAX).min(CHUNK_BYTES);
        let read =
            spawn_blocking(move || frame::encode_raw(0, length, |body| file.read_at(body, at)));
        let chunk = read.await.map_err(|_| CallError::Lost)?.map_err(unreadable)?;
        write_out(&mut stream, &mut out).await.map_err(lost)?;
        out = chunk;
        at += length as u64;
    }
    write_out(&mut stream, &mut out).await.map_err(lost)?;
    let mut frames = RpcFrameReader::new(stream);
    let answered = timeout(INSTALL_TIMEOUT, frames.next()).await;
    let answered = answered.map_err(|_| CallError::Late(INSTALL_TIMEOUT))?;
    let answer = answered.ok().flatten().ok_or(CallError::Lost)?;
    let answer = frame::decode(&answer.body).map_err(|_| CallError::Mismatched)?;
    if let Response::Failed(why) = answer {
        return Err(CallError::Failed(why));
    }
    let Response::Snapshot(response) = answer else { return Err(CallError::Mismatched) };
    Ok(response)
}
