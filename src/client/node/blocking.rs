//! [`BlockingNode`], for programs without an async runtime.

use std::{collections::BTreeMap, io, time::Duration};

use tokio::{
    runtime::{Handle, Runtime},
    sync::oneshot,
    time::timeout,
};

use super::{DeliveryError, Node, NodeSender};
use crate::{
    base::{ids::MemberId, log},
    client::{
        core::CloseMode,
        event::Status,
        link_stats::LinkStats,
        members::{Host, Member, MembersError},
        node_event::NodeEvent,
        send_error::SendError,
    },
};

/// A [`Node`] that runs on a thread of its own, for game loops and scripts. Created by
/// [`ChainBuilder::join_blocking`](crate::client::ChainBuilder::join_blocking).
///
/// Dropping it blocks until it has flushed and left, as [`Self::leave`] does, but can only log a
/// loss. During a panic, or inside an async runtime, it leaves in the background instead.
///
/// # Panics
/// The blocking methods panic if they are called inside an async runtime.
///
/// # Examples
/// A script iterates over the node, which blocks until each event arrives:
///
/// ```no_run
/// # use emnetchain_client as emnetchain;
/// use emnetchain::client::{Node, NodeEvent};
///
/// # fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let mut node = Node::builder("emnet://chain.example/blue").join_blocking()?;
/// while let Some(event) = node.next() {
///     if let NodeEvent::Message { from: Some(id), is_broadcast: true, .. } = event {
///         node.send_to(id, "hello, you")?;
///         break;
///     }
/// }
/// node.leave()?;
/// # Ok(())
/// # }
/// ```
///
/// A game loop never has to block. It reads with [`Self::try_next`], and sends with the `try_` and
/// unreliable methods of [`Self::sender`]:
///
/// ```no_run
/// # use emnetchain_client as emnetchain;
/// use emnetchain::client::{Node, NodeEvent};
///
/// # fn draw_frame() -> bool { false }
/// # fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let mut node = Node::builder("emnet://chain.example/blue").join_blocking()?;
/// while draw_frame() {
///     while let Some(event) = node.try_next() {
///         if let NodeEvent::Message { from: Some(id), bytes, .. } = event {
///             println!("{id} is at {bytes:?}");
///         }
///     }
///     node.sender().broadcast_unreliable([12, 80])?;
/// }
/// node.leave()?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct BlockingNode {
    node: Node,
    runtime: Handle,
    /// Keeps the runtime's thread running, because calls use its timers even after the node has
    /// ended.
    _alive: oneshot::Sender<()>,
}

impl BlockingNode {
    /// Moves the runtime of a node to a new thread.
    pub(in crate::client) fn spawn(node: Node, runtime: Runtime) -> io::Result<Self> {
        let (handle, sender) = (runtime.handle().clone(), node.sender());
        let (alive, dropped) = oneshot::channel();
        std::thread::Builder::new().name("emnetchain-node".into()).spawn(move || {
            runtime.block_on(async {
                let _ = dropped.await;
                sender.shared().wait_until_finished().await;
            });
            // A name lookup may still be blocked.
            runtime.shutdown_background();
        })?;
        Ok(Self { node, runtime: handle, _alive: alive })
    }

    /// Returns the next event without waiting, or `None` if no event is queued.
    pub fn try_next(&mut self) -> Option<NodeEvent> {
        self.node.try_next()
    }

    /// Waits up to `time` for the next event. Returns `None` on a timeout, or if the node has
    /// stopped; [`NodeSender::has_ended`] tells the two apart. To wait without a timeout, use the
    /// node as an [`Iterator`].
    pub fn next_timeout(&mut self, time: Duration) -> Option<NodeEvent> {
        self.runtime.block_on(async { timeout(time, self.node.next()).await.ok().flatten() })
    }

    /// Returns the node's [`NodeSender`], whose non-async methods never block. Clone it to send
    /// from other threads.
    pub fn sender(&self) -> &NodeSender {
        &self.node
    }

