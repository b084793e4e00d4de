//! The settings of the relay.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

/// Which relay an instance offers to its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelayMode {
    BuiltIn,
    /// A TURN server that shares a secret with this instance, such as coturn.
    External,
    Off,
}

/// An address at which clients reach the relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PublicAddress {
    /// UDP and TCP, at their usual ports.
    Host(IpAddr),
    Udp(SocketAddr),
    Tcp(SocketAddr),
}

/// The secret of an external TURN server. It is redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SharedSecret(pub(crate) String);

impl fmt::Debug for SharedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedSecret(..)")
    }
}

/// The values of the `relay*` keys, which `config::relay` describes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RelayOptions {
    pub(crate) mode: RelayMode,
    /// Empty for the instance's own addresses.
    pub(crate) addresses: Vec<PublicAddress>,
    pub(crate) secret: Option<SharedSecret>,
    pub(crate) credential_ttl: Duration,
    /// In each direction.
    pub(crate) link_bits_per_second: u64,
    pub(crate) instance_bits_per_second: u64,
    pub(crate) allocations_max: usize,
    pub(crate) allocations_per_source_max: usize,
}

impl Default for RelayOptions {
    fn default() -> Self {
        Self {
            mode: RelayMode::BuiltIn,
            addresses: Vec::new(),
            secret: None,
            credential_ttl: Duration::from_secs(600),
            link_bits_per_second: 10_000_000,
            instance_bits_per_second: 100_000_000,
            allocations_max: 20_000,
            allocations_per_source_max: 256,
        }
    }
}
