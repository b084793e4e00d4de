//! The code that the client and the service share: primitives, OS-specific code and wire formats.
//!
//! **This crate is not an API.** Its items are `pub` for the other crates of the workspace, and
//! change in any release. Depend on `EMNetChain`, which re-exports the stable part.

#![allow(
    missing_docs,
    missing_debug_implementations,
    reason = "many items are `pub` only for a sibling crate; the API check covers the rest"
)]
#![cfg_attr(
    target_arch = "wasm32",
    allow(dead_code, unused_imports, reason = "a browser starts no native node")
)]

pub mod base;
#[cfg(all(feature = "client", not(target_arch = "wasm32")))]
pub mod platform;
pub mod wire;

#[cfg(test)]
use emnetchain_fuzz as fuzz;

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: fuzz::memory::CountingAllocator = fuzz::memory::CountingAllocator;
