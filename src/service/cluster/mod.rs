//! Replication by raft, on top of openraft. A [`Cluster`] is this instance's handle to it.
//!
//! From the bottom up:
//!
//! - `state`: small shared state, such as the vote gate, the leader lease and the log clock.
//! - [`rpc`]: framing, messages and the client of the RPC between instances.
//! - `handshake`: verifies each peer before raft exchanges messages with it.
//! - `replication`: batches commands, routes them to the leader, and sends entries to followers.
//! - `membership`: adds, promotes and removes members, and upgrades the rules version.
//! - [`service`]: the RPC server.
//! - [`tcp`]: the production transport, with mutual TLS.
//! - `node`: [`Cluster`] itself and its background tasks: bootstrap, elections, incarnations,
//!   consistency checks and the watchdog.
//!
//! The effects of committed commands leave the state machine on every instance as
//! [`crate::registry::Applied`].

pub mod rpc;
pub mod service;
pub mod tcp;

pub(crate) mod handshake;
pub mod membership;
pub(crate) mod node;
pub(crate) mod replication;
pub mod state;
#[cfg(test)]
mod tests;

pub use membership::upgrade::RulesOptions;
pub use node::bootstrap::Bootstrap;
pub use node::main_loop::{ClientSessions, MainLoop};
pub use node::status::{ClusterMember, ClusterStatus};
pub use node::{
    Cluster,
    error::ClusterError,
    start::{ClusterOptions, Started},
};
pub use replication::housekeeping::LogBounds;
