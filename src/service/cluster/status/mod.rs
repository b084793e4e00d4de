//! What this instance tells operators about the cluster, and why it cannot serve.

mod catch_up;
mod diagnosis;
pub(super) mod peer_faults;
pub(super) mod raft_observer;
pub(crate) mod rejoin;
pub(super) mod summary;
