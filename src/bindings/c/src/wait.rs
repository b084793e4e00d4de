//! Runs a future on a thread of the program, with a timeout.

use std::{
    pin::pin,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use emnetchain_client::clock;

/// A `timeout_ms` without a limit. Any negative number means the same.
pub const EMNET_FOREVER: i32 = -1;

/// Returns `None` if the timeout passes. The future must be cancel safe, and need no runtime.
///
/// The first attempt neither allocates nor reads the clock, so an empty poll makes no system call.
pub(crate) fn wait<F: Future>(timeout_ms: i32, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        return Some(output);
    }
    let deadline = match timeout_ms {
        0 => return None,
        ..=EMNET_FOREVER => None,
        1.. => Some(clock::now() + Duration::from_millis(timeout_ms.unsigned_abs().into())),
    };
    let parker = Arc::new(Parker::default());
    let waker = Waker::from(Arc::clone(&parker));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        parker.park(match deadline {
            Some(deadline) => deadline.checked_duration_since(clock::now())?,
            None => Duration::MAX,
        });
    }
}

/// Locks even after a panic, which the guard has reported, so that the node can still be freed.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// `thread::park` would attach a Rust handle to the program's thread. That of the main thread is
/// never freed, and would appear in the program's leak reports.
#[derive(Default)]
struct Parker {
    is_woken: Mutex<bool>,
    changed: Condvar,
}

impl Parker {
    fn park(&self, limit: Duration) {
        let waited = self.changed.wait_timeout_while(lock(&self.is_woken), limit, |woken| !*woken);
        let (mut is_woken, _) = waited.unwrap_or_else(PoisonError::into_inner);
        *is_woken = false;
    }
}

impl Wake for Parker {
    fn wake(self: Arc<Self>) {
        *lock(&self.is_woken) = true;
        self.changed.notify_one();
    }
}
