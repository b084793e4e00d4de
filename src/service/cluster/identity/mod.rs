//! Verifies that each instance is who it claims to be, and that its disk has lost nothing. Two
//! instances perform a handshake on every connection before they exchange Raft messages.

pub(crate) mod fenced;
pub mod gate;
pub(crate) mod handshaker;
pub(super) mod listed;
pub(super) mod own_address;
pub(crate) mod peers;
mod process;
pub(crate) mod verified;
