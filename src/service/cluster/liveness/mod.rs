//! Who hears whom, and whether replication still moves. Nothing here does IO.

pub(super) mod connectivity;
pub mod lease;
pub(super) mod stalls;
pub(crate) mod ticker;
pub(crate) mod timeline;
pub mod timeouts;
pub(super) mod transfers;
