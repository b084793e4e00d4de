//! Tools for the data directory of a stopped instance: backup, restore and check.

pub(super) mod backup;
pub(super) mod check;
mod count;
pub(super) mod restore;
pub(super) mod scratch;
