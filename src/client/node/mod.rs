//! [`Node`], the handle that [`ChainBuilder`](super::ChainBuilder) returns.

mod blocking;
mod calls;
mod error;
mod room;
mod sender;
#[cfg(test)]
mod tests;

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
use super::{core::CloseMode, driver::node_queue::NodeEventReceiver, node_event::NodeEvent};
use crate::base::limits::LINK_DELIVERY_TIMEOUT;

/// A node in a room, created with [`Self::builder`]. It is a [`Stream`] of events, and has all
/// methods of [`NodeSender`].
///
/// Keep reading the events. Once 32 MiB are unread, the members that send to this node have to
/// wait. If the program then reads nothing for 8 seconds, it misses messages ([`NodeEvent::Gap`]).
/// Of the unread unreliable messages, the node keeps the newest 1 MiB.
///
/// A node that is dropped leaves the room in the background, but that task ends with the tokio
/// runtime. So call [`Self::leave`] before `main` returns, or the last messages are lost.
#[derive(Debug)]
pub struct Node {
    pub(super) sender: NodeSender,
    pub(super) events: NodeEventReceiver,
    pub(super) close: Option<oneshot::Sender<(CloseMode, Duration)>>,
}

impl Node {
    /// Waits for the next event. Returns `None` once the node has stopped. This method is cancel
    /// safe, so it can be used in `tokio::select!`.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// use emnetchain::client::{NodeEvent, Status};
    ///
    /// # async fn run(mut node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// while let Some(event) = node.next().await {
    ///     match event {
    ///         NodeEvent::Message { from: Some(id), bytes, .. } => {
    ///             println!("{id}: {:?}", String::from_utf8_lossy(&bytes));
    ///         }
    ///         NodeEvent::Gap { messages, .. } => eprintln!("missed up to {messages} messages"),
    ///         // The node keeps retrying, but the user should know why nothing happens.
    ///         NodeEvent::Status(Status { trouble: Some(trouble), .. }) => eprintln!("{trouble}"),
    ///         NodeEvent::Refused(trouble) => return Err(trouble.to_string().into()),
    ///         _ => {}
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn next(&mut self) -> Option<NodeEvent> {
        poll_fn(|context| self.events.poll_next(context)).await
    }

    /// Returns the next event without waiting, or `None` if no event is queued.
    pub fn try_next(&mut self) -> Option<NodeEvent> {
        self.events.try_next()
    }

    /// Takes a request ahead of other events, for a handler that must run while the program's loop
    /// over the events waits in a call. If that loop exists, no request overtakes its sender.
    #[doc(hidden)]
    pub fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<NodeEvent>> {
        self.events.poll_request(context)
    }

    /// Returns a handle for sending from other tasks and threads.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// # async fn run(mut node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// let sender = node.sender();
    /// tokio::spawn(async move {
    ///     while sender.broadcast("tick").await.is_ok() {
    ///         tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    ///     }
    /// });
    /// while let Some(event) = node.next().await {
    ///     println!("{event:?}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn sender(&self) -> NodeSender {
        self.sender.clone()
    }

    /// Flushes the sent messages, and leaves the room. The service forgets this node, and links
    /// its neighbours to each other at once. Unread events are discarded.
    ///
    /// # Errors
    /// The errors of [`NodeSender::flush`]. The node has left even if this call fails.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// # async fn run(node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// node.broadcast("goodbye").await?;
    /// match node.leave().await {
    ///     // An expected error means, for example, that all other members had left already.
    ///     Err(error) if !error.is_expected() => eprintln!("not everything arrived: {error}"),
    ///     _ => {}
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn leave(mut self) -> Result<(), DeliveryError> {
        self.end(CloseMode::Leave).await
    }

    /// Flushes the sent messages, and disconnects without leaving. A program that later joins with
    /// the same [`secret_file`](super::ChainBuilder::secret_file) gets this node's id. To the other
    /// members, detaching looks like a crash.
    ///
    /// # Errors
    /// The errors of [`NodeSender::flush`].
    pub async fn detach(mut self) -> Result<(), DeliveryError> {
        self.end(CloseMode::Detach).await
    }

    /// Starts to leave or detach, and returns at once. The node flushes for at most `linger`.
    /// [`Self::next`] then returns the remaining events followed by `None`, and
    /// [`NodeSender::flush`] reports any messages that were not delivered. Only the first call has
    /// an effect.
    pub fn close(&mut self, mode: CloseMode, linger: Duration) {
        if let Some(close) = self.close.take() {
            // A refused node has ended already.
            let _ = close.send((mode, linger));
        }
    }

    async fn end(&mut self, mode: CloseMode) -> Result<(), DeliveryError> {
        // Flush before closing: `close` gives up after a fixed time, whereas a flush continues for
        // as long as it makes progress.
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
