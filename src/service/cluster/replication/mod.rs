//! The write path: batching commands, routing them to the leader, and replicating entries to
//! followers. Signals between neighbours bypass it.

mod gather;
pub(super) mod heartbeat;
pub(crate) mod housekeeping;
pub mod network;
pub(super) mod pipeline;
pub mod proposer;
pub(crate) mod signals;
mod snapshots;
pub(super) mod tracker;
pub mod writer;
