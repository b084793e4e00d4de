//! The thread of a node. It joins, runs the client and the program's calls, and leaves.

use std::{
    future::poll_fn,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
    thread::JoinHandle,
    time::Duration,
};

use emnetchain_client::client::{ChainBuilder, CloseMode, Node, NodeEvent, NodeSender};
use tokio::sync::{SetOnce, mpsc};

use crate::{
    error::Failure,
    inbox::{Ending, Inbox},
};

/// How long a node that has flushed goes on forwarding what other members have sent meanwhile.
const LINGER: Duration = Duration::from_secs(15);

/// How long a freed node may take to tell the service and its neighbours.
const FREE_TIMEOUT: Duration = Duration::from_secs(2);

/// The part of that time for which it flushes, unless the program has cut its own leaving short.
const FREE_LINGER: Duration = Duration::from_secs(1);

/// A call of the program, which stores its own answer.
pub(crate) type CallFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What the program's threads share with the node's thread. Each step of the node's life is a cell
/// that is set once.
#[derive(Debug, Default)]
pub(crate) struct NodeLife {
    pub(crate) inbox: Inbox,
    started: SetOnce<Result<NodeSender, Failure>>,
    closing: SetOnce<CloseMode>,
    ended: SetOnce<Ending>,
    /// Holds how long the node may still flush.
    freed: SetOnce<Duration>,
}

impl NodeLife {
    /// Waits until the node has started.
    pub(crate) async fn sender(&self) -> Result<&NodeSender, Failure> {
        self.started.wait().await.as_ref().map_err(Failure::clone)
    }

    pub(crate) fn sender_now(&self) -> Option<&NodeSender> {
        self.started.get()?.as_ref().ok()
    }

    pub(crate) fn check_running(&self) -> Result<(), Failure> {
        self.closing.get().map_or(Ok(()), |mode| Err(Failure::closed(*mode)))
    }

    /// Orders the node to end. Only the first order counts.
    pub(crate) fn close(&self, mode: CloseMode) {
        self.inbox.close();
        let _ = self.closing.set(mode);
    }

    /// Waits for the end of a node that was ordered to close.
    pub(crate) async fn closed(&self) -> Result<(), Failure> {
        self.ended.wait().await.failure.clone().map_or(Ok(()), Err)
    }

    async fn live(&self, builder: ChainBuilder) -> Ending {
        let joined = tokio::select! {
            joined = builder.join() => joined,
            () = self.until_freed() => return Ending::default(),
        };
        let node = match joined {
            Ok(node) => node,
            Err(error) => return Ending::failed(error),
        };
        let _ = self.started.set(Ok(node.sender()));
        self.inbox.open(node);
        let mode = *self.closing.wait().await;
        self.leave(self.inbox.take_node().expect("only this thread takes it"), mode).await
    }

    /// Like `Node::leave`, except that freeing the node cuts the flush short.
    async fn leave(&self, mut node: Node, mode: CloseMode) -> Ending {
        let sender = node.sender();
        let mut refusal = None;
        let mut discard = |event| {
            if let NodeEvent::Refused(trouble) = event {
                refusal = Some(Ending::refused(&trouble));
            }
        };
        let mut flush = pin!(sender.flush());
        let (first_flush, linger) = loop {
            tokio::select! {
                biased;
                linger = self.freed.wait() => break (Ok(()), *linger),
                flushed = &mut flush => break (flushed, LINGER),
                // Two nodes that leave together would otherwise wait for each other to read.
                Some(event) = node.next() => discard(event),
            }
        };
        node.close(mode, linger);
        while let Some(event) = node.next().await {
            discard(event);
        }
        let mut errors = [first_flush, sender.flush().await].into_iter().filter_map(Result::err);
        let loss = errors.find(|error| !error.is_expected());
        refusal.or(loss.map(Ending::failed)).unwrap_or_default()
    }

    async fn until_freed(&self) {
        self.freed.wait().await;
    }

    /// Releases every thread and call that still waits for the start or the end.
    fn finish(&self, ending: Ending) {
        let _ = self.started.set(Err(ending.failure.clone().unwrap_or_else(Failure::ended)));
        let _ = self.ended.set(self.inbox.end(ending));
    }

    async fn run(&self, builder: ChainBuilder, calls: mpsc::UnboundedReceiver<CallFuture>) {
        let life = async {
            self.finish(self.live(builder).await);
            self.until_freed().await;
        };
        let overdue = async {
            self.until_freed().await;
            tokio::time::sleep(FREE_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = run_calls(calls) => {}
            () = life => {}
            () = overdue => {}
        }
    }
}

/// Runs the calls, and never returns. It polls them in the order in which they were made, so that
/// changes of the room reach the client in that order, which separate tasks would not guarantee.
async fn run_calls(mut incoming: mpsc::UnboundedReceiver<CallFuture>) {
    let mut calls = Vec::new();
    poll_fn(|context| {
        while let Poll::Ready(Some(call)) = incoming.poll_recv(context) {
            calls.push(call);
        }
        calls.retain_mut(|call| call.as_mut().poll(context).is_pending());
        Poll::Pending
    })
    .await
}

/// Dropping it ends the node, and waits for the thread.
#[derive(Debug)]
pub(crate) struct NodeThread {
    pub(crate) life: Arc<NodeLife>,
    pub(crate) calls: mpsc::UnboundedSender<CallFuture>,
    /// How the node ends if the program frees it without having chosen.
    default_mode: CloseMode,
    thread: Option<JoinHandle<()>>,
}

impl NodeThread {
    pub(crate) fn start(builder: ChainBuilder, default_mode: CloseMode) -> io::Result<Self> {
        let life = Arc::<NodeLife>::default();
        let (calls, incoming) = mpsc::unbounded_channel();
        let shared = Arc::clone(&life);
        let thread = emnetchain_guest::spawn(move || {
            let run = || emnetchain_guest::block_on(shared.run(builder, incoming));
            match catch_unwind(AssertUnwindSafe(run)) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => shared.finish(Ending::failed(error)),
                Err(_) => shared.finish(Ending::failed(Failure::crashed())),
            }
        })?;
        Ok(Self { life, calls, default_mode, thread: Some(thread) })
    }
}

impl Drop for NodeThread {
    fn drop(&mut self) {
        let is_running = self.life.check_running().is_ok();
        let _ = self.life.freed.set(if is_running { FREE_LINGER } else { Duration::ZERO });
        self.life.close(self.default_mode);
        if let Some(thread) = self.thread.take() {
            // The thread catches its own panics.
            let _ = thread.join();
        }
    }
}
