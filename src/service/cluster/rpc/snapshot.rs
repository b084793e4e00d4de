//! Streams a snapshot file to another instance: a request, the file in checksummed frames, and one
//! response after installation. At most one frame is in memory. The sender cancels by closing the
//! connection.
//!
//! The request's id identifies the file, and the recipient sends receipts (see `receipt`). The
//! first receipt says how much of the file the recipient has kept from an interrupted attempt, and
//! the sender continues from there.

use std::{pin::pin, time::Duration};

use futures_util::{StreamExt as _, stream};
use openraft::raft::SnapshotResponse;
use tokio::{
    io::{AsyncWrite, AsyncWriteExt as _},
    time::{sleep, timeout},
};

use super::{
    Response, RpcFrame, RpcRequest,
    frame::{self, RpcFrameError, RpcFrameReader},
    link::{CallError, IDLE_TIMEOUT, write_out},
    receipt,
};
use crate::{
    base::{limits::TRANSFER_STEP_BYTES, runtime::spawn_blocking},
    cluster::rpc::transport::Stream,
    storage::{
        SnapshotFile,
        raft_types::{TypeConfig, Vote},
    },
};

/// How long the sender waits for the recipient to verify and install a snapshot that has arrived.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Sends the bytes of a snapshot that the recipient lacks, over a connection of its own, and waits
/// until it is installed. `on_stored` is called with the bytes that the recipient has. Dropping the
/// future cancels the transfer.
///
/// # Errors
/// If the snapshot did not arrive, or was not installed.
pub(in crate::cluster) async fn send(
    stream: Box<dyn Stream>,
    vote: Vote,
    snapshot: &SnapshotFile,
    on_stored: impl Fn(u64),
) -> Result<SnapshotResponse<TypeConfig>, CallError> {
    let (input, mut output) = tokio::io::split(stream);
    let (mut frames, bytes) = (RpcFrameReader::new(input), snapshot.bytes());
    let id = snapshot.meta().last_log_id.map_or_default(|last| last.index + 1);
    let mut request =
        frame::encode(id, &RpcRequest::Snapshot { vote, bytes }).map_err(unreadable)?;
    write_out(&mut output, &mut request).await.map_err(|_| CallError::Lost)?;
    let first = timeout(IDLE_TIMEOUT, frames.next()).await;
    let first = first.map_err(|_| CallError::Late(IDLE_TIMEOUT))?;
    let first = first.ok().flatten().ok_or(CallError::Lost)?;
    let Some(mut stored) = receipt::decode(&first) else { return response(&first) };
    on_stored(stored);
    let chunks = stream::try_unfold((output, stored), async |(mut output, at)| {
        let written = write_chunk(&mut output, snapshot, at).await?;
        Ok((written > 0).then_some(((), (output, at + written))))
    });
    let (mut chunks, mut is_written) = (pin!(chunks), false);
    loop {
        let has_arrived = is_written && stored >= bytes;
        let patience = if has_arrived { INSTALL_TIMEOUT } else { IDLE_TIMEOUT };
        tokio::select! {
            // Read first, because a refusal explains why a write fails.
            biased;
            frame = frames.next() => {
                let frame = frame.ok().flatten().ok_or(CallError::Lost)?;
                let Some(number) = receipt::decode(&frame) else { return response(&frame) };
                stored = number;
                on_stored(number);
            }
            chunk = chunks.next(), if !is_written => match chunk {
                Some(Err(error)) => return Err(error),
                more => is_written = more.is_none(),
            },
            () = sleep(patience) => return Err(CallError::Late(patience)),
        }
    }
}

/// Writes the frame that begins at this offset of the file. Returns its bytes of the file, which
/// are 0 at the end.
async fn write_chunk(
    output: &mut (impl AsyncWrite + Unpin),
    snapshot: &SnapshotFile,
    at: u64,
) -> Result<u64, CallError> {
    let length = snapshot.bytes().saturating_sub(at).min(TRANSFER_STEP_BYTES as u64);
    if length > 0 {
        let file = snapshot.clone();
        let read = move || frame::encode_raw(0, length as usize, |body| file.read_at(body, at));
        let chunk = spawn_blocking(read).await.map_err(|_| CallError::Lost)?.map_err(unreadable)?;
        output.write_all(&chunk).await.map_err(|_| CallError::Lost)?;
        output.flush().await.map_err(|_| CallError::Lost)?;
    }
    Ok(length)
}

fn unreadable(error: RpcFrameError) -> CallError {
    CallError::Unsendable(error.to_string())
}

fn response(frame: &RpcFrame) -> Result<SnapshotResponse<TypeConfig>, CallError> {
    let answer = frame::decode(&frame.body).map_err(|_| CallError::Mismatched)?;
    if let Response::Failed(why) = answer {
        return Err(CallError::Failed(why));
    }
    let Response::Snapshot(response) = answer else { return Err(CallError::Mismatched) };
    Ok(response)
}
