//! Paths of version 0.2.0 whose items have moved or were renamed.

use std::net::SocketAddr;

pub use emnetchain_common::platform::console::{Exit, complain};

/// Prints the banner that says where a server listens.
pub fn announce(server: &str, address: SocketAddr) {
    emnetchain_common::platform::console::say(&format!("{server} Server listening on {address}\n"));
}
