//! [`BlockingNode`], for programs without an async runtime.

use std::{collections::BTreeMap, io, time::Duration};

use tokio::{
    runtime::{Handle, Runtime},
    sync::oneshot,
    time::timeout,
};

use super::{DeliveryError, Node, NodeSender};
use crate::{
    base::ids::MemberId,
    client::{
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
/// A game loop never has to wait: it calls [`Self::try_next`] until that returns `None`, and sends
/// with the `try_` and unreliable methods of [`Self::sender`].
///
/// The methods that wait panic inside an async runtime. Call [`Self::leave`] before `main` returns.
#[derive(Debug)]
pub struct BlockingNode {
    node: Node,
    runtime: Handle,
    /// Keeps the runtime, whose timers the calls use even after the node has ended.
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

    /// Returns the next event if there is one now.
    pub fn try_next(&mut self) -> Option<NodeEvent> {
        self.node.try_next()
    }

    /// Waits for the next event. Returns `None` after `time`, or if the node has stopped
    /// ([`NodeSender::has_ended`]). Iterate to wait without a timeout.
    pub fn next_timeout(&mut self, time: Duration) -> Option<NodeEvent> {
        self.runtime.block_on(async { timeout(time, self.node.next()).await.ok().flatten() })
    }

    /// Returns the handle that has the methods that never wait. Clone it for other threads.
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

    /// Waits up to `time` for a link to a neighbour, and returns whether one is up.
    pub fn linked(&self, time: Duration) -> bool {
        self.runtime.block_on(async { timeout(time, self.node.linked()).await == Ok(Ok(())) })
    }

    /// See [`NodeSender::members`].
    ///
    /// # Errors
    /// If the service does not list members or cannot be reached, or the node has stopped.
    pub fn members(&self) -> Result<Vec<Member>, MembersError> {
        self.runtime.block_on(self.node.members())
    }

    /// See [`NodeSender::host`]. A loop that must not wait uses [`NodeEvent::Host`] instead.
    ///
    /// # Errors
    /// As [`Self::members`].
    pub fn host(&self) -> Result<Host, MembersError> {
        self.runtime.block_on(self.node.host())
    }

    /// Waits for any other call of [`Self::sender`], such as [`NodeSender::set_state`].
    pub fn block_on<T>(&self, call: impl Future<Output = T>) -> T {
        self.runtime.block_on(call)
    }

    /// See [`NodeSender::broadcast`].
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    pub fn broadcast(&self, message: impl Into<Vec<u8>>) -> Result<(), SendError> {
        self.runtime.block_on(self.node.broadcast(message))
    }

    /// See [`NodeSender::send_to`].
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    pub fn send_to(&self, to: MemberId, message: impl Into<Vec<u8>>) -> Result<(), SendError> {
        self.runtime.block_on(self.node.send_to(to, message))
    }

    /// See [`NodeSender::flush`].
    ///
    /// # Errors
    /// If a message is not known to be delivered.
    pub fn flush(&self) -> Result<(), DeliveryError> {
        self.runtime.block_on(self.node.flush())
    }

    /// See [`NodeSender::flush_to`].
    ///
    /// # Errors
    /// If a message to that member is not known to be delivered.
    pub fn flush_to(&self, to: MemberId) -> Result<(), DeliveryError> {
        self.runtime.block_on(self.node.flush_to(to))
    }

    /// See [`Node::leave`].
    ///
    /// # Errors
    /// As [`Self::flush`].
    pub fn leave(self) -> Result<(), DeliveryError> {
        self.runtime.block_on(self.node.leave())
    }

    /// See [`Node::detach`].
    ///
    /// # Errors
    /// As [`Self::flush`].
    pub fn detach(self) -> Result<(), DeliveryError> {
        self.runtime.block_on(self.node.detach())
    }
}

/// Waits for each event, until the node has stopped.
impl Iterator for BlockingNode {
    type Item = NodeEvent;

    fn next(&mut self) -> Option<NodeEvent> {
        self.runtime.block_on(self.node.next())
    }
}
