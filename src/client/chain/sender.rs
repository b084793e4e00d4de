//! [`ChainSender`], a cloneable handle for sending while another task reads the events.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use crate::{
    base::{ids::Part, limits::LINK_MESSAGE_BYTES_MAX},
    client::{
        SendFailed,
        driver::commands::{NodeCommand, NodeShared},
    },
};

/// Sends reliable messages for a [`Chain`](super::Chain). It does not keep the node alive.
#[derive(Clone, Debug)]
pub struct ChainSender {
    pub(in crate::client) commands: mpsc::Sender<NodeCommand>,
    pub(in crate::client) shared: Arc<NodeShared>,
}

/// Why a flush cannot confirm delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FlushError {
    /// Messages, own or forwarded, were dropped since the last flush. A broadcast counts on each
    /// side that did not acknowledge it.
    #[error("messages were not delivered: {tail} towards the tail, {head} towards the head")]
    #[non_exhaustive]
    Undelivered {
        /// Messages that no tail neighbour acknowledged.
        tail: u64,
        /// Messages that no head neighbour acknowledged.
        head: u64,
    },
    /// The node's runtime was shut down, so the fate of its messages is unknown.
    #[error("the node's runtime was shut down")]
    Aborted,
    /// The node's task has panicked, so the fate of its messages is unknown.
    #[error("the node has crashed")]
    Crashed,
}

impl ChainSender {
    /// See [`Chain::send_reliable`](super::Chain::send_reliable).
    ///
    /// # Errors
    /// If the message is too large, or the node has ended.
    pub async fn send_reliable(
        &self,
        part: Part,
        message: impl Into<Vec<u8>>,
    ) -> Result<(), SendFailed> {
        self.submit(message.into(), |bytes| NodeCommand::Send { part, bytes, reliable: true }).await
    }

    /// See [`Chain::broadcast`](super::Chain::broadcast).
    ///
    /// # Errors
    /// If the message is too large, or the node has ended.
    pub async fn broadcast(&self, message: impl Into<Vec<u8>>) -> Result<(), SendFailed> {
        self.submit(message.into(), NodeCommand::Broadcast).await
    }

    /// See [`Chain::flush`](super::Chain::flush).
    ///
    /// # Errors
    /// If messages were dropped since the node's last flush, by whichever sender.
    pub async fn flush(&self) -> Result<(), FlushError> {
        // If the node is ending, it counts what is left.
        if !self.settle().await && !self.shared.wait_until_finished().await {
            return Err(self.shared.why_gone(FlushError::Aborted, FlushError::Crashed));
        }
        match self.shared.take_undelivered() {
            [0, 0] => Ok(()),
            [tail, head] => Err(FlushError::Undelivered { tail, head }),
        }
    }

    /// Waits until the send queues are past all messages so far. Returns false if the node ends.
    pub(in crate::client) async fn settle(&self) -> bool {
        let (done, flushed) = oneshot::channel();
        self.commands.send(NodeCommand::Flush(done)).await.is_ok() && flushed.await.is_ok()
    }

    pub(super) async fn submit(
        &self,
        bytes: Vec<u8>,
        command: impl FnOnce(Vec<u8>) -> NodeCommand,
    ) -> Result<(), SendFailed> {
        if bytes.len() > LINK_MESSAGE_BYTES_MAX {
            return Err(SendFailed::TooLarge(bytes.len()));
        }
        self.commands.send(command(bytes)).await.map_err(|_| SendFailed::Ended)
    }
}