    /// See [`NodeSender::id`].
    pub fn id(&self) -> Option<MemberId> {
        self.node.id()
    }

    /// See [`NodeSender::status`].
    pub fn status(&self) -> Status {
        self.node.status()
    }

    /// See [`NodeSender::link_stats`].
    pub fn link_stats(&self) -> BTreeMap<MemberId, LinkStats> {
        self.node.link_stats()
    }

    /// Waits up to `time` for a link to a neighbour, and returns whether there is such a link.
    pub fn linked(&self, time: Duration) -> bool {
        self.runtime.block_on(async { timeout(time, self.node.linked()).await == Ok(Ok(())) })
    }

    /// The blocking form of [`NodeSender::members`].
    ///
    /// # Errors
    /// If the service does not list members or cannot be reached, or the node has stopped.
    pub fn members(&self) -> Result<Vec<Member>, MembersError> {
        self.runtime.block_on(self.node.members())
    }

    /// The blocking form of [`NodeSender::host`]. A loop that must not block can use
    /// [`NodeEvent::Host`] instead.
    ///
    /// # Errors
    /// The errors of [`Self::members`].
    pub fn host(&self) -> Result<Host, MembersError> {
        self.runtime.block_on(self.node.host())
    }

    /// Runs an async method of [`Self::sender`] that has no blocking form here, such as
    /// [`NodeSender::set_state`], and returns its result.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// # fn run(node: emnetchain::client::BlockingNode) -> Result<(), Box<dyn std::error::Error>> {
    /// node.block_on(node.sender().set_data("ready"))?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn block_on<T>(&self, call: impl Future<Output = T>) -> T {
        self.runtime.block_on(call)
    }

    /// The blocking form of [`NodeSender::broadcast`].
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    pub fn broadcast(&self, message: impl AsRef<[u8]> + Into<Vec<u8>>) -> Result<(), SendError> {
        self.runtime.block_on(self.node.broadcast(message))
    }

    /// The blocking form of [`NodeSender::send_to`].
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    pub fn send_to(
        &self,
        to: MemberId,
        message: impl AsRef<[u8]> + Into<Vec<u8>>,
    ) -> Result<(), SendError> {
        self.runtime.block_on(self.node.send_to(to, message))
    }

    /// The blocking form of [`NodeSender::flush`].
    ///
    /// # Errors
    /// If a message is not known to be delivered.
    pub fn flush(&self) -> Result<(), DeliveryError> {
        self.runtime.block_on(self.node.flush())
    }

    /// The blocking form of [`NodeSender::flush_to`].
    ///
    /// # Errors
    /// If a message to that member is not known to be delivered.
    pub fn flush_to(&self, to: MemberId) -> Result<(), DeliveryError> {
        self.runtime.block_on(self.node.flush_to(to))
    }

    /// The blocking form of [`Node::leave`].
    ///
    /// # Errors
    /// The errors of [`Self::flush`].
    pub fn leave(mut self) -> Result<(), DeliveryError> {
        self.runtime.block_on(self.node.end(CloseMode::Leave))
    }

    /// The blocking form of [`Node::detach`].
    ///
    /// # Errors
    /// The errors of [`Self::flush`].
    pub fn detach(mut self) -> Result<(), DeliveryError> {
        self.runtime.block_on(self.node.end(CloseMode::Detach))
    }
}

/// The process may exit as soon as the node is dropped, so leaving in the background is not enough.
impl Drop for BlockingNode {
    fn drop(&mut self) {
        let may_block = Handle::try_current().is_err_and(|error| error.is_missing_context());
        if self.node.close.is_some()
            && may_block
            && !std::thread::panicking()
            && let Err(error) = self.runtime.block_on(self.node.end(CloseMode::Leave))
        {
            log::warn!(%error, "a dropped node has left without delivering everything");
        }
    }
}

/// Waits for each event, until the node has stopped.
impl Iterator for BlockingNode {
    type Item = NodeEvent;

    fn next(&mut self) -> Option<NodeEvent> {
        self.runtime.block_on(self.node.next())
    }
}
