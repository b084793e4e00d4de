//! [`NodeSender`], the cloneable half of a [`Node`](super::Node).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
};

use tokio::sync::{mpsc, oneshot, watch};

use super::error::DeliveryError;
use crate::{
    base::{
        clock,
        departure::DepartureReason,
        ids::{MemberId, Part},
        keys::MemberKey,
        limits::{LINK_MESSAGE_BYTES_MAX, RELIABLE_BYTES_MAX, UNRELIABLE_BYTES_MAX},
        mutex,
    },
    client::{
        core::{action::MemberQueryResult, messaging::SubmittedMessage, service::MemberQueryKind},
        driver::budget::{BudgetClaim, BudgetLane, SendPermit},
        driver::commands::{NeighbourCommand, NodeShared, ReliableCommand, UnreliableCommand},
        driver::members::MemberQuery,
        event::{LinkInfo, MemberPath, Status},
        link_stats::LinkStats,
        members::{Host, Member, MembersError},
        send_error::SendError,
    },
    wire::call::CallTag,
};

/// A handle that sends messages and makes requests for a [`Node`](super::Node), from any task or
/// thread. It can be cloned, and does not keep the node alive.
///
/// A message is a `Vec<u8>`, a `String`, an array, or a reference to bytes or text. It is copied
/// only if it is borrowed, and only once it is within its limit and the send buffer has room.
///
/// # Delivery
/// A member gets each reliable message once, in the order in which the sender sent them. There is
/// no order between different senders. This promise covers the messages that are sent after the
/// member's node was created, until the member leaves, is removed, or has been unreachable for 30
/// seconds.
///
/// If a member misses a message, the sender's [`Self::flush`] fails once the sender learns of the
/// loss, and the member gets [`Gap`](crate::client::NodeEvent::Gap) before that sender's next
/// message. That event's documentation names the two cases in which it does not come.
#[derive(Clone, Debug)]
pub struct NodeSender {
    pub(in crate::client) shared: Arc<NodeShared>,
    pub(in crate::client) commands: mpsc::Sender<NeighbourCommand>,
    pub(in crate::client) reliable: mpsc::UnboundedSender<ReliableCommand>,
    pub(in crate::client) unreliable: mpsc::Sender<UnreliableCommand>,
    pub(in crate::client) queries: mpsc::Sender<MemberQuery>,
    pub(in crate::client) status: watch::Receiver<Status>,
}

