//! [`NodeSender`], the cloneable half of a [`Node`](super::Node).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
};

use tokio::sync::{mpsc, oneshot, watch};

use super::error::DeliveryError;
use crate::{
    base::{
        clock,
        departure::DepartureReason,
        ids::{MemberId, Part},
        keys::MemberKey,
        limits::{RELIABLE_BYTES_MAX, UNRELIABLE_BYTES_MAX},
        mutex,
    },
    client::{
        chain::ChainSender,
        core::{action::MemberQueryResult, messaging::SubmittedMessage, service::MemberQueryKind},
        driver::budget::{BudgetClaim, BudgetLane},
        driver::commands::{NodeShared, ReliableCommand, UnreliableCommand},
        driver::members::MemberQuery,
        event::{LinkInfo, MemberPath, Status},
        link_stats::LinkStats,
        members::{Host, Member, MembersError},
        send_error::SendError,
    },
};

/// Sends for a [`Node`](super::Node), from any task or thread. It does not keep the node alive.
///
/// A member is owed the reliable messages sent since it started, until it leaves, is removed, or
/// has been absent for 30 seconds. It gets each once, in its sender's order. Otherwise
/// [`Self::flush`] fails, and the member gets [`Gap`](crate::client::NodeEvent::Gap) before that
/// sender's next message.
#[derive(Clone, Debug)]
pub struct NodeSender {
    pub(in crate::client) hop_by_hop: ChainSender,
    pub(in crate::client) reliable: mpsc::UnboundedSender<ReliableCommand>,
    pub(in crate::client) unreliable: mpsc::Sender<UnreliableCommand>,
    pub(in crate::client) queries: mpsc::Sender<MemberQuery>,
    pub(in crate::client) status: watch::Receiver<Status>,
}

impl NodeSender {
    /// Sends a message of up to 16 MiB reliably to every other member. It waits while the send
    /// buffer is full, which it never is in a node that is alone. This method is cancel safe.
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    pub async fn broadcast(&self, message: impl Into<Vec<u8>>) -> Result<(), SendError> {
        self.submit(None, message.into(), false).await
    }

    /// Like [`Self::broadcast`], to one member, which may be this node. It takes a link to that
    /// member, which the first message opens, or else travels sealed along the chain: see
    /// [`Self::path_to`] and [Security](crate::client#security).
    ///
    /// Each recipient has its own queue of 10 MiB. While this call waits for room in that queue,
    /// broadcasts and messages to other members go ahead of it.
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    pub async fn send_to(
        &self,
        to: MemberId,
        message: impl Into<Vec<u8>>,
    ) -> Result<(), SendError> {
        self.submit(Some(to), message.into(), false).await
    }

    /// Like [`Self::send_to`], but queues the message first and waits for room afterwards, so that
    /// no later broadcast overtakes it. This is for JavaScript, where programs need not await a
    /// call. It is not cancel safe.
    #[doc(hidden)]
    pub async fn send_to_in_order(&self, to: MemberId, message: Vec<u8>) -> Result<(), SendError> {
        self.submit(Some(to), message, true).await?;
        // The message was accepted, even if the node ends during this wait.
        let _ = self.shared().send_budget.acquire(BudgetClaim::new(BudgetLane::Repay(to), 0)).await;
        Ok(())
    }

    /// Like [`Self::broadcast`], without waiting.
    ///
    /// # Errors
    /// Also [`SendError::Full`].
    pub fn try_broadcast(&self, message: impl Into<Vec<u8>>) -> Result<(), SendError> {
        self.try_submit(None, message.into())
    }

    /// Like [`Self::send_to`], without waiting.
    ///
    /// # Errors
    /// Also [`SendError::Full`].
    pub fn try_send_to(&self, to: MemberId, message: impl Into<Vec<u8>>) -> Result<(), SendError> {
        self.try_submit(Some(to), message.into())
    }

    /// Sends up to 1,180 bytes to every other member, like UDP: they may be lost or reordered, and
    /// never wait behind reliable messages.
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped. Congestion drops it without an error.
    pub fn broadcast_unreliable(&self, message: impl Into<Vec<u8>>) -> Result<(), SendError> {
        self.submit_unreliable(None, message.into())
    }

    /// Like [`Self::broadcast_unreliable`], to one member.
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    pub fn send_unreliable_to(
        &self,
        to: MemberId,
        message: impl Into<Vec<u8>>,
    ) -> Result<(), SendError> {
        self.submit_unreliable(Some(to), message.into())
    }

