//! [`Chain`], the earlier API: a handle to a node that sends hop by hop.

mod events;
mod pacing;
mod sender;

use std::{sync::atomic::Ordering, time::Duration};

use tokio::sync::{broadcast::error::RecvError, oneshot, watch};

pub(super) use self::events::ChainReader;
pub use self::sender::{ChainSender, FlushError};
use super::{
    SendFailed,
    core::CloseMode,
    driver::commands::NodeCommand,
    event::{Event, LinkInfo, Neighbour, Status},
};
use crate::base::{ids::Part, limits::LINK_DELIVERY_TIMEOUT};

/// A handle to a node with hop-by-hop delivery. Dropping it leaves the chain. New programs should
/// use [`Node::builder`](super::Node::builder).
///
/// It shares a chain with [`Node`](super::Node)s, and forwards all their messages. It gets those
/// of up to 1,200 bytes, and [`Event::Missed`] for larger ones.
///
/// # Messages
///
/// A message is at most 1,200 bytes (`LINK_MESSAGE_BYTES_MAX`).
///
/// | method | destination | delivery |
/// |---|---|---|
/// | [`Chain::send`] | one neighbour | best effort, like UDP |
/// | [`Chain::send_reliable`] | one neighbour | once and in order |
/// | [`Chain::broadcast`] | every other node | once, and in order per sender |
///
/// The last two are acknowledged hop by hop. Each side queues 128 messages, or more on a fast link,
/// and keeps them for up to 15 seconds while it has no neighbour.
///
/// When a queue is full, the sender waits if that side has a neighbour or expects one: during the
/// first 15 seconds after joining, and for five seconds after a loss, so that a typical repair
/// loses nothing. Otherwise, and at an end of the chain, the oldest message is dropped.
/// [`Chain::flush`] and [`Trouble::UNDELIVERED`](super::Trouble::UNDELIVERED) report undelivered
/// messages. Flush or leave before `main` returns, because the node stops with its runtime.
///
/// A message is lost if a neighbour acknowledges it and crashes before forwarding it. A message to
/// a single neighbour arrives twice if the link breaks before the acknowledgement and is then
/// re-established.
#[derive(Debug)]
pub struct Chain {
    sender: ChainSender,
    reader: ChainReader,
    status: watch::Receiver<Status>,
    close: Option<oneshot::Sender<(CloseMode, Duration)>>,
}

// Part of the released API. `oneshot::Sender` lacks both, but a panic cannot leave it half-updated.
impl std::panic::UnwindSafe for Chain {}
impl std::panic::RefUnwindSafe for Chain {}

impl Chain {
    pub(super) fn new(
        sender: ChainSender,
        reader: ChainReader,
        status: watch::Receiver<Status>,
        close: Option<oneshot::Sender<(CloseMode, Duration)>>,
    ) -> Self {
        Self { sender, reader, status, close }
    }

    /// Waits for the next event. Returns `None` once the node has stopped. This method is cancel
    /// safe.
    pub async fn next(&mut self) -> Option<Event> {
        let event = self.reader.events.recv().await;
        self.sender.shared.reader.has_read.notify_one();
        match event {
            Ok(event) => Some(event),
            Err(RecvError::Lagged(count)) => Some(Event::Missed { count }),
            Err(RecvError::Closed) => None,
        }
    }

    /// Returns how the link on one side runs, if it is up.
    pub fn link(&self, part: Part) -> Option<LinkInfo> {
        self.sender.shared.links.borrow()[part]
    }

    /// Makes senders wait for this node's reader, which otherwise gets [`Event::Missed`] when it is
    /// 1,024 events behind. The program must then keep reading while it sends: see
    /// [`Self::sender`]. Neighbours drop a link that accepts nothing for 10 seconds.
    pub fn set_backpressure(&self, enabled: bool) {
        self.reader.has_backpressure.store(enabled, Ordering::Relaxed);
    }

    /// Returns a handle for sending while [`Self::next`] is awaited.
    pub fn sender(&self) -> ChainSender {
        self.sender.clone()
    }

    /// Returns the current state of both links and of the connection to the service.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Sends an unreliable message to the neighbour on one side. It may be lost in transit, and is
    /// dropped if the link is congested.
    ///
    /// # Errors
    /// If the message is too large, that side has no neighbour, or the node has stopped.
    pub async fn send(&self, part: Part, message: impl Into<Vec<u8>>) -> Result<(), SendFailed> {
        let status = self.status();
        let neighbour = if part == Part::Head { status.head } else { status.tail };
        if !matches!(neighbour, Neighbour::Up { .. }) {
            return Err(SendFailed::NoNeighbour);
        }
        self.sender
            .submit(message.into(), |bytes| NodeCommand::Send { part, bytes, reliable: false })
            .await
    }

    /// Sends a message to the neighbour on one side, to be delivered once and in order. A full
    /// queue has the same effect as for [`Self::broadcast`].
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    pub async fn send_reliable(
        &self,
        part: Part,
        message: impl Into<Vec<u8>>,
    ) -> Result<(), SendFailed> {
        self.sender.send_reliable(part, message).await
    }

    /// Sends a message to every other node of the chain.
    ///
    /// Each side queues 128 messages or more. If a queue is full and that side has or expects a
    /// neighbour, this waits for space. Otherwise, for example in a node that the service has
    /// reported to be alone in its chain, it returns at once and the oldest queued message is
    /// dropped. See [Messages](Self#messages) for the time limits, and use [`Self::flush`] to
    /// confirm delivery.
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    pub async fn broadcast(&self, message: impl Into<Vec<u8>>) -> Result<(), SendFailed> {
        self.sender.broadcast(message).await
    }

    /// Waits until the neighbours have acknowledged all reliable messages sent so far. A missing
    /// neighbour is awaited until 15 seconds after the join, or after the loss of the last one.
    ///
    /// # Errors
    /// If messages were dropped since the last flush. That includes broadcasts that reached no
    /// other node, for which a node that is alone waits two seconds.
    pub async fn flush(&self) -> Result<(), FlushError> {
        self.sender.flush().await
    }

    /// Flushes for at most 15 seconds, leaves the chain, and returns once both neighbours have been
    /// notified. The service links them to each other at once, and forgets this node.
    pub async fn leave(self) {
        self.end(CloseMode::Leave).await;
    }

    /// Flushes for at most 15 seconds, and disconnects without leaving: a program that joins with
    /// the same [`secret_file`](super::NodeOptions::secret_file) resumes as this node. The
    /// neighbours close the gap after about two seconds. A node that never had a neighbour has no
    /// position to keep, and is forgotten.
    pub async fn detach(self) {
        self.end(CloseMode::Detach).await;
    }

    /// Starts to leave or detach, flushing for at most `linger`. [`Self::next`] then returns the
    /// remaining events and `None`, and [`Self::flush`] reports what was not delivered. Only the
    /// first call has an effect.
    pub fn close(&mut self, mode: CloseMode, linger: Duration) {
        if let Some(close) = self.close.take() {
            // A refused node has ended already.
            let _ = close.send((mode, linger));
        }
    }

    async fn end(mut self, mode: CloseMode) {
        self.close(mode, LINK_DELIVERY_TIMEOUT);
        while self.next().await.is_some() {}
    }
}
