//! The identity check that two instances perform on every connection before they exchange raft
//! messages.

pub(crate) mod handshaker;
pub(crate) mod peers;
mod process;
pub(crate) mod verified;
