//! Three instances as real processes: what clients are promised when they come to any of them, and
//! when instances are killed, frozen, stopped, started again and founded. The networks in between
//! are whole; `tests/network/faults` breaks them as well.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(clippy::print_stdout, reason = "measurements are for people")]

mod chains;
mod changes;
mod deaths;
#[cfg(feature = "extra-tests")]
mod dev;
mod differing;
#[cfg(feature = "extra-tests")]
mod disks;
mod founding;
mod identity;
mod late;
mod membership;
mod online_backup;
mod operations;
mod outages;
mod places;
mod runbook;
mod stopping;
#[cfg(feature = "test-rules")]
mod upgrade;
mod wrong;

use emnetchain_test_support as support;
use support::{cluster as replicas, strangers};
