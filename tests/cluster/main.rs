//! Three instances as real processes: what clients are promised when they come to any of them, and
//! when instances are killed, frozen, stopped, started again and founded. The networks in between
//! are whole; `tests/network/faults` breaks them as well.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(clippy::print_stdout, reason = "measurements are for people")]

mod bootstrap;
mod chains;
mod changes;
mod corrupt_registry;
mod deaths;
mod delayed_requests;
#[cfg(feature = "extra-tests")]
mod dev;
#[cfg(feature = "extra-tests")]
mod disks;
mod divergence;
mod identity;
mod membership;
mod moved_members;
mod online_backup;
mod operations;
mod outages;
mod runbook;
mod shutdown;
#[cfg(feature = "test-rules")]
mod upgrade;

use emnetchain_test_support as support;
use support::{cluster as replicas, strangers};
