//! TLS on the way to the service: the authorities that a node trusts, and plain words for an
//! instance that proves nothing to them.

use std::{fmt, fs, io, path::Path, sync::Arc};

use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, RootCertStore,
        crypto::ring,
        pki_types::{CertificateDer, ServerName, pem::PemObject as _},
        version::TLS13,
    },
};

use crate::client::{JoinFailed, options::trim};

/// The way out of a failed handshake, by a name in its error.
const WAYS_OUT: [(&str, &str); 5] = [
    ("BadSignature", OTHER_AUTHORITY),
    ("CaUsedAsEndEntity", "; the server needs an end-entity certificate (CA:FALSE)"),
    ("InvalidMessage", "; not a TLS port: see that the URL names the port of -chain-addr"),
    ("NotValidForName", "; write the URL with a name that the certificate is for"),
    ("UnknownIssuer", OTHER_AUTHORITY),
];

const OTHER_AUTHORITY: &str = "; if the service uses a private CA, give its certificate as `ca`";

/// Why an instance proves nothing to a node, with the way out.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Distrust {
    #[error("{host:?} is not a valid TLS server name")]
    Name { host: String },
    #[error("{source}{}", way_out(source))]
    Handshake { source: io::Error },
}

/// The certificate authorities that may vouch for a service.
#[derive(Clone)]
pub(crate) struct Trust(TlsConnector);

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trust").finish_non_exhaustive()
    }
}

impl Trust {
    /// Reads the authorities in a file; without one, those of the system.
    pub(crate) fn new(ca: Option<&Path>) -> Result<Self, JoinFailed> {
        let mut roots = RootCertStore::empty();
        match ca {
            Some(path) => {
                let unusable = |why: &dyn fmt::Display| {
                    JoinFailed::Trust(format!("{}: {why}", path.display()))
                };
                let pem = fs::read(path).map_err(|error| unusable(&error))?;
                // By line, because a bundle may be concatenated from files that each had a BOM.
                let pem = String::from_utf8_lossy(&pem);
                let pem = pem.lines().map(trim).collect::<Vec<_>>().join("\n");
                let read: Result<_, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
                let read: Vec<_> = read.map_err(|error| unusable(&error))?;
                for certificate in read {
                    roots.add(certificate).map_err(|error| unusable(&error))?;
                }
                if roots.is_empty() {
                    return Err(unusable(&"there is no certificate in it"));
                }
            }
            None => {
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
                if roots.is_empty() {
                    let text = "no system CA certificates found; install the package \
                                ca-certificates, or give a file as `ca`";
                    return Err(JoinFailed::Trust(text.to_owned()));
                }
            }
        }
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_protocol_versions(&[&TLS13])
            .expect("ring has TLS 1.3")
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Begins TLS with an instance that has to prove a name.
    pub(crate) async fn secure(
        &self,
        stream: TcpStream,
        host: &str,
    ) -> Result<TlsStream<TcpStream>, Distrust> {
        let name = ServerName::try_from(host.to_owned());
        let name = name.map_err(|_| Distrust::Name { host: host.to_owned() })?;
        self.0.connect(name, stream).await.map_err(|source| Distrust::Handshake { source })
    }
}

/// Returns the way out of a failed handshake, as the end of a sentence; nothing if none is known.
fn way_out(error: &io::Error) -> &'static str {
    let named = format!("{error:?}");
    let known = WAYS_OUT.iter().find(|(name, _)| named.contains(name));
    known.map_or("", |(_, way_out)| way_out)
}
