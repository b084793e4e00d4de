//! EMNetChain links programs across the internet into peer-to-peer chains.
//!
//! Every node has two UDP sockets, a *head* and a *tail*. The service introduces each node to its
//! two neighbours, and links them across the gap when a node disappears. Nodes then exchange
//! messages directly.
//!
//! **To write an application, start with [`Node::builder`](client::Node::builder).** This program
//! joins the chain `blue`, greets its members, and prints what they send:
//!
//! ```no_run
//! use emnetchain::client::{Node, NodeEvent};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let mut node = Node::builder("emnet://chain.example/blue").name("ada").join().await?;
//!     node.linked().await?;
//!     node.broadcast("hello, all").await?;
//!     while let Some(event) = node.next().await {
//!         if let NodeEvent::Message { bytes, .. } = event {
//!             println!("{:?}", String::from_utf8_lossy(&bytes));
//!         }
//!     }
//!     Ok(())
//! }
//! ```
//!
//! [`client`] has the rest. With `default-features = false, features = ["client"]`, none of the
//! server is built. The feature `webrtc` adds direct links to web pages, which are otherwise
//! relayed. The default features include it.
//!
//! The other modules implement the service, a raft cluster that syncs every change to a quorum
//! before it responds. Their public items stay compatible between releases, but exist for the
//! binary, the tests and the benchmarks. From the bottom up:
//!
//! - `platform`, `base`, `telemetry`, `net`: OS-specific code, primitives, logs and metrics, and
//!   listener building blocks. Their public parts are re-exported here, such as [`ids`] and
//!   [`limits`].
//! - [`registry`]: the replicated state machine.
//! - [`wire`]: the codecs of the client protocols.
//! - [`storage`]: the raft log, snapshots and the sled image.
//! - [`cluster`]: replication, elections and membership.
//! - `relay`: the TURN server for neighbours without a direct path.
//! - [`server`]: the listeners and sessions of clients.
//! - [`ops`]: the HTTP API, metrics endpoint and status page.
//! - [`config`], [`instance`], [`cli`]: settings, the running process, and the command line.

#![cfg_attr(
    not(feature = "server"),
    allow(rustdoc::broken_intra_doc_links, reason = "most layers above are the service's")
)]

#[cfg(all(feature = "rules-3", not(debug_assertions)))]
compile_error!("the feature `rules-3` is a made-up version of the rules, for tests only");

#[cfg(feature = "server")]
pub mod cli;
mod facade;

#[cfg(test)]
use emnetchain_fuzz as fuzz;
pub use facade::*;

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: fuzz::memory::CountingAllocator = fuzz::memory::CountingAllocator;
