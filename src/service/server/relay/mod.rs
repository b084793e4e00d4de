//! Runs the TURN server of [`crate::relay`] on the sockets of the reflector and the chain server.
//!
//! All relayed packets are handled on a dedicated thread, so they use at most one CPU core and
//! never share a run queue with Raft's tasks. The serving threads only issue grants, which needs no
//! lock of the relay, and report the readiness of TCP connections.
//!
//! - `service` is the state that these threads share.
//! - `addresses` chooses the addresses for a grant.
//! - `output` batches outgoing datagrams, and queues messages for connections.
//! - `pump` reads and writes one TCP or TLS connection.

mod addresses;
mod output;
mod pump;
mod service;

pub(super) use pump::pump;
pub(super) use service::{RelayService, SharedEnd};
