//! Small pieces of state that the tasks of an instance share. None of them does IO.

pub(super) mod connectivity;
pub(crate) mod divergence;
pub(crate) mod fenced;
pub mod gate;
pub(super) mod leader_state;
pub mod lease;
pub(in crate::cluster) mod listed;
pub mod log_clock;
pub(super) mod own_address;
pub mod progress;
pub(super) mod stalls;
pub(crate) mod ticker;
pub mod timeouts;
pub(super) mod transfers;
