//! Operations that the leader performs on the cluster itself: membership changes and upgrades of
//! the rules version.

pub mod change;
pub mod upgrade;
