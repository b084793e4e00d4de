//! A small executor for the sessions of a listener, on one tokio task (a *runner*) per worker
//! thread.
//!
//! A session's task is 200 bytes smaller than a tokio task, and ready sessions run back to back, so
//! the proposer is woken once for many requests and raft never queues behind a burst of sessions. A
//! runner yields when its sessions have spent its budget ([`tokio::task::coop`]). There is no work
//! stealing.

use std::mem;

use async_task::{Builder, Runnable, Task};
use slab::Slab;
use tokio::{
    select,
    sync::mpsc::{self, UnboundedReceiver, UnboundedSender},
    task::{JoinSet, coop::has_budget_remaining, yield_now},
};

/// Spawns sessions on the runners. Once it is dropped, each runner ends with its last session.
pub(super) struct SessionExecutor<F> {
    /// [`crate::base::limits::UNSEEN_MAX`] bounds what waits in them.
    queues: Vec<UnboundedSender<F>>,
    last: usize,
}

impl<F: Future<Output = ()> + Send + 'static> SessionExecutor<F> {
    /// Starts this number of runners among `tasks`. A session's panic is that of its runner, and a
    /// runner that is aborted drops its sessions.
    pub(super) fn start(count: usize, tasks: &mut JoinSet<()>) -> Self {
        let start = |_| {
            let (queue, new_sessions) = mpsc::unbounded_channel();
            tasks.spawn(run(new_sessions));
            queue
        };
        Self { queues: (0..count).map(start).collect(), last: 0 }
    }

    /// Hands a session to the next runner.
    pub(super) fn spawn(&mut self, session: F) {
        self.last = (self.last + 1) % self.queues.len();
        // A runner that is gone has panicked, which ends the instance.
        let _ = self.queues[self.last].send(session);
    }
}

async fn run(mut new_sessions: UnboundedReceiver<impl Future<Output = ()> + Send + 'static>) {
    // A session is in this queue once at most. The queue outlives `sessions`, because those that
    // are cancelled come here to be dropped.
    let (queue, mut woken) = mpsc::unbounded_channel::<Runnable<usize>>();
    let mut sessions = Slab::<Task<(), usize>>::new();
    loop {
        let next = select! {
            Some(next) = woken.recv(), if !sessions.is_empty() => next,
            Some(session) = new_sessions.recv() => {
                let queue = queue.clone();
                // A session that is woken just as its runner is aborted is left to the end of the
                // process: its drop needs locks that the waking thread may hold.
                let schedule = move |woken| queue.send(woken).unwrap_or_else(mem::forget);
                let builder = Builder::new().metadata(sessions.vacant_key());
                let (next, task) = builder.spawn(|_| session, schedule);
                sessions.insert(task);
                next
            }
            else => return,
        };
        // Without a budget a new session could not read its request, and would count as silent.
        if !has_budget_remaining() {
            yield_now().await;
        }
        let key = *next.metadata();
        next.run();
        if sessions[key].is_finished() {
            drop(sessions.remove(key));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, time::Duration};

    use futures_util::{FutureExt as _, future::BoxFuture};
    use tokio::{
        sync::oneshot,
        task::coop::consume_budget,
        time::{sleep, timeout},
    };

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn executor(count: usize) -> (SessionExecutor<BoxFuture<'static, ()>>, JoinSet<()>) {
        let mut tasks = JoinSet::new();
        (SessionExecutor::start(count, &mut tasks), tasks)
    }

    #[tokio::test(start_paused = true)]
    async fn runners_end_with_their_last_sessions() {
        let ((mut executor, tasks), (done, all)) = (executor(3), mpsc::unbounded_channel());
        for number in 0..1000 {
            let (done, time) = (done.clone(), Duration::from_secs(number % 2));
            executor.spawn(sleep(time).map(move |()| done.send(()).unwrap()).boxed());
        }
        drop(executor);
        timeout(HOUR, tasks.join_all()).await.unwrap();
        assert_eq!(all.len(), 1000);
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_is_told_and_the_other_sessions_are_dropped() {
        let ((mut executor, mut tasks), (held, dropped)) = (executor(1), oneshot::channel::<()>());
        executor.spawn(pending().map(move |()| drop(held)).boxed());
        executor.spawn(async { panic!("on purpose") }.boxed());
        assert!(timeout(HOUR, tasks.join_next()).await.unwrap().unwrap().unwrap_err().is_panic());
        assert!(timeout(HOUR, dropped).await.unwrap().is_err());
    }

    #[tokio::test]
    async fn each_session_begins_with_a_budget() {
        let (mut executor, tasks) = executor(1);
        (0..1000).for_each(|_| executor.spawn(async { assert!(has_budget_remaining()) }.boxed()));
        drop(executor);
        tasks.join_all().await;
    }

    #[tokio::test]
    async fn a_session_that_never_waits_holds_up_no_other() {
        let ((mut executor, _tasks), (done, other)) = (executor(1), oneshot::channel());
        executor.spawn(Box::pin(async {
            for _ in 0..1_000_000 {
                consume_budget().await;
            }
            panic!("the other one had no turn");
        }));
        executor.spawn(yield_now().map(|()| done.send(()).unwrap()).boxed());
        other.await.unwrap();
    }
}
