//! The algorithms of a link's TLS handshake, all of them ring's. With rustls's default provider, a
//! web page would also download RSA and the NIST curves, which no node uses.

use std::sync::Arc;

use noq_proto::rustls::{
    Error, SignatureScheme, SupportedCipherSuite,
    crypto::{
        CryptoProvider, GetRandomFailed, KeyProvider, SecureRandom, WebPkiSupportedAlgorithms,
        ring::{cipher_suite, kx_group, sign::any_eddsa_type},
    },
    pki_types::{
        AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
        alg_id,
    },
    sign::SigningKey,
};
use ring::signature::{ED25519, UnparsedPublicKey};

/// Returns whether ring has hardware AES on this processor. Elsewhere, as in a browser or on a
/// Raspberry Pi 4, ring computes AES in software, and ChaCha20 is at least twice as fast.
pub fn has_fast_aes() -> bool {
    cfg_select! {
        any(target_arch = "x86", target_arch = "x86_64") => { is_x86_feature_detected!("aes") }
        target_arch = "aarch64" => { std::arch::is_aarch64_feature_detected!("aes") }
        _ => { false }
    }
}

/// Moves ChaCha20 to the front of a list of cipher suites, unless AES is faster here.
pub fn prefer_fastest_cipher(suites: &mut [SupportedCipherSuite]) {
    let chacha = suites.iter().position(|it| *it == cipher_suite::TLS13_CHACHA20_POLY1305_SHA256);
    if let Some(at) = chacha.filter(|_| !has_fast_aes()) {
        suites[..=at].rotate_right(1);
    }
}

/// Returns the algorithms of links, with the cheapest cipher first.
pub fn provider() -> Arc<CryptoProvider> {
    let mut cipher_suites = vec![
        cipher_suite::TLS13_AES_128_GCM_SHA256,
        cipher_suite::TLS13_AES_256_GCM_SHA384,
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    prefer_fastest_cipher(&mut cipher_suites);
    Arc::new(CryptoProvider {
        cipher_suites,
        kx_groups: vec![kx_group::X25519],
        signature_verification_algorithms: SIGNATURES,
        secure_random: &SystemGenerator,
        key_provider: &OnlyEd25519,
    })
}

pub const SIGNATURES: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: &[&OnlyEd25519],
    mapping: &[(SignatureScheme::ED25519, &[&OnlyEd25519])],
};

/// Adapts ring's Ed25519 to the traits of rustls.
#[derive(Debug)]
struct OnlyEd25519;

impl KeyProvider for OnlyEd25519 {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        any_eddsa_type(&key.secret_der().into())
    }
}

impl SignatureVerificationAlgorithm for OnlyEd25519 {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        UnparsedPublicKey::new(&ED25519, key).verify(message, signature).or(Err(InvalidSignature))
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ED25519
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ED25519
    }
}

#[derive(Debug)]
struct SystemGenerator;

impl SecureRandom for SystemGenerator {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        getrandom::fill(bytes).or(Err(GetRandomFailed))
    }
}
