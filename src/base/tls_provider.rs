//! The cryptography of TLS connections, for the service and its clients.

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

/// Returns rustls's provider that is built on ring.
#[allow(
    deprecated,
    reason = "rustls prefers aws-lc for its post-quantum key exchange, but that needs cmake to build"
)]
pub(crate) fn tls_provider() -> CryptoProvider {
    ring::default_provider()
}
