//! One instance as a real process: its command line, its behaviour towards honest and hostile
//! clients, and recovery of its data.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod admin_access;
mod backup;
mod basics;
mod cli;
mod commands;
mod counts;
mod doctor;
mod durability;
mod huge_files;
mod key_files;
#[cfg(feature = "extra-tests")]
mod misbehaving_clients;
mod operator;
#[cfg(feature = "otlp")]
mod otlp;
mod outcomes;
mod oversized;
mod presence;
mod recovery;
mod relay;
mod saved_files;
#[cfg(feature = "extra-tests")]
mod service_bench;
mod streams;
mod transfer;
mod two_chains;
mod views;

use emnetchain_test_support as support;
