//! The service as users meet it: on separate hosts, with delay, behind one DNS name, with clients
//! behind NATs, and set up by the commands of the manual.
//!
//! Run a module as root: `cargo harness --test network links:: -- --ignored --test-threads 2`.
//! `EMNETCHAIN_SOAK=1` selects the long form. [`faults`] injects faults on the same test network,
//! [`partial`] measures the service while a path or a disk half works, [`links`] links neighbours
//! behind every kind of NAT, and [`web`] runs browsers there.

#![cfg(target_os = "linux")]
#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "a test fails by panicking, and says why"
)]

mod c_library;
mod calibration;
mod churn;
#[path = "../cluster/corrupt_registry.rs"]
mod corrupt_registry;
mod crowds;
mod dist;
mod faults;
mod fleet;
mod frontend;
mod histories;
mod hosted;
mod hosting;
mod joining;
mod ledger;
mod links;
mod lobby;
mod main_job;
mod manual;
mod partial;
mod plaintext;
mod readme;
mod recovery;
mod regions;
mod released;
mod round_trips;
mod sealed;
mod soak;
mod soak_oracle;
mod terminal;
mod thin;
mod timeline;
mod uses;
mod web;
mod webkit;

use std::sync::LazyLock;

use emnetchain_test_support as support;
use support::{checks_speed, is_soak};

/// Returns the program under test. `EMNETCHAIN_TEST_PROGRAM` may name another build of it, by an
/// absolute path that ends in `EMNetChain`.
fn program() -> &'static str {
    static GIVEN: LazyLock<Option<String>> =
        LazyLock::new(|| std::env::var("EMNETCHAIN_TEST_PROGRAM").ok());
    GIVEN.as_deref().unwrap_or(env!("CARGO_BIN_EXE_EMNetChain"))
}
