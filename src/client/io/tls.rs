//! TLS for `emnets://`: loads the trusted certificate authorities, performs the handshake, and adds
//! hints to its errors.

#![cfg_attr(not(feature = "tools"), expect(unreachable_pub, reason = "`tools` exports the client"))]

use std::{fmt, io, path::Path, sync::Arc};

use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{ClientConfig, RootCertStore, pki_types::ServerName, version::TLS13},
};

use crate::{
    base::{link_tls::prefer_fastest_cipher, sanitise::shorten},
    client::JoinFailed,
    platform::{text::read_pem_certificates, tls_provider::tls_provider, trust::default_roots},
};

/// Hints for failed handshakes, keyed by the name of the rustls error.
const HINTS: [(&str, &str); 5] = [
    ("BadSignature", PRIVATE_CA_HINT),
    ("CaUsedAsEndEntity", "; the server needs an end-entity certificate (CA:FALSE)"),
    ("InvalidMessage", "; not a TLS port: see that the URL names the port of -chain-addr"),
    ("NotValidForName", "; write the URL with a name that the certificate is for"),
    ("UnknownIssuer", PRIVATE_CA_HINT),
];

const PRIVATE_CA_HINT: &str = "; if the service uses a private CA, give its certificate as `ca`";

/// A failure to establish TLS with an instance.
#[derive(Debug, thiserror::Error)]
pub enum TlsConnectError {
    #[error("{:?} is not a valid TLS server name", shorten(host))]
    Name { host: String },
    #[error("{source}{}", hint(source))]
    Handshake { source: io::Error },
}

/// A TLS 1.3 client with its trusted certificate authorities.
#[derive(Clone)]
pub struct TlsClient(TlsConnector);

impl fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trust").finish_non_exhaustive()
    }
}

impl TlsClient {
    /// Trusts the certificates in the file `ca`, or else the system's.
    pub fn new(ca: Option<&Path>) -> Result<Self, JoinFailed> {
        let mut roots = RootCertStore::empty();
        match ca {
            Some(path) => {
                let unusable = |why: &dyn fmt::Display| {
                    JoinFailed::Trust(format!("{}: {why}", path.display()))
                };
                for certificate in read_pem_certificates(path).map_err(|error| unusable(&error))? {
                    roots.add(certificate).map_err(|error| unusable(&error))?;
                }
            }
            None => {
                roots = default_roots();
                if roots.is_empty() {
                    let text = "no system CA certificates found; install the package \
                                ca-certificates, or give a file as `ca`";
                    return Err(JoinFailed::Trust(text.to_owned()));
                }
            }
        }
        let mut provider = tls_provider();
        prefer_fastest_cipher(&mut provider.cipher_suites);
        let config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&[&TLS13])
            .expect("ring has TLS 1.3")
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Performs the handshake, verifying the certificate against `host`.
    pub async fn connect(
        &self,
        stream: TcpStream,
        host: &str,
    ) -> Result<TlsStream<TcpStream>, TlsConnectError> {
        let name = ServerName::try_from(host.to_owned());
        let name = name.map_err(|_| TlsConnectError::Name { host: host.to_owned() })?;
        self.0.connect(name, stream).await.map_err(|source| TlsConnectError::Handshake { source })
    }
}

/// Returns the hint to append to a handshake error, or an empty string.
fn hint(error: &io::Error) -> &'static str {
    let named = format!("{error:?}");
    let known = HINTS.iter().find(|(name, _)| named.contains(name));
    known.map_or_default(|(_, hint)| *hint)
}
