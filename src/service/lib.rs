//! The service: a Raft cluster that syncs every change to a quorum before it responds.
//!
//! **This crate is not an API.** Its items are `pub` for the other crates of the workspace, and
//! change in any release. Depend on `EMNetChain`, which re-exports the stable part.

#![allow(
    missing_docs,
    missing_debug_implementations,
    reason = "many items are `pub` only for a sibling crate; the API check covers the rest"
)]

// A file that the unit tests share with the simulator names this crate as the simulator does.
#[cfg(test)]
extern crate self as emnetchain_service;

pub mod cluster;
pub mod config;
#[cfg(test)]
mod golden;
pub mod instance;
pub mod net;
pub mod ops;
pub mod registry;
mod relay;
pub mod server;
pub mod storage;
pub mod telemetry;

use emnetchain_common::{base, platform, wire};
#[cfg(test)]
use emnetchain_fuzz as fuzz;
#[cfg(feature = "test-util")]
pub use server::simulated::{RelayClient, SimulatedInstance};

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: fuzz::memory::CountingAllocator = fuzz::memory::CountingAllocator;
