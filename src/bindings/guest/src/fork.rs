//! Keeps a forked child away from its parent's nodes.
//!
//! The child has their memory but not their threads. Nothing would serve its calls, and a lock that
//! a thread held during the fork stays locked.

use std::sync::atomic::{AtomicUsize, Ordering};

/// One higher in a child than in its parent. Comparing process ids instead would add a system call
/// to every poll.
static GENERATION: AtomicUsize = AtomicUsize::new(0);

/// A value that only the process that created it may use or drop. Forks are noticed from the first
/// [`spawn`](crate::spawn) on.
#[derive(Debug)]
pub struct ProcessLocal<T> {
    /// Taken only when this is dropped.
    value: Option<T>,
    generation: usize,
}

impl<T> ProcessLocal<T> {
    /// Ties a value to the current process.
    pub fn new(value: T) -> Self {
        Self { value: Some(value), generation: GENERATION.load(Ordering::Relaxed) }
    }

    /// Returns whether the value was created before a fork, and this is the child.
    pub fn is_inherited(&self) -> bool {
        GENERATION.load(Ordering::Relaxed) != self.generation
    }

    /// Returns the value, or in a child the result of passing an explanation to `error`.
    pub fn get_or<E>(&self, error: impl FnOnce(&'static str) -> E) -> Result<&T, E> {
        let text = "this node belongs to the parent process, and does not survive fork: join in \
                    the child";
        self.value.as_ref().filter(|_| !self.is_inherited()).ok_or_else(|| error(text))
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        // Dropping a channel takes its locks.
        if self.is_inherited() {
            std::mem::forget(self.value.take());
        }
    }
}

#[cfg(unix)]
pub(crate) fn count_forks() {
    extern "C" fn in_child() {
        GENERATION.fetch_add(1, Ordering::Relaxed);
    }
    // SAFETY: the handler is async-signal-safe. The call fails only if memory has run out.
    unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
}
