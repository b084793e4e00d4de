//! Small pieces of state that the tasks of an instance share. None of them does IO.

pub(crate) mod divergence;
pub(crate) mod fenced;
pub mod gate;
pub(crate) mod lease;
pub mod log_clock;
pub(super) mod own_address;
pub mod progress;
pub(crate) mod ticker;
pub(crate) mod timeouts;
