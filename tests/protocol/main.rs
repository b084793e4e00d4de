//! The clients' protocols: golden transcripts, the legacy protocol, protocol 2, and the Rust and
//! Python clients against a real service.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod backend;
mod clients;
mod compat;
#[cfg(feature = "extra-tests")]
mod nodes;
#[cfg(feature = "extra-tests")]
mod plain_example;
mod protocol_2;
#[cfg(feature = "extra-tests")]
mod python_wheel;
mod transcripts;

use emnetchain_test_support as support;
