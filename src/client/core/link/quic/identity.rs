//! A node's Ed25519 key, and the TLS 1.3 configuration that pins the neighbour's. Keys are
//! exchanged raw (RFC 7250), without certificates.

use std::{fmt, sync::Arc};

use noq_proto::{
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
    rustls::{
        self, CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme,
        client::{
            AlwaysResolvesClientRawPublicKeys, Resumption,
            danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        },
        crypto::{ring::sign::any_eddsa_type, verify_tls13_signature_with_raw_key},
        pki_types::{CertificateDer, ServerName, UnixTime},
        server::{
            AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage,
            danger::{ClientCertVerified, ClientCertVerifier},
        },
        sign::CertifiedKey,
        version::TLS13,
    },
};
use ring::signature::{Ed25519KeyPair, KeyPair as _};

use crate::base::link_tls::{SIGNATURES, has_fast_aes, provider};

const ALPN: &[u8] = b"emnet-link/1";

/// The DER that precedes an Ed25519 seed in PKCS #8, and a public key in a SubjectPublicKeyInfo
/// (RFC 8410).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const SPKI_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

/// The key pair with which a node authenticates its links.
#[derive(Clone)]
pub(crate) struct IdentityKey {
    public: [u8; 32],
    certified: Arc<CertifiedKey>,
}

impl fmt::Debug for IdentityKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdentityKey").field("public", &self.public).finish_non_exhaustive()
    }
}

impl IdentityKey {
    /// Derives the key pair from a secret, random seed.
    pub(crate) fn new(seed: [u8; 32]) -> Self {
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).expect("any 32 bytes are a seed");
        let public = pair.public_key().as_ref().try_into().expect("a public key has 32 bytes");
        let signer = any_eddsa_type(&[PKCS8_PREFIX, &seed].concat().into()).expect("valid PKCS #8");
        Self { public, certified: Arc::new(CertifiedKey::new(vec![spki(public).into()], signer)) }
    }

    pub(crate) fn public(&self) -> [u8; 32] {
        self.public
    }

    /// Returns a key that presents `public` without having its secret.
    #[cfg(test)]
    pub(super) fn claiming(&self, public: [u8; 32]) -> Self {
        let certified = CertifiedKey::new(vec![spki(public).into()], self.certified.key.clone());
        Self { public, certified: Arc::new(certified) }
    }

    /// Returns the configuration of a client that accepts only `peer`.
    pub(super) fn client_tls(&self, peer: [u8; 32]) -> QuicClientConfig {
        let own = AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&self.certified));
        let mut tls = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(PinnedKey::new(peer))
            .with_client_cert_resolver(Arc::new(own));
        tls.alpn_protocols = vec![ALPN.to_vec()];
        tls.enable_sni = false;
        tls.resumption = Resumption::disabled();
        tls.try_into().expect("the provider has QUIC's initial cipher suite")
    }

    /// Returns the configuration of a server that accepts only `peer`.
    pub(super) fn server_tls(&self, peer: [u8; 32]) -> QuicServerConfig {
        let own = AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&self.certified));
        let mut tls = rustls::ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .with_client_cert_verifier(PinnedKey::new(peer))
            .with_cert_resolver(Arc::new(own));
        tls.alpn_protocols = vec![ALPN.to_vec()];
        tls.send_tls13_tickets = 0;
        tls.ignore_client_order = !has_fast_aes();
        tls.session_storage = Arc::new(NoServerSessionStorage {});
        tls.try_into().expect("the provider has QUIC's initial cipher suite")
    }
}

fn spki(public: [u8; 32]) -> Vec<u8> {
    [SPKI_PREFIX, &public].concat()
}

/// Accepts exactly one public key, and only with a valid handshake signature.
#[derive(Debug)]
struct PinnedKey {
    spki: Vec<u8>,
}

type Verified<T> = Result<T, rustls::Error>;

impl PinnedKey {
    fn new(public: [u8; 32]) -> Arc<Self> {
        Arc::new(Self { spki: spki(public) })
    }

    /// Refuses any other key, with the alert `access_denied`.
    fn verify_key(&self, presented: &[u8]) -> Verified<()> {
        let refusal = || CertificateError::ApplicationVerificationFailure.into();
        (presented == self.spki).ok_or_else(refusal)
    }

    fn verify_signature(
        &self,
        message: &[u8],
        signature: &DigitallySignedStruct,
    ) -> Verified<HandshakeSignatureValid> {
        let key = self.spki.as_slice().into();
        verify_tls13_signature_with_raw_key(message, &key, signature, &SIGNATURES)
    }
}

/// The methods that the two verifier traits have in common.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Verified<HandshakeSignatureValid> {
            Err(rustls::PeerIncompatible::Tls13RequiredForQuic.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            _: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Verified<HandshakeSignatureValid> {
            self.verify_signature(message, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for PinnedKey {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Verified<ServerCertVerified> {
        self.verify_key(presented).map(|()| ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for PinnedKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Verified<ClientCertVerified> {
        self.verify_key(presented).map(|()| ClientCertVerified::assertion())
    }

    signature_methods!();
}
