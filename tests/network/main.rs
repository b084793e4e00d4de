//! The service as users meet it: on separate hosts, with delay, behind one DNS name, with clients
//! behind NATs, and set up by the commands of the manual.
//!
//! Run as root: `cargo test --test network -- --ignored --nocapture`. `EMNETCHAIN_SOAK=1` selects
//! the long form.

#![cfg(target_os = "linux")]
#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "a test fails by panicking, and says why"
)]

#[path = "../support/mod.rs"]
mod support;

mod calibration;
