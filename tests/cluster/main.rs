//! Tests with three instances as real processes. They check the guarantees to clients while
//! instances are bootstrapped, killed, frozen, stopped and restarted. The network stays healthy
//! here: `tests/network/faults` injects network faults.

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
mod find;
mod identity;
#[cfg(feature = "extra-tests")]
mod matches;
mod membership;
mod moved_members;
mod online_backup;
mod operations;
mod outages;
mod private_rooms;
#[cfg(feature = "extra-tests")]
mod restored_games;
mod runbook;
mod shutdown;
#[cfg(feature = "test-rules")]
mod upgrade;

use emnetchain_test_support as support;
use support::{cluster as replicas, strangers};
