//! Runs futures within a call from JavaScript. The worker thus knows when a batch is complete, and
//! which node a panic belongs to. With an executor on microtasks it would know neither.

use std::{
    cell::RefCell,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures_util::{StreamExt as _, future::LocalBoxFuture, stream::FuturesUnordered};

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Futures that are polled in the order in which they are added or woken.
#[derive(Default)]
pub(crate) struct TaskSet {
    tasks: RefCell<FuturesUnordered<LocalBoxFuture<'static, ()>>>,
    is_woken: Arc<WakeFlag>,
}

impl TaskSet {
    pub(crate) fn add(&self, task: impl Future<Output = ()> + 'static) {
        self.tasks.borrow().push(Box::pin(task));
        self.is_woken.0.store(true, Ordering::Relaxed);
    }

    /// Polls until every task waits. Returns whether any task was ready.
    pub(crate) fn run(&self) -> bool {
        let waker = Waker::from(Arc::clone(&self.is_woken));
        let (mut context, mut tasks) = (Context::from_waker(&waker), self.tasks.borrow_mut());
        let mut has_run = false;
        while self.is_woken.0.swap(false, Ordering::Relaxed) {
            has_run = true;
            while tasks.poll_next_unpin(&mut context) == Poll::Ready(Some(())) {}
        }
        has_run
    }
}
