//! Requests between instances, over any [`Transport`](super::rpc::transport::Transport).
//!
//! A [`Link`] is the asking side: one connection to one member, opened when there is something to
//! ask and again when it was lost. Requests go out without waiting for earlier answers. A
//! [`Service`] is the answering side. [`hello`] is how a connection
//! begins. [`snapshot`] sends a snapshot.
//!
//! An answer that does not come means that the outcome is unknown: raft repeats, and proposals are
//! numbered.

pub mod hello;
pub mod snapshot;

mod compat;
pub(super) mod frame;
#[cfg(test)]
mod fuzz;
pub(super) mod link;
mod message;

#[cfg(test)]
mod golden;
#[cfg(test)]
pub(super) mod tests;
pub mod transport;
mod typed;

pub use compat::*;
pub use frame::{RpcFrame, RpcFrameError, RpcFrameReader};
pub use hello::PeerRefusal;
pub use link::{CallError, Link, PendingAnswer};
pub use message::{BootstrapAnswer, Change, Response, RpcRequest, WrittenEntry};
pub use typed::{AskDigests, Introduce, Question};
