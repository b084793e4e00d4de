//! A native node's IO: a tokio task around the [`super::driver`], and the sockets, DNS lookups, TLS
//! handshakes and files that it uses.

mod dial;
mod handshakes;
mod identity;
mod interfaces;
mod key_file;
#[cfg(feature = "tools")]
#[doc(hidden)]
pub mod linkless;
mod private_file;
pub(super) mod proxy;
pub(super) mod relay;
pub(super) mod resolver;
mod socket_health;
mod start;
mod task;
pub(crate) mod tls;
pub(super) mod udp;
