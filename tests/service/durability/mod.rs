//! What was told is never lost: the real process is killed under load, its files are damaged, its
//! disk is full or fails, and all that its clients were told before must still hold afterwards.
//!
//! `EMNETCHAIN_TEST_SEED` repeats the choices of a run. What needs root (mounts, injected faults,
//! hangs, a power cut) runs with `-- --ignored`.

#![allow(clippy::print_stderr, reason = "a test fails by panicking, and says why")]

mod damage;
mod disk;
#[cfg(feature = "extra-tests")]
mod hangs;
mod kills;
#[cfg(feature = "extra-tests")]
mod privileged;

use crate::support::{crowd, history, site};
