//! Runs the job loop of the log writer and of the image writer. In production each is a thread,
//! which may block. In a simulation ([`crate::base::runtime`]) each is a task, because a seeded run
//! has one thread.
//!
//! Both forms take jobs from the same queue and execute them with the same function. The task first
//! sleeps for the simulated disk's latency.

use std::{
    io,
    ops::ControlFlow,
    sync::{
        Arc,
        mpsc::{self, Receiver, RecvTimeoutError, SendError, Sender, TryRecvError},
    },
    thread::{self, JoinHandle},
    time::Instant,
};

use futures_util::future::BoxFuture;
use tokio::{sync::Notify, time::timeout};

use super::stall::StallMonitor;
use crate::{
    base::{clock, runtime},
    storage::fault::DiskFault,
};

/// Executes jobs from a queue. The worker is dropped after the queue's last sender.
pub(in crate::storage) trait Worker: Send + 'static {
    /// The kind of its jobs.
    type Job: Send + 'static;

    /// The name of its thread.
    const NAME: &str;

    /// Executes `job`, and may take more jobs from the queue to share its sync. Returning `Break`
    /// stops the worker.
    fn work(&mut self, job: Self::Job, queued: &Receiver<Self::Job>) -> ControlFlow<()>;

    /// Returns when to call [`Self::idle`] if no job arrives.
    fn due(&self) -> Option<Instant> {
        None
    }

    /// Runs when the `due` time passes without a job, and once more when the queue closes.
    /// Returning `Break` stops the worker.
    fn idle(&mut self) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }

    /// Returns the worker's stall monitor, so that the task loop can report simulated latency. The
    /// worker reports real disk operations itself.
    fn pulse(&self) -> &StallMonitor;

    /// Returns the simulated disk latency to wait for before the next write.
    fn pause(&self) -> Option<BoxFuture<'static, ()>>;
}

/// The sending side of a worker's queue. Dropping it stops the worker after the queued jobs are
/// done.
#[derive(Debug)]
pub(in crate::storage) struct JobQueue<J> {
    // The field order matters: `sender` must be dropped before the notifier wakes the task.
    sender: Sender<J>,
    notifier: Option<JobNotifier>,
}

impl<J> JobQueue<J> {
    /// Queues a job.
    ///
    /// # Errors
    /// If the worker has ended.
    pub(in crate::storage) fn send(&self, job: J) -> Result<(), SendError<J>> {
        self.sender.send(job)?;
        if let Some(JobNotifier(notifier)) = &self.notifier {
            notifier.notify_one();
        }
        Ok(())
    }
}

/// Wakes a worker that runs as a task, which a blocking channel cannot do. Dropping the notifier
/// wakes the task once more, so that it sees the closed queue.
#[derive(Debug)]
struct JobNotifier(Arc<Notify>);

impl Drop for JobNotifier {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

/// A worker's thread, or `None` if the worker runs as a task.
pub(in crate::storage) type WorkerThread = Option<JoinHandle<()>>;

/// Starts a worker.
///
/// # Errors
/// If the thread cannot be spawned. `fault` adds context to that error.
pub(in crate::storage) fn start<W: Worker>(
    worker: W,
    fault: impl FnOnce(io::Error) -> DiskFault,
) -> Result<(JobQueue<W::Job>, WorkerThread), DiskFault> {
    let (sender, jobs) = mpsc::channel();
    if runtime::follows_seed() {
        let notifier = Arc::new(Notify::new());
        runtime::spawn(run_as_task(worker, jobs, Arc::clone(&notifier)));
        return Ok((JobQueue { sender, notifier: Some(JobNotifier(notifier)) }, None));
    }
    let thread = thread::Builder::new().name(W::NAME.to_owned());
    let thread = thread.spawn(move || run_on_thread(worker, &jobs)).map_err(fault)?;
    Ok((JobQueue { sender, notifier: None }, Some(thread)))
}

fn run_on_thread<W: Worker>(mut worker: W, jobs: &Receiver<W::Job>) {
    loop {
        let next = match worker.due() {
            None => jobs.recv().map_err(|_| RecvTimeoutError::Disconnected),
            Some(due) => jobs.recv_timeout(due.saturating_duration_since(clock::now())),
        };
        let is_over = matches!(next, Err(RecvTimeoutError::Disconnected));
        let flow = match next {
            Ok(job) => worker.work(job, jobs),
            Err(_) => worker.idle(),
        };
        if flow.is_break() || is_over {
            return;
        }
    }
}

async fn run_as_task<W: Worker>(mut worker: W, jobs: Receiver<W::Job>, notifier: Arc<Notify>) {
    loop {
        let next = match jobs.try_recv() {
            Err(TryRecvError::Empty) => match worker.due() {
                None => {
                    notifier.notified().await;
                    continue;
                }
                Some(due) => {
                    let left = due.saturating_duration_since(clock::now());
                    if timeout(left, notifier.notified()).await.is_ok() {
                        continue;
                    }
                    Err(TryRecvError::Empty)
                }
            },
            next => next,
        };
        if let Some(pause) = worker.pause() {
            let operation = worker.pulse().begin();
            pause.await;
            worker.pulse().took(operation.elapsed());
        }
        let is_over = matches!(next, Err(TryRecvError::Disconnected));
        let flow = match next {
            Ok(job) => worker.work(job, &jobs),
            Err(_) => worker.idle(),
        };
        if flow.is_break() || is_over {
            return;
        }
    }
}
