//! The identity check that two instances perform on every connection before they exchange raft
//! messages.

pub mod handshaker;
pub mod peers;
pub mod verified;
