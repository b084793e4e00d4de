//! Starts a member, runs its background loops, and begins and ends its incarnations.

pub(super) mod failure_detector;
pub(crate) mod incarnation;
pub(super) mod main_loop;
mod raft_config;
pub(super) mod start;
mod tasks;
pub(crate) mod watchdog;
