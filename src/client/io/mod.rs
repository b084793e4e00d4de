//! The node's IO: a tokio task that drives [`super::core`], and the sockets, DNS lookups and TLS
//! handshakes that it uses.

pub(super) mod commands;
mod dial;
pub(super) mod events;
pub(super) mod intake;
mod interfaces;
pub(super) mod members;
pub(super) mod proxy;
pub(super) mod relay;
pub(super) mod resolver;
pub(super) mod task;
pub(super) mod tls;
pub(super) mod udp;
