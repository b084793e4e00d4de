//! RPC between instances, over any [`Transport`](transport::Transport).
//!
//! A [`Link`] is the client: one pipelined connection to one member, opened on demand and reopened
//! after a failure. [`super::service`] is the server. A connection starts with the handshake in
//! [`hello`], and [`snapshot`] streams a snapshot.
//!
//! A missing response means that the outcome is unknown. That is safe because raft retries and
//! proposals are numbered.

pub mod hello;
pub mod snapshot;

pub(super) mod frame;
#[cfg(test)]
mod fuzz;
pub(super) mod link;
mod message;
pub(super) mod probe;
pub mod progress;
mod raft;
pub(super) mod receipt;

#[cfg(test)]
mod golden;
#[cfg(test)]
pub(super) mod tests;
pub mod transport;
mod typed;

pub use frame::{RpcFrame, RpcFrameError, RpcFrameReader};
pub use hello::PeerRefusal;
pub use link::{CallError, Link, PendingAnswer};
pub use message::{BootstrapAnswer, Change, Response, RpcRequest, SignalBatch, WrittenEntry};
pub use raft::{AppendEntriesResponse, VoteRequest};
pub use typed::{AskDigests, AskRefusals, Introduce, Question};
