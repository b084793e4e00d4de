//! Simulated processes. In a simulation several instances share one thread, so the tasks of each
//! are grouped: they pause and resume together, as under SIGSTOP and SIGCONT, and die together, as
//! in a power cut. In production this adds nothing.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    future::Future,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
};

use tokio::task::JoinHandle;

use crate::base::mutex;

thread_local! {
    /// The simulated process whose task is being polled on this thread.
    static CURRENT_PROCESS: RefCell<Option<Process>> = const { RefCell::new(None) };
}

/// Spawns a task. In a simulation, the task belongs to the same simulated process as its parent.
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    match CURRENT_PROCESS.with_borrow(Clone::clone) {
        Some(process) => tokio::spawn(process.run(future)),
        None => tokio::spawn(future),
    }
}

/// A group of tasks that are paused and killed together. Clones refer to the same group.
#[derive(Clone, Debug, Default)]
pub struct Process(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    is_paused: bool,
    is_killed: bool,
    tasks: u64,
    /// The waker of each task, in the order in which the tasks were spawned.
    wakers: BTreeMap<u64, Waker>,
}

impl Process {
    /// Makes a future, and every task that it spawns, a part of this process.
    pub fn run<F: Future>(&self, future: F) -> ProcessTask<F> {
        let mut state = self.lock();
        state.tasks += 1;
        let number = state.tasks;
        drop(state);
        ProcessTask { process: self.clone(), number, future: Some(Box::pin(future)) }
    }

    /// Pauses all tasks at their current await points. The clock keeps running.
    pub fn pause(&self) {
        self.lock().is_paused = true;
    }

    /// Resumes the paused tasks.
    pub fn resume(&self) {
        self.lock().is_paused = false;
        self.wake_all();
    }

    /// Returns whether the tasks are paused.
    pub fn is_paused(&self) -> bool {
        self.lock().is_paused
    }

    /// Kills all tasks at their current await points. Only their destructors still run.
    pub fn kill(&self) {
        self.lock().is_killed = true;
        self.wake_all();
    }

    fn wake_all(&self) {
        let wakers: Vec<Waker> = self.lock().wakers.values().cloned().collect();
        wakers.into_iter().for_each(Waker::wake);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        mutex::lock(&self.0)
    }
}

/// A future that is a part of a simulated process. When the process is killed it stays pending for
/// ever.
#[derive(Debug)]
pub struct ProcessTask<F> {
    process: Process,
    number: u64,
    future: Option<Pin<Box<F>>>,
}

impl<F: Future> Future for ProcessTask<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        {
            let mut state = self.process.lock();
            let known = state.wakers.get(&self.number);
            if known.is_none_or(|known| !known.will_wake(context.waker())) {
                state.wakers.insert(self.number, context.waker().clone());
            }
            if state.is_paused && !state.is_killed {
                return Poll::Pending;
            }
            if state.is_killed {
                drop(state);
                self.future = None;
                return Poll::Pending;
            }
        }
        let _current = CurrentProcessGuard::enter(&self.process);
        match &mut self.future {
            Some(future) => future.as_mut().poll(context),
            None => Poll::Pending,
        }
    }
}

impl<F> Drop for ProcessTask<F> {
    fn drop(&mut self) {
        self.process.lock().wakers.remove(&self.number);
    }
}

/// Makes a simulated process the thread's current process, and restores the previous value on drop.
struct CurrentProcessGuard(Option<Process>);

impl CurrentProcessGuard {
    fn enter(process: &Process) -> Self {
        Self(CURRENT_PROCESS.replace(Some(process.clone())))
    }
}

impl Drop for CurrentProcessGuard {
    fn drop(&mut self) {
        CURRENT_PROCESS.set(self.0.take());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{sleep, timeout};

    use super::*;

    const TICK: Duration = Duration::from_millis(10);

    #[tokio::test(start_paused = true)]
    async fn tasks_of_a_process_pause_and_resume_together() {
        let process = Process::default();
        let begun = crate::base::clock::now();
        let outer = tokio::spawn(process.run(async {
            let inner = spawn(async { sleep(TICK).await });
            inner.await.unwrap();
        }));
        tokio::task::yield_now().await;
        process.pause();
        sleep(10 * TICK).await;
        assert!(!outer.is_finished());
        process.resume();
        outer.await.unwrap();
        assert_eq!(crate::base::clock::now() - begun, 10 * TICK);
    }

    #[tokio::test(start_paused = true)]
    async fn a_killed_task_never_runs_again() {
        let process = Process::default();
        let (sender, receiver) = tokio::sync::oneshot::channel::<()>();
        let task = tokio::spawn(process.run(async move {
            sleep(TICK).await;
            let _ = sender.send(());
        }));
        tokio::task::yield_now().await;
        process.kill();
        receiver.await.unwrap_err();
        timeout(10 * TICK, task).await.unwrap_err();
    }
}
