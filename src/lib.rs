//! EMNetChain: a persistent, clustered coordination service for peer-to-peer chains.
//!
//! Programs across the internet form a *chain*: every client owns two UDP sockets, a head and a
//! tail, and the service tells neighbours each other's sockets. When a client leaves, its two
//! neighbours are joined across the gap. Every answer is on disk before it is sent.
//!
//! The layers, from the bottom up; each knows only those above it in this list:
//!
//! - `platform`: everything that is the operating system's.
//! - [`ids`], [`limits`], [`clock`], [`plain`], [`codec`], [`metrics`], [`runtime`], [`sockets`],
//!   [`certificates`]: words, bounds, time, strangers' texts, encoding, figures, chance, listeners,
//!   files for TLS.
//! - [`registry`]: the chains and repairs as a pure state machine.
//! - [`queue`]: what waits between the sessions and the proposer.
//! - [`wire`]: the clients' bytes and messages, pure as well.
//! - [`storage`]: the raft log and the registry's image on disk.
//! - [`cluster`]: replication by raft.
//! - [`server`]: the listeners that clients talk to.
//! - [`client`]: the other end of the protocols: a node of a chain, for any program.
//! - [`ops`]: the listener that operators talk to, and what it shows.
//! - [`instance`]: one running process, made of all of these from a [`config`] that [`cli`]
//!   reads; it speaks to its operator by [`logging`].

#![cfg_attr(
    not(feature = "server"),
    allow(rustdoc::broken_intra_doc_links, reason = "most layers above are the service's")
)]

#[cfg(test)]
// A file that unit tests share with the simulator names this crate as the simulator does.
extern crate self as emnetchain;

#[cfg(all(feature = "rules-3", not(debug_assertions)))]
compile_error!("the feature `rules-3` is a made-up version of the rules, for tests only");

mod base;
#[cfg(feature = "server")]
pub mod cli;
#[cfg(feature = "client")]
pub mod client;
#[cfg(feature = "server")]
pub mod cluster;
mod compat;
#[cfg(feature = "server")]
pub mod config;
#[cfg(test)]
mod fuzz;
#[cfg(feature = "server")]
pub mod instance;
#[cfg(feature = "server")]
mod net;
#[cfg(feature = "server")]
pub mod ops;
#[cfg(feature = "client")]
mod platform;
#[cfg(feature = "server")]
pub mod registry;
#[cfg(feature = "server")]
pub mod server;
#[cfg(feature = "server")]
pub mod storage;
#[cfg(feature = "server")]
mod telemetry;
pub mod wire;

pub use compat::*;
