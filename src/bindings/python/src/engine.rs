//! The thread on which a node runs.

use std::{io, sync::mpsc, time::Duration};

use emnetchain_client::client::{CloseMode, JoinFailed};
use pyo3::prelude::*;
use tokio::sync::oneshot;

use crate::{errors, operation::Operation};

/// How long a node flushes when its program is in a hurry, because of an exception.
pub(crate) const HURRIED_LINGER: Duration = Duration::from_secs(2);

/// How a program wants its node to end.
#[derive(Clone, Copy)]
pub(crate) struct CloseRequest {
    pub(crate) mode: CloseMode,
    pub(crate) is_hurried: bool,
}

impl CloseRequest {
    /// For a program that leaves or detaches in order.
    pub(crate) fn chosen(detach: bool) -> Self {
        Self { mode: if detach { CloseMode::Detach } else { CloseMode::Leave }, is_hurried: false }
    }

    pub(crate) fn hurried(mode: CloseMode) -> Self {
        Self { mode, is_hurried: true }
    }
}

/// Runs `join` on a new thread. It yields the handle for Python, which the operation returns, and a
/// future that lasts as long as the node. The node runs only once Python has the handle. So if the
/// operation is cancelled, the service has heard nothing, and keeps no seat for the node.
///
/// The future returns the channel whose closing tells Python that the node has ended. That channel
/// is dropped after the runtime, because the program may then reuse the numbers of our descriptors.
pub(crate) fn start<Handle, Life>(
    join: impl Future<Output = Result<(Handle, Life), JoinFailed>> + Send + 'static,
) -> io::Result<Operation>
where
    Handle: for<'py> IntoPyObject<'py> + Send + 'static,
    Life: Future,
{
    let (reply, joined) = oneshot::channel();
    let (confirm, is_taken) = mpsc::channel();
    emnetchain_guest::spawn(move || {
        let mut reply = Some(reply);
        let mut answer = |result| drop(reply.take().map(|reply| reply.send(result)));
        let ended = emnetchain_guest::block_on(async {
            let (handle, life) = join.await?;
            answer(Ok(handle));
            // Awaiting instead would let this thread's runtime start the node's task.
            Ok(if is_taken.recv().is_ok() { Some(life.await) } else { None })
        });
        if let Err(error) = ended.map_err(JoinFailed::System).flatten() {
            answer(Err(error));
        }
    })?;
    Ok(Operation::new(async move {
        let handle = joined.await.map_err(|_| errors::crashed())?.map_err(errors::join_failed)?;
        confirm.send(()).map_err(|_| errors::crashed())?;
        Ok(handle)
    }))
}
