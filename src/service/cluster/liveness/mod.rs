//! Who hears whom, and when they last did. Nothing here does IO.

pub(super) mod connectivity;
pub mod lease;
pub(crate) mod ticker;
pub mod timeouts;
