//! Acknowledged data is never lost. The tests kill the real process under load, damage its files,
//! and fill or break its disk. Every response that clients received must still hold afterwards.
//!
//! `EMNETCHAIN_TEST_SEED` repeats a run's random choices. The tests that need root (mounts,
//! injected faults, hangs, power cuts) run with `-- --ignored`.

#![allow(clippy::print_stderr, reason = "a test fails by panicking, and says why")]

mod damage;
mod disk;
#[cfg(feature = "extra-tests")]
mod hangs;
mod kills;
#[cfg(feature = "extra-tests")]
mod privileged;

use crate::support::{crowd, history, site};
