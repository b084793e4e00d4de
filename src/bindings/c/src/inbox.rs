//! The events of a node through its whole life: before it has started, while it runs, and the last
//! event, which says how it has ended.

use std::{
    future::poll_fn,
    pin::pin,
    sync::Mutex,
    task::{Context, Poll, Waker, ready},
};

use emnetchain_client::client::{Host, Node, NodeEvent, Trouble};

use crate::{
    error::{Failure, emnet_result::EMNET_REFUSED},
    wait::lock,
};

/// How a node has ended.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ending {
    /// `None` if it has left, and no member has missed a message.
    pub(crate) failure: Option<Failure>,
    /// The failure's entry in the header's list of codes.
    pub(crate) code: String,
}

impl Ending {
    pub(crate) fn failed(failure: impl Into<Failure>) -> Self {
        let failure = failure.into();
        Self { code: failure.code.name(), failure: Some(failure) }
    }

    pub(crate) fn refused(trouble: &Trouble) -> Self {
        if trouble.code == Trouble::CRASHED {
            return Self::failed(Failure::crashed());
        }
        let failure = Failure::new(EMNET_REFUSED, trouble.text.clone());
        Self { failure: Some(failure), code: trouble.code.clone() }
    }
}

pub(crate) enum InboxItem {
    Event(NodeEvent),
    Last(Ending),
}

/// The room according to the events that the program has taken.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SeenRoom {
    pub(crate) host: Option<Host>,
    pub(crate) state_version: Option<u64>,
}

impl SeenRoom {
    fn note(&mut self, event: &NodeEvent) {
        if let NodeEvent::Host(host) = event {
            self.host = Some(*host);
        } else if let NodeEvent::State(state) = event {
            self.state_version = Some(state.version);
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Inbox {
    state: Mutex<InboxState>,
    /// Queues the program's threads, because the node wakes only one reader.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct InboxState {
    /// `None` until the node has started, and after its thread has taken it back in order to leave.
    node: Option<Node>,
    ending: Option<Ending>,
    is_ending_read: bool,
    /// Whether the program has ordered the node to end. Its thread may not have taken it back yet.
    is_closing: bool,
    reader: Option<Waker>,
    seen: SeenRoom,
}

impl Inbox {
    pub(crate) fn open(&self, node: Node) {
        self.change(|state| state.node = Some(node));
    }

    /// Hides all further events but the last.
    pub(crate) fn close(&self) {
        self.change(|state| state.is_closing = true);
    }

    pub(crate) fn take_node(&self) -> Option<Node> {
        self.change(|state| state.node.take())
    }

    pub(crate) fn seen(&self) -> SeenRoom {
        lock(&self.state).seen
    }

    /// Records the end, unless an earlier cause is known. Returns the cause that counts.
    pub(crate) fn end(&self, ending: Ending) -> Ending {
        self.change(|state| state.ending.get_or_insert(ending).clone())
    }

    /// Returns `None` after the last item. This method is cancel safe.
    pub(crate) async fn next(&self) -> Option<InboxItem> {
        let _turn = self.turn.lock().await;
        poll_fn(|context| lock(&self.state).poll_next(context)).await
    }

    fn change<T>(&self, change: impl FnOnce(&mut InboxState) -> T) -> T {
        let mut state = lock(&self.state);
        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
        change(&mut state)
    }
}

impl InboxState {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<InboxItem>> {
        if self.is_ending_read {
            return Poll::Ready(None);
        }
        if self.ending.is_none() {
            self.reader = Some(context.waker().clone());
            let Some(node) = self.node.as_mut().filter(|_| !self.is_closing) else {
                return Poll::Pending;
            };
            // This future has no state: the waker stays with the node.
            self.ending = Some(match ready!(pin!(node.next()).poll(context)) {
                Some(NodeEvent::Refused(trouble)) => Ending::refused(&trouble),
                Some(event) => {
                    self.seen.note(&event);
                    return Poll::Ready(Some(InboxItem::Event(event)));
                }
                // Without a last event or an order to leave, only a panic ends the node's task.
                None => Ending::failed(Failure::crashed()),
            });
        }
        self.is_ending_read = true;
        Poll::Ready(self.ending.clone().map(InboxItem::Last))
    }
}
