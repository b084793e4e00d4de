//! Compact containers for millions of records. They keep snapshots cheap and iterate in a
//! deterministic order.

pub(super) mod counted;
pub(super) mod sorted;
pub(super) mod table;
