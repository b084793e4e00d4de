//! Replication by raft: the one place that runs openraft.
//!
//! A [`Cluster`] is this instance's part of it. Commands of its clients go through the
//! [`proposer`], which batches what arrives while earlier batches are on their way to the disks,
//! and the [`writer`], which finds the leader; the [`keeper`] makes deadlines happen and keeps the
//! log short. What commands bring about comes out of the state machine, on every instance, as
//! [`crate::registry::Applied`].
//!
//! [`found`] is how an instance gets into a cluster; [`greeter`] makes sure of every peer before
//! raft hears it, and [`gate`] decides whether this instance may take part. [`change`] is how the
//! cluster is changed, [`lives`] how the clients of an instance that died are set free, [`backup`]
//! how the registry is taken out of it while it serves, and [`compare`] how a replica finds out
//! that it is not one. [`election`] decides when an instance stands for leader, [`watchdog`]
//! sees that nothing hangs, and [`upgrade`] raises the rules.
//!
//! Other instances are reached through a [`rpc::transport::Transport`], which opens connections; [`tcp`]
//! is the service's own, with TLS. [`rpc`] asks and answers over a connection, and [`network`] puts
//! openraft's requests into that form.

pub mod rpc;
pub mod service;
pub mod tcp;

mod compat;
pub(crate) mod handshake;
pub(crate) mod membership;
pub(crate) mod node;
pub(crate) mod replication;
pub(crate) mod state;
#[cfg(test)]
mod tests;

pub use compat::*;
pub use membership::upgrade::RulesOptions;
pub use node::main_loop::{ClientSessions, MainLoop};
pub use node::status::{ClusterMember, ClusterStatus};
pub use node::{
    Cluster,
    error::ClusterError,
    start::{ClusterOptions, Started},
};
pub use replication::housekeeping::LogBounds;