impl NodeSender {
    /// Sends a message of up to 16 MiB reliably to every other member.
    ///
    /// The call returns once the message is queued; use [`Self::flush`] to wait for its delivery.
    /// It waits while the send buffer is full, but never while the node is alone in the room. This
    /// method is cancel safe.
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// # async fn run(node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// node.broadcast("hello, all").await?;
    /// node.broadcast(42_u32.to_be_bytes()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn broadcast(
        &self,
        message: impl AsRef<[u8]> + Into<Vec<u8>>,
    ) -> Result<(), SendError> {
        self.submit(None, message, None, false).await
    }

    /// Sends a message of up to 16 MiB reliably to one member, which may be this node. Like
    /// [`Self::broadcast`], it returns once the message is queued.
    ///
    /// The first message to a member opens a link to it. While there is no such link, messages
    /// travel along the chain, encrypted for the recipient: see [`Self::path_to`] and
    /// [Security](crate::client#security).
    ///
    /// Each recipient has its own queue of 10 MiB. If that queue is full, this call waits, and
    /// broadcasts and messages to other members overtake it.
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// use emnetchain::client::NodeEvent;
    ///
    /// # async fn run(mut node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// // Return each broadcast to its sender.
    /// while let Some(event) = node.next().await {
    ///     if let NodeEvent::Message { from: Some(id), bytes, is_broadcast: true, .. } = event {
    ///         node.send_to(id, bytes).await?;
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn send_to(
        &self,
        to: MemberId,
        message: impl AsRef<[u8]> + Into<Vec<u8>>,
    ) -> Result<(), SendError> {
        self.submit(Some(to), message, None, false).await
    }

    /// Like [`Self::send_to`], but queues the message first and waits for room afterwards, so that
    /// no later broadcast overtakes it. This is for JavaScript, where programs need not await a
    /// call. It is not cancel safe.
    #[doc(hidden)]
    pub async fn send_to_in_order(&self, to: MemberId, message: Vec<u8>) -> Result<(), SendError> {
        self.submit(Some(to), message, None, true).await?;
        // The message was accepted, even if the node ends during this wait.
        let _ = self.shared().send_budget.acquire(BudgetClaim::new(BudgetLane::Repay(to), 0)).await;
        Ok(())
    }

    /// Like [`Self::broadcast`], but fails instead of waiting.
    ///
    /// # Errors
    /// [`SendError::Full`] if the send buffer is full, and the errors of [`Self::broadcast`].
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// use emnetchain::client::SendError;
    ///
    /// # async fn run(node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// match node.try_broadcast("move e2 e4") {
    ///     Err(SendError::Full) => println!("not sent: try again in the next frame"),
    ///     result => result?,
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn try_broadcast(
        &self,
        message: impl AsRef<[u8]> + Into<Vec<u8>>,
    ) -> Result<(), SendError> {
        self.try_submit(None, message)
    }

    /// Like [`Self::send_to`], but fails instead of waiting.
    ///
    /// # Errors
    /// [`SendError::Full`] if the recipient's queue is full, and the errors of [`Self::send_to`].
    pub fn try_send_to(
        &self,
        to: MemberId,
        message: impl AsRef<[u8]> + Into<Vec<u8>>,
    ) -> Result<(), SendError> {
        self.try_submit(Some(to), message)
    }

    /// Sends up to 1,180 bytes to every other member, like UDP: the message may be lost or
    /// reordered. It never waits behind reliable messages, except on a link that is relayed over
    /// TCP. Use it for data that the next message replaces, such as a player's position.
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped. Under congestion the message is
    /// dropped without an error.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// # async fn run(node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// let position = [12.5_f32, 80.0];
    /// node.broadcast_unreliable(position.map(f32::to_be_bytes).concat())?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn broadcast_unreliable(
        &self,
        message: impl AsRef<[u8]> + Into<Vec<u8>>,
    ) -> Result<(), SendError> {
        self.submit_unreliable(None, message)
    }

    /// Like [`Self::broadcast_unreliable`], but to one member.
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// # async fn run(node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// let host = node.host().await?;
    /// node.send_unreliable_to(host.id, "steer left")?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn send_unreliable_to(
        &self,
        to: MemberId,
        message: impl AsRef<[u8]> + Into<Vec<u8>>,
    ) -> Result<(), SendError> {
        self.submit_unreliable(Some(to), message)
    }

    /// Sends up to 1,200 bytes reliably to the current neighbour on one side. The message may
    /// overtake, or be overtaken by, the messages of the other methods.
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    pub async fn send_to_neighbour(
        &self,
        part: Part,
        message: impl AsRef<[u8]> + Into<Vec<u8>>,
    ) -> Result<(), SendError> {
        let bytes = SendError::check_size(message, LINK_MESSAGE_BYTES_MAX)?.into();
        let command = NeighbourCommand::Send { part, bytes };
        self.commands.send(command).await.map_err(|_| self.ended())
    }

    /// Waits until the reliable messages sent so far are delivered, or their delivery has failed.
    /// After a successful flush, every recipient that is running and connected has the messages in
    /// its event queue.
    ///
    /// If the chain is broken, the flush waits up to 15 seconds for the repair. If the node is
    /// alone, it waits two seconds for another node to join.
    ///
    /// # Errors
    /// If a message is not known to be delivered. Each loss is reported once, so the next flush can
    /// succeed. If the handle was cloned, the first clone to flush gets the error.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// use emnetchain::client::DeliveryError;
    ///
    /// # async fn run(node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// node.broadcast("round 2 begins").await?;
    /// match node.flush().await {
    ///     Ok(()) => println!("delivered"),
    ///     Err(DeliveryError::Alone { .. }) => println!("nobody else is here"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn flush(&self) -> Result<(), DeliveryError> {
        self.flush_knowing(&self.shared().reader.departed()).await
    }

    /// Waits until the [`Self::send_to`] messages sent so far to one member are in its event queue,
    /// or their delivery has failed. It does not wait for messages to other members.
    ///
    /// If the member has a grace and goes offline while it is confirming your messages, the call
    /// waits up to 40 s for it to return. So the loop below outlasts a short outage.
    ///
    /// # Errors
    /// The errors of [`Self::flush`], for the messages to this member only. This method reports
    /// each loss once. The next [`Self::flush`] reports the same loss again.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// # async fn run(node: emnetchain::client::Node, id: emnetchain::client::MemberId)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// // Send a file in pieces, and show how much of it has really arrived.
    /// let file = std::fs::read("map.bin")?;
    /// let mut delivered = 0;
    /// for piece in file.chunks(1 << 20) {
    ///     node.send_to(id, piece).await?;
    ///     node.flush_to(id).await?;
    ///     delivered += piece.len();
    ///     println!("{delivered} of {} bytes", file.len());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn flush_to(&self, to: MemberId) -> Result<(), DeliveryError> {
        let departed = self.shared().reader.departed();
        if !self.await_outcomes(Some(to)).await && !self.shared().wait_until_finished().await {
            return Err(self.shared().why_gone(DeliveryError::Aborted, DeliveryError::Crashed));
        }
        let tally = mutex::lock(&self.shared().recipient_losses).take(to);
        DeliveryError::check(&tally, &departed)
    }

    /// Waits for the outcome of the end-to-end messages to one member or, with `None`, to all
    /// members. Returns false if the node ends first.
    async fn await_outcomes(&self, to: Option<MemberId>) -> bool {
        let (done, flushed) = oneshot::channel();
        self.shared().send_budget.acquire(BudgetClaim::new(BudgetLane::Flush(to), 0)).await.is_ok()
            && self.reliable.send(ReliableCommand::Flush { to, done }).is_ok()
            && flushed.await.is_ok()
    }

    /// Flushes. `departed` holds the members whose `Left` the program had read before it began to
    /// wait, which decides whether an error is [expected](DeliveryError::is_expected).
    pub(super) async fn flush_knowing(
        &self,
        departed: &BTreeSet<MemberId>,
    ) -> Result<(), DeliveryError> {
        if !self.settle().await {
            return Err(self.shared().why_gone(DeliveryError::Aborted, DeliveryError::Crashed));
        }
        let tally = self.shared().with_losses(std::mem::take);
        DeliveryError::check(&tally, departed)
    }

    /// Waits until the outcome of all messages sent so far is known. Returns false if it never will
    /// be, because the node's runtime was shut down.
    pub(super) async fn settle(&self) -> bool {
        let (done, flushed) = oneshot::channel();
        let is_flushed = self.await_outcomes(None).await
            && self.commands.send(NeighbourCommand::Flush(done)).await.is_ok()
            && flushed.await.is_ok();
        // A flush fails if the node is ending. The node then counts its undelivered messages.
        is_flushed || self.shared().wait_until_finished().await
    }

    /// Waits until the node has a link to a neighbour. The first node of a chain waits until a
    /// second node joins.
    ///
    /// # Errors
    /// If the node stops first.
    pub async fn linked(&self) -> Result<(), SendError> {
        let mut links = self.shared().links.clone();
        let linked = links.wait_for(|links| links.iter().any(Option::is_some)).await;
        self.check_alive()?;
        linked.map(drop).map_err(|_| SendError::Ended)
    }

    /// Waits until the service has accepted this node, and returns the node's id.
    ///
    /// # Errors
    /// If the node stops first.
    pub async fn joined(&self) -> Result<MemberId, SendError> {
        let mut status = self.status.clone();
        let joined = status.wait_for(|status| id_of(status).is_some()).await;
        self.check_alive()?;
        joined.ok().and_then(|status| id_of(&status)).ok_or(SendError::Ended)
    }

    /// Returns the members, including this node, in the order in which they joined. The first
    /// member is the [host](Self::host). This is also the order of the chain, unless a repair has
    /// moved a node.
    ///
    /// The call waits until the node has joined. With
    /// [`watch_members`](crate::client::ChainBuilder::watch_members), it returns the node's local
    /// copy of the list, which may include changes whose events are still unread. Otherwise each
    /// call asks the service, which answers ten requests a second, each for up to 1,000 members.
    ///
    /// # Errors
    /// If the service does not list members or cannot be reached, or the node has stopped.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// # async fn run(node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// for member in node.members().await? {
    ///     println!("{}: {}", member.id, member.name);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn members(&self) -> Result<Vec<Member>, MembersError> {
        self.query(MemberQueryKind::Members).await.map(|answer| answer.members)
    }

    /// Returns the host, which is the member that has been present the longest, and its epoch. A
    /// host that crashes is replaced after 3 seconds, and a host that freezes after 4 to 8.
    ///
    /// Any protocol 2 client in the room can become the host, even if it runs another program.
    ///
    /// # Errors
    /// The errors of [`Self::members`].
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// # async fn run(node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// let host = node.host().await?;
    /// if Some(host.id) == node.id() {
    ///     // The epoch lets the members ignore a host that has been replaced.
    ///     node.broadcast(format!("{} start", host.epoch)).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn host(&self) -> Result<Host, MembersError> {
        self.query(MemberQueryKind::Host).await.map(|answer| answer.host)
    }

    pub(super) async fn query(&self, kind: MemberQueryKind) -> MemberQueryResult {
        let (reply, answer) = oneshot::channel();
        let ended = || self.shared().why_gone(MembersError::Ended, MembersError::Crashed);
        self.queries.send(MemberQuery::Read(kind, reply)).await.map_err(|_| ended())?;
        answer.await.map_err(|_| ended())?
    }

    /// Returns the reason for the latest [`NodeEvent::Left`](crate::client::NodeEvent::Left) of
    /// `id`. The reason is available as soon as that event is queued, and is kept until 4,096
    /// further members have left.
    ///
    /// Returns `None` if this node noticed the
    /// departure only by reading the member list again, as it does after a reconnect.
    pub fn why_left(&self, id: MemberId) -> Option<DepartureReason> {
        self.shared().departures.reason_of(id)
    }

    /// Returns this node's id, once the service has accepted it.
    pub fn id(&self) -> Option<MemberId> {
        id_of(&self.status.borrow())
    }

    /// Returns the name of this node's room, once the service has accepted the node.
    ///
    /// The name includes any [seats](crate::client::ChainBuilder::seats), and after a
    /// [quick match](crate::client::ChainBuilder::quick_match) the room's number, as in
    /// `duel~4~17`. Another node joins the same room with this name as its
    /// [`room`](crate::client::ChainBuilder::room), and without those two options.
    pub fn room(&self) -> Option<&str> {
        self.shared().room.get().map(String::as_str)
    }

    /// Returns this node's key, which other members see in its messages and in [`Member::key`].
    pub fn key(&self) -> MemberKey {
        self.shared().key
    }

    /// Returns the path that a message to `id` would take now: direct, relayed or along the chain.
    pub fn path_to(&self, id: MemberId) -> MemberPath {
        mutex::lock(&self.shared().link_stats).get(&id).map_or(MemberPath::Chain, |it| it.path)
    }

    /// Returns the path to each member that this node has a link to. Messages to any other member
    /// take [`MemberPath::Chain`].
    pub fn paths(&self) -> BTreeMap<MemberId, MemberPath> {
        mutex::lock(&self.shared().link_stats).iter().map(|(id, it)| (*id, it.path)).collect()
    }

    /// Returns the round-trip time, packet loss and queued bytes for each member that this node has
    /// a link to.
    ///
    /// The call never waits, and is cheap enough for every frame of a game. The round-trip time and
    /// the loss are sampled up to four times a second; the queued bytes are current.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// # async fn run(node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// for (id, link) in node.link_stats() {
    ///     let ping = link.round_trip.as_millis();
    ///     println!("{id}: {}, {ping} ms, {:.1} % lost", link.path, link.loss * 100.0);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn link_stats(&self) -> BTreeMap<MemberId, LinkStats> {
        let mut links = mutex::lock(&self.shared().link_stats).clone();
        for (member, stats) in &mut links {
            stats.queued_bytes = self.shared().send_budget.queued_bytes(*member) as u64;
        }
        links
    }

    /// Returns how many frames this node has dropped because their signature was wrong, or their
    /// encryption for this node (the *seal*) was invalid.
    pub fn rejected(&self) -> u64 {
        self.shared().rejected.load(Ordering::Relaxed)
    }

    /// Returns the current state of both links and of the connection to the service.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Returns the path of the link on one side and whether it is encrypted, or `None` if that side
    /// has no link.
    pub fn link(&self, part: Part) -> Option<LinkInfo> {
        self.shared().links.borrow()[part]
    }

    /// Returns whether the node has stopped.
    pub fn has_ended(&self) -> bool {
        self.status.has_changed().is_err()
    }

    pub(super) fn ended(&self) -> SendError {
        self.shared().why_gone(SendError::Ended, SendError::Crashed)
    }

    /// Fails after a crash, whose last state would otherwise let a call succeed.
    fn check_alive(&self) -> Result<(), SendError> {
        self.shared().why_gone(Ok(()), Err(SendError::Crashed))
    }

    pub(super) fn shared(&self) -> &NodeShared {
        &self.shared
    }

    pub(super) async fn submit(
        &self,
        to: Option<MemberId>,
        bytes: impl AsRef<[u8]> + Into<Vec<u8>>,
        call: Option<CallTag>,
        may_overdraw: bool,
    ) -> Result<(), SendError> {
        let called_at = clock::now();
        let bytes = SendError::check_size(bytes, RELIABLE_BYTES_MAX)?;
        let payload = bytes.as_ref().len();
        let claim = BudgetClaim { lane: BudgetLane::Send(to), payload, may_overdraw };
        let permit =
            Box::new(self.shared().send_budget.acquire(claim).await.map_err(|_| self.ended())?);
        self.enqueue(SubmittedMessage { to, bytes: bytes.into(), call, called_at, permit })
    }

    fn try_submit(
        &self,
        to: Option<MemberId>,
        bytes: impl AsRef<[u8]> + Into<Vec<u8>>,
    ) -> Result<(), SendError> {
        let bytes = SendError::check_size(bytes, RELIABLE_BYTES_MAX)?;
        let permit = self.try_reserve(to, bytes.as_ref().len())?;
        self.enqueue(SubmittedMessage {
            to,
            bytes: bytes.into(),
            call: None,
            called_at: clock::now(),
            permit,
        })
    }

    pub(super) fn try_reserve(
        &self,
        to: Option<MemberId>,
        size: usize,
    ) -> Result<Box<SendPermit>, SendError> {
        self.check_alive()?;
        self.shared()
            .send_budget
            .try_acquire(BudgetClaim::new(BudgetLane::Send(to), size))
            .map(Box::new)
    }

    fn enqueue(&self, message: SubmittedMessage) -> Result<(), SendError> {
        self.reliable.send(ReliableCommand::Send(message)).map_err(|_| self.ended())
    }

    fn submit_unreliable(
        &self,
        to: Option<MemberId>,
        bytes: impl AsRef<[u8]> + Into<Vec<u8>>,
    ) -> Result<(), SendError> {
        let bytes = SendError::check_size(bytes, UNRELIABLE_BYTES_MAX)?.into();
        match self.unreliable.try_send(UnreliableCommand { to, bytes }) {
            Ok(()) | Err(mpsc::error::TrySendError::Full(_)) => Ok(()),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(self.ended()),
        }
    }
}

fn id_of(status: &Status) -> Option<MemberId> {
    status.id.as_deref()?.parse().ok()
}
