//! The write path: batching commands, routing them to the leader, and replicating entries to
//! followers. Signals between neighbours bypass it.

pub(super) mod background_purge;
mod gather;
pub(super) mod heartbeat;
pub(crate) mod housekeeping;
pub(super) mod leader_state;
pub mod log_clock;
pub(crate) mod network;
pub(super) mod pipeline;
pub(crate) mod proposer;
pub(crate) mod signals;
mod snapshots;
pub(super) mod tracker;
pub(crate) mod writer;