    /// Sends up to 1,200 bytes to whichever node is the neighbour on one side, as
    /// [`Chain::send_reliable`](crate::client::Chain::send_reliable) does. It also reaches a
    /// neighbour that has no id, and is not ordered with the other messages.
    ///
    /// # Errors
    /// If the message is too large, or the node has stopped.
    pub async fn send_to_neighbour(
        &self,
        part: Part,
        message: impl Into<Vec<u8>>,
    ) -> Result<(), SendError> {
        self.hop_by_hop.send_reliable(part, message).await.map_err(SendError::of_link)
    }

    /// Waits until every addressee that is present has the reliable messages sent so far in its
    /// event queue, or that has failed. It waits up to 15 seconds for a repair, and in a node that
    /// is alone, two seconds for a newcomer.
    ///
    /// # Errors
    /// If a message is not known to be delivered. Each loss is reported once, to whichever clone
    /// flushes first.
    pub async fn flush(&self) -> Result<(), DeliveryError> {
        self.flush_knowing(&self.shared().reader.departed()).await
    }

    /// Waits until one member has the [`Self::send_to`] messages sent to it so far in its event
    /// queue, or that has failed. It waits for no other recipient's queue, so a call after each
    /// piece of a file gives the true progress of that transfer.
    ///
    /// # Errors
    /// As [`Self::flush`], for those messages alone. This method reports each loss once, and the
    /// next [`Self::flush`] reports it too.
    pub async fn flush_to(&self, to: MemberId) -> Result<(), DeliveryError> {
        let departed = self.shared().reader.departed();
        if !self.await_outcomes(Some(to)).await && !self.shared().wait_until_finished().await {
            return Err(DeliveryError::Aborted);
        }
        let tally = mutex::lock(&self.shared().recipient_losses).take(to);
        DeliveryError::check(&tally, &departed)
    }

    /// Waits for the outcome of the end-to-end messages to one member, or of all of them. Returns
    /// false if the node ends first.
    async fn await_outcomes(&self, to: Option<MemberId>) -> bool {
        let (done, flushed) = oneshot::channel();
        self.shared().send_budget.acquire(BudgetClaim::new(BudgetLane::Flush(to), 0)).await.is_ok()
            && self.reliable.send(ReliableCommand::Flush { to, done }).is_ok()
            && flushed.await.is_ok()
    }

    /// `departed` are the members that the program knew to be gone before it began to wait.
    pub(super) async fn flush_knowing(
        &self,
        departed: &BTreeSet<MemberId>,
    ) -> Result<(), DeliveryError> {
        if !self.settle().await {
            return Err(DeliveryError::Aborted);
        }
        let mut tally = self.shared().with_losses(std::mem::take);
        let [tail, head] = self.shared().take_undelivered();
        tally.lost = tally.lost.saturating_add(tail.max(head));
        DeliveryError::check(&tally, departed)
    }

    /// Waits until the fate of all messages so far is known. Returns false if it never will be.
    pub(super) async fn settle(&self) -> bool {
        let is_flushed = self.await_outcomes(None).await && self.hop_by_hop.settle().await;
        // Otherwise the node is ending, and counts what is left.
        is_flushed || self.shared().wait_until_finished().await
    }

    /// Waits until a link to a neighbour is up. In an empty chain, that is when a second node
    /// joins.
    ///
    /// # Errors
    /// If the node stops first.
    pub async fn linked(&self) -> Result<(), SendError> {
        let mut links = self.shared().links.clone();
        let linked = links.wait_for(|links| links.iter().any(Option::is_some)).await;
        linked.map(drop).map_err(|_| SendError::Ended)
    }

    /// Waits until the service has accepted this node, and returns its id. A service that has only
    /// the legacy protocol assigns none.
    ///
    /// # Errors
    /// If the node stops first.
    pub async fn joined(&self) -> Result<MemberId, SendError> {
        let mut status = self.status.clone();
        let joined = status.wait_for(|status| id_of(status).is_some()).await;
        joined.ok().and_then(|status| id_of(&status)).ok_or(SendError::Ended)
    }

    /// Returns the members in the order in which they joined, this node included. That is the order
    /// of the chain, unless a repair has moved a node. The first is the [host](Self::host).
    ///
    /// It waits until the node has joined. With
    /// [`watch_members`](crate::client::ChainBuilder::watch_members) the node's own copy answers,
    /// which may be ahead of unread events. Otherwise each call reads the list from the service,
    /// which answers ten requests of up to 1,000 members a second.
    ///
    /// # Errors
    /// If the service does not list members or cannot be reached, or the node has stopped.
    pub async fn members(&self) -> Result<Vec<Member>, MembersError> {
        self.query(MemberQueryKind::Members).await.map(|answer| answer.members)
    }

    /// Returns the member that has been present the longest, and its epoch. A host that crashes is
    /// replaced after 3 seconds, and one that freezes after about 7.
    ///
    /// Any protocol 2 client can be the host, even one that runs another program.
    ///
    /// # Errors
    /// As [`Self::members`].
    pub async fn host(&self) -> Result<Host, MembersError> {
        self.query(MemberQueryKind::Host).await.map(|answer| answer.host)
    }

