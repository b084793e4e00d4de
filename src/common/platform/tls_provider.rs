//! The cryptography of TLS connections, for the service and its clients.

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

/// Returns rustls's provider that is built on ring. rustls prefers aws-lc for its post-quantum key
/// exchange, but aws-lc needs cmake on some systems.
#[allow(deprecated, reason = "ring builds on every system without further tools")]
pub fn tls_provider() -> CryptoProvider {
    ring::default_provider()
}
