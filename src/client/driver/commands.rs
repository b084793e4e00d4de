//! What the application's handles send to the node's task, and the state that they share with it.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use tokio::sync::{oneshot, watch};

use super::{budget::SendBudget, members::DepartureLog, node_queue::ReaderSignals};
use crate::{
    base::{
        ids::{MemberId, Part, Sides},
        keys::MemberKey,
        mutex,
    },
    client::{
        core::messaging::{LossTally, RecipientLosses, SubmittedMessage},
        event::LinkInfo,
        link_stats::LinkStats,
        request::RequestResult,
    },
    wire::call::CallTag,
};

/// A command about the messages for a neighbour. These wait while a side's send queue is full.
#[derive(Debug)]
pub(crate) enum NeighbourCommand {
    Send { part: Part, bytes: Vec<u8> },
    Flush(oneshot::Sender<()>),
}

/// A command of end-to-end delivery. The task takes these at once, because the calls have
/// already waited for [`NodeShared::send_budget`].
#[derive(Debug)]
pub(crate) enum ReliableCommand {
    Send(SubmittedMessage),
    /// Begins a call. Without a `request`, `Send` brings that when there is room.
    Call {
        to: MemberId,
        tag: CallTag,
        request: Option<SubmittedMessage>,
        done: oneshot::Sender<RequestResult>,
    },
    Flush {
        to: Option<MemberId>,
        done: oneshot::Sender<()>,
    },
}

/// An unreliable message. These never wait behind reliable ones.
#[derive(Debug)]
pub(crate) struct UnreliableCommand {
    pub(crate) to: Option<MemberId>,
    pub(crate) bytes: Vec<u8>,
}

/// State that the task shares with the application's handles.
#[derive(Debug)]
pub(crate) struct NodeShared {
    /// The failures of reliable messages that no flush has reported yet.
    pub(crate) losses: Mutex<LossTally>,
    /// The failures of addressed messages that no flush for their recipient has reported yet.
    pub(crate) recipient_losses: Mutex<RecipientLosses>,
    /// Set when both are final.
    pub(crate) finished: watch::Receiver<bool>,
    /// Set before the task drops its channels, so that every call which then fails finds it.
    pub(crate) has_crashed: AtomicBool,
    pub(crate) links: watch::Receiver<Sides<Option<LinkInfo>>>,
    pub(crate) departures: DepartureLog,
    pub(crate) key: MemberKey,
    /// Set before the status has an id. A node never changes its room.
    pub(crate) room: OnceLock<String>,
    /// Whether the node's URL protects a token, or leads to a private address. It is set as soon
    /// as that is known.
    pub(crate) may_send_token: OnceLock<bool>,
    /// The members that have a link of their own. Their queued bytes are in `send_budget`.
    pub(crate) link_stats: Mutex<BTreeMap<MemberId, LinkStats>>,
    /// Frames that were dropped for a wrong signature or seal.
    pub(crate) rejected: AtomicU64,
    pub(crate) next_call: AtomicU64,
    pub(crate) reader: Arc<ReaderSignals>,
    pub(crate) send_budget: SendBudget,
}

impl NodeShared {
    pub(crate) fn with_losses<T>(&self, act: impl FnOnce(&mut LossTally) -> T) -> T {
        act(&mut mutex::lock(&self.losses))
    }

    /// Returns the error for a call that has found the task gone.
    pub(crate) fn why_gone<E>(&self, if_ended: E, if_crashed: E) -> E {
        if self.has_crashed.load(Ordering::Acquire) { if_crashed } else { if_ended }
    }

    /// Waits until the node has ended. Returns false if it has crashed, or its runtime was shut
    /// down before that.
    pub(crate) async fn wait_until_finished(&self) -> bool {
        self.finished.clone().wait_for(|finished| *finished).await.is_ok()
    }
}
