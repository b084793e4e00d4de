//! [`Node`], the handle that [`ChainBuilder`](super::ChainBuilder) returns.

mod blocking;
mod error;
mod room;
mod sender;

use std::{
    future::poll_fn,
    ops::Deref,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};

use futures_core::Stream;
use tokio::sync::oneshot;

pub use self::{blocking::BlockingNode, error::DeliveryError, sender::NodeSender};
use super::{core::CloseMode, driver::events::NodeEventReceiver, node_event::NodeEvent};
use crate::base::limits::LINK_DELIVERY_TIMEOUT;

/// A node in a chain: a [`Stream`] of events, with all methods of [`NodeSender`]. It is made by
/// [`Self::builder`].
///
/// Keep reading events. A node that leaves 32 MiB unread slows the senders, and after 8 seconds
/// without a read it misses messages ([`NodeEvent::Gap`]).
///
/// Dropping it leaves the chain in the background, but the node ends with its runtime. So call
/// [`Self::leave`] before `main` returns, or the last messages are lost.
#[derive(Debug)]
pub struct Node {
    pub(super) sender: NodeSender,
    pub(super) events: NodeEventReceiver,
    pub(super) close: Option<oneshot::Sender<(CloseMode, Duration)>>,
}

impl Node {
    /// Waits for the next event. Returns `None` once the node has stopped. This method is cancel
    /// safe.
    pub async fn next(&mut self) -> Option<NodeEvent> {
        poll_fn(|context| self.events.poll_next(context)).await
    }

    /// Returns the next event if there is one now.
    pub fn try_next(&mut self) -> Option<NodeEvent> {
        self.events.try_next()
    }

    /// Returns a handle for sending from other tasks and threads.
    pub fn sender(&self) -> NodeSender {
        self.sender.clone()
    }

    /// Flushes, and leaves the chain. The service links the neighbours to each other at once, and
    /// forgets this node. Unread events are discarded.
    ///
    /// # Errors
    /// As [`NodeSender::flush`]. The node has left all the same.
    pub async fn leave(self) -> Result<(), DeliveryError> {
        self.end(CloseMode::Leave).await
    }

    /// Flushes, and disconnects without leaving: a program that joins with the same
    /// [`secret_file`](super::ChainBuilder::secret_file) resumes with this node's id.
    ///
    /// # Errors
    /// As [`NodeSender::flush`].
    pub async fn detach(self) -> Result<(), DeliveryError> {
        self.end(CloseMode::Detach).await
    }

    /// Starts to leave or detach, flushing for at most `linger`. [`Self::next`] then returns the
    /// remaining events and `None`, and [`NodeSender::flush`] reports what was not delivered. Only
    /// the first call has an effect.
    pub fn close(&mut self, mode: CloseMode, linger: Duration) {
        if let Some(close) = self.close.take() {
            // A refused node has ended already.
            let _ = close.send((mode, linger));
        }
    }

    async fn end(mut self, mode: CloseMode) -> Result<(), DeliveryError> {
        // Unlike the linger, a flush lasts as long as it makes progress.
        let sender = self.sender();
        let departed = sender.shared().reader.departed();
        let mut settled = pin!(sender.settle());
        loop {
            tokio::select! {
                _ = &mut settled => break,
                Some(_) = self.next() => {}
            }
        }
        self.close(mode, LINK_DELIVERY_TIMEOUT);
        while self.next().await.is_some() {}
        sender.flush_knowing(&departed).await
    }
}

impl Stream for Node {
    type Item = NodeEvent;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<NodeEvent>> {
        self.events.poll_next(context)
    }
}

impl Deref for Node {
    type Target = NodeSender;

    fn deref(&self) -> &NodeSender {
        &self.sender
    }
}
