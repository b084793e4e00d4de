//! Protocol 2, as specified in `proto-docs/protocol/protocol-2.md`. The service and the client
//! share one enum for each direction: [`ClientMessage`] and [`ServerMessage`].
//!
//! Each message is one JSON object on its own line, with `msg` first and then the fields in the
//! order of their declaration. Both sides ignore unknown fields and messages. `wire::fields`
//! explains how a field is declared.

pub mod capability;
pub mod client;
mod client_message;
mod error;
mod server_message;
#[cfg(test)]
mod tests;

pub use client_message::{ClientMessage, Connect, Secret};
pub use error::{CHAIN_DROPPED, Code, ErrorReply};
pub use server_message::{IntroducedPeer, ServerMessage};

use super::Object;

/// The value of `v` that selects this protocol.
pub const VERSION: u8 = 2;

/// Returns whether a first message asks for protocol 2.
pub fn is_asked_for(object: &Object) -> bool {
    object.is_json() && object.number("v") == Some(VERSION.into())
}
