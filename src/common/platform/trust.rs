//! The certificate authorities that a node trusts by default.

use tokio_rustls::rustls::RootCertStore;

/// Returns the system's certificate authorities, which may be none. Android and iOS do not keep
/// theirs in files, so Mozilla's list takes their place there.
pub fn default_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    #[cfg(any(target_os = "android", target_os = "ios"))]
    roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    #[cfg(not(any(target_os = "android", target_os = "ios")))]
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}
