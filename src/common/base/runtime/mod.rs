//! The tokio runtime adapter for openraft, which a simulation can make deterministic.
//!
//! Three things would make a seeded run differ. Election timeouts are random, so they are drawn
//! from the seed. Blocking work would finish at any time on another thread, so it runs inline.
//! tokio's watch channel wakes its receivers in random order, so openraft gets an ordered channel
//! ([`watch`]). The tasks of each simulated instance form a [`Process`], which can be paused and
//! killed.

mod sim;
pub mod watch;

use std::{cell::Cell, future::Future, io, time::Duration};

use openraft::{OptionalSend, async_runtime::AsyncRuntime};
use openraft_rt_tokio::TokioRuntime;
use rand::{Rng as _, SeedableRng as _, rngs::SmallRng};

pub use sim::{Process, ProcessTask, spawn};

/// Returns the number of worker threads: half of the CPU cores. The disk threads and the kernel's
/// network processing keep the other half busy. Also, waking a task on a running thread is much
/// cheaper than waking another thread.
pub fn serving_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |processors| processors.get().div_ceil(2))
}

thread_local! {
    /// The next seed, on the thread of a simulation.
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Makes all randomness on this thread derive from a seed. For a single-threaded runtime.
pub fn follow_seed(seed: u64) {
    SEED.set(Some(seed));
}

/// Returns whether this thread is seeded. It is then the only thread of a simulation, and nothing
/// may block it or run beside it.
pub fn follows_seed() -> bool {
    SEED.get().is_some()
}

/// Returns the next seed, if this thread is seeded.
fn next_seed() -> Option<u64> {
    let seed = SEED.get()?;
    SEED.set(Some(seed.wrapping_add(1)));
    Some(seed)
}

/// Returns a random number from the OS or, in a simulation, from the seed.
///
/// # Errors
/// If the OS's random number generator fails.
pub fn random() -> io::Result<u128> {
    let mut bytes = [0; 16];
    match next_seed() {
        Some(seed) => SmallRng::seed_from_u64(seed).fill_bytes(&mut bytes),
        None => getrandom::fill(&mut bytes)?,
    }
    Ok(u128::from_be_bytes(bytes))
}

/// Runs blocking work on tokio's blocking pool or, in a simulation, inline.
///
/// # Errors
/// If it panicked, or the runtime is being shut down.
pub async fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if follows_seed() {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}

/// [`TokioRuntime`], with an ordered watch channel. In a simulation, its randomness is seeded and
/// its blocking work runs inline.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = watch::OrderedWatch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> SmallRng {
        match next_seed() {
            Some(seed) => SmallRng::seed_from_u64(seed),
            None => SmallRng::from_rng(&mut rand::rng()),
        }
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = io::Result<T>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        spawn_blocking(work)
    }
}
