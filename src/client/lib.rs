//! The node of a room: its session with the service, its links and its messaging.
//!
//! **This crate is not an API.** Its items are `pub` for the other crates of the workspace, and
//! change in any release. Depend on `EMNetChain`, which re-exports the stable part.

#![cfg_attr(
    target_arch = "wasm32",
    allow(dead_code, unused_imports, reason = "a browser starts no native node")
)]

// The folder is one module, whose name is part of the public paths and of the log targets.
#[path = "mod.rs"]
pub mod client;

// For the bindings.
pub use base::{argument, clock, limits, room::OverLimit};
pub use client::{options::trim, target::check_url, url::ADDRESSES_MAX};
// For the command line. They are exported here because all of `client` is public API.
#[cfg(feature = "tools")]
pub use client::target::with_secret_room;
#[cfg(feature = "tools")]
pub use client::{
    doctor::{CheckStatus, Diagnosis, diagnose, diagnose_web},
    io::tls::TlsClient,
};
#[cfg(not(target_arch = "wasm32"))]
use emnetchain_common::platform;
use emnetchain_common::{base, wire};
#[cfg(test)]
use emnetchain_fuzz as fuzz;

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: fuzz::memory::CountingAllocator = fuzz::memory::CountingAllocator;

/// An error for the command line's tests, which cannot construct a `non_exhaustive` variant.
#[cfg(feature = "test-util")]
pub const ONE_NOT_CONFIRMED: client::DeliveryError =
    client::DeliveryError::NotConfirmed { messages: 1, is_expected: false };
