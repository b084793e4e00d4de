//! The write path: batching commands, routing them to the leader, and replicating entries to
//! followers. Signals between neighbours bypass it.

mod gather;
pub(super) mod heartbeat;
pub(crate) mod housekeeping;
pub(crate) mod network;
pub(super) mod pipeline;
pub(crate) mod proposer;
pub(crate) mod signals;
mod snapshots;
pub(super) mod tracker;
pub(crate) mod writer;
