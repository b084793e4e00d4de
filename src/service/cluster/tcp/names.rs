//! Which raft ids a certificate authenticates: the id that it names, and the ids of that instance's
//! replacements.
//!
//! A certificate identifies a machine, and outlives the machine's disk. So it does not keep a lost
//! disk from voting: the handshake that follows compares the store and the membership.

use std::{io, sync::Arc};

use tokio_rustls::rustls::{
    DigitallySignedStruct, Error, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};

use crate::cluster::rpc::transport::NodeName;

/// Returns whether a certificate, already known to be of our CA, authenticates `name`.
pub(super) fn is_of(certificate: &CertificateDer<'_>, name: NodeName) -> bool {
    matching_name(certificate, name).is_some()
}

pub(super) fn server_name(name: NodeName) -> io::Result<ServerName<'static>> {
    ServerName::try_from(name.dns_name()).map_err(io::Error::other)
}

fn matching_name(certificate: &CertificateDer<'_>, name: NodeName) -> Option<ServerName<'static>> {
    let parsed = ParsedCertificate::try_from(certificate).ok()?;
    name.node
        .and_predecessors()
        .filter_map(|node| server_name(NodeName { node, ..name }).ok())
        .find(|candidate| verify_server_name(&parsed, candidate).is_ok())
}

/// Verifies a dialled peer. It only picks the name to expect; every check is rustls's own.
#[derive(Debug)]
pub(super) struct PeerVerifier {
    pub(super) standard: Arc<WebPkiServerVerifier>,
    pub(super) peer: NodeName,
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        dialled: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let matching = matching_name(certificate, self.peer);
        let name = matching.as_ref().unwrap_or(dialled);
        self.standard.verify_server_cert(certificate, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{ClusterId, InstanceId};

    #[test]
    fn a_certificate_authenticates_its_instance_and_later_replacements_only() {
        let name = |cluster, node| NodeName { cluster: ClusterId(cluster), node: InstanceId(node) };
        for (issued, claimed, expected) in [
            (2, name(7, 2), true),
            (2, name(7, 1_000_002), true),
            (2, name(7, 999_000_002), true),
            (2, name(7, 1_000_000_002), false),
            (2, name(7, 3), false),
            (2, name(7, 1_000_003), false),
            (2, name(8, 1_000_002), false),
            (1_000_002, name(7, 2), false),
            (u64::MAX, name(7, u64::MAX), true),
        ] {
            let made = rcgen::generate_simple_self_signed([name(7, issued).dns_name()]).unwrap();
            assert_eq!(is_of(made.cert.der(), claimed), expected, "{issued} as {claimed:?}");
        }
    }
}
