//! Small pieces of state that the tasks of an instance share. None of them does IO.

pub mod divergence;
pub mod fenced;
pub mod gate;
pub mod lease;
pub mod log_clock;
pub(super) mod own_address;
pub mod progress;
pub mod ticker;
pub mod timeouts;
