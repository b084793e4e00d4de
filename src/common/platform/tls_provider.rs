//! The cryptography of TLS connections, for the service and its clients.

use tokio_rustls::rustls::crypto::{
    CryptoProvider,
    ring::{
        self,
        kx_group::{SECP256R1, SECP384R1, X25519},
    },
};

/// Returns rustls's provider that is built on ring. rustls prefers aws-lc for its post-quantum key
/// exchange, but aws-lc needs cmake on some systems.
///
/// A client sends its key share for the first group. rustls would put P-384 there, which ring
/// computes so slowly that a whole join takes over twice the CPU time.
#[allow(deprecated, reason = "ring builds on every system without further tools")]
pub fn tls_provider() -> CryptoProvider {
    CryptoProvider { kx_groups: vec![X25519, SECP256R1, SECP384R1], ..ring::default_provider() }
}

/// Returns [`tls_provider`] without the P-384 key exchange. A rustls server that has P-384 chooses
/// it whenever the client lists it, whatever the order on either side. That would cost the CPU
/// time, and also a round trip to ask the client for another key share.
pub fn tls_server_provider() -> CryptoProvider {
    CryptoProvider { kx_groups: vec![X25519, SECP256R1], ..tls_provider() }
}