    pub(super) async fn query(&self, kind: MemberQueryKind) -> MemberQueryResult {
        let (reply, answer) = oneshot::channel();
        self.queries.send(MemberQuery::Read(kind, reply)).await.map_err(|_| MembersError::Ended)?;
        answer.await.unwrap_or(Err(MembersError::Ended))
    }

    /// Returns the reason for the latest [`NodeEvent::Left`](crate::client::NodeEvent::Left) of
    /// `id`, from the moment that it is queued and for 4,096 further departures.
    ///
    /// It is `None` if the service is too old, or if this node found the departure by reading the
    /// list again, as it does after a reconnect.
    pub fn why_left(&self, id: MemberId) -> Option<DepartureReason> {
        self.shared().departures.reason_of(id)
    }

    /// Returns this node's id, once the service has accepted it.
    pub fn id(&self) -> Option<MemberId> {
        id_of(&self.status.borrow())
    }

    /// Returns this node's key, which other members see in its messages and in [`Member::key`].
    pub fn key(&self) -> MemberKey {
        self.shared().key
    }

    /// Returns how an addressed message to `id` would travel now.
    pub fn path_to(&self, id: MemberId) -> MemberPath {
        mutex::lock(&self.shared().link_stats).get(&id).map_or(MemberPath::Chain, |it| it.path)
    }

    /// Returns [`Self::path_to`] for every member for which it is not [`MemberPath::Chain`].
    pub fn paths(&self) -> BTreeMap<MemberId, MemberPath> {
        mutex::lock(&self.shared().link_stats).iter().map(|(id, it)| (*id, it.path)).collect()
    }

    /// Returns the round trip, loss and queued bytes of each member in [`Self::paths`].
    ///
    /// It never waits for the node, and is cheap enough for every frame of a game. The node samples
    /// round trips and loss up to four times a second; the queued bytes are current.
    pub fn link_stats(&self) -> BTreeMap<MemberId, LinkStats> {
        let mut links = mutex::lock(&self.shared().link_stats).clone();
        for (member, stats) in &mut links {
            stats.queued_bytes = self.shared().send_budget.queued_bytes(*member) as u64;
        }
        links
    }

    /// Returns how many frames this node has dropped for a wrong signature or seal.
    pub fn rejected(&self) -> u64 {
        self.shared().rejected.load(Ordering::Relaxed)
    }

    /// Returns the current state of both links and of the connection to the service.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Returns how the link on one side runs, if it is up.
    pub fn link(&self, part: Part) -> Option<LinkInfo> {
        self.shared().links.borrow()[part]
    }

    /// Returns whether the node has stopped.
    pub fn has_ended(&self) -> bool {
        self.status.has_changed().is_err()
    }

    pub(super) fn shared(&self) -> &NodeShared {
        &self.hop_by_hop.shared
    }

    async fn submit(
        &self,
        to: Option<MemberId>,
        bytes: Vec<u8>,
        may_overdraw: bool,
    ) -> Result<(), SendError> {
        let called_at = clock::now();
        let bytes = SendError::check_size(bytes, RELIABLE_BYTES_MAX)?;
        let claim = BudgetClaim { lane: BudgetLane::Send(to), payload: bytes.len(), may_overdraw };
        let permit = Box::new(self.shared().send_budget.acquire(claim).await?);
        self.enqueue(SubmittedMessage { to, bytes, called_at, permit })
    }

    fn try_submit(&self, to: Option<MemberId>, bytes: Vec<u8>) -> Result<(), SendError> {
        let bytes = SendError::check_size(bytes, RELIABLE_BYTES_MAX)?;
        let claim = BudgetClaim::new(BudgetLane::Send(to), bytes.len());
        let permit = Box::new(self.shared().send_budget.try_acquire(claim)?);
        self.enqueue(SubmittedMessage { to, bytes, called_at: clock::now(), permit })
    }

    fn enqueue(&self, message: SubmittedMessage) -> Result<(), SendError> {
        self.reliable.send(ReliableCommand::Send(message)).map_err(|_| SendError::Ended)
    }

    fn submit_unreliable(&self, to: Option<MemberId>, bytes: Vec<u8>) -> Result<(), SendError> {
        let bytes = SendError::check_size(bytes, UNRELIABLE_BYTES_MAX)?;
        match self.unreliable.try_send(UnreliableCommand { to, bytes }) {
            Ok(()) | Err(mpsc::error::TrySendError::Full(_)) => Ok(()),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(SendError::Ended),
        }
    }
}

fn id_of(status: &Status) -> Option<MemberId> {
    status.id.as_deref()?.parse().ok()
}
