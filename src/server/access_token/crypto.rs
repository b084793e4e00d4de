//! Lets jsonwebtoken sign and verify with ring, which the service has already. Its own back ends
//! need a C++ compiler, or bring RSA and two curves that no token here may use.

use jsonwebtoken::{
    Algorithm, DecodingKey, EncodingKey,
    crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils},
    errors::{ErrorKind, Result},
    signature::{self, Signer, Verifier},
};
use ring::{
    hmac,
    signature::{ED25519, Ed25519KeyPair, UnparsedPublicKey},
};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: signer,
    verifier_factory: verifier,
    key_utils: KeyUtils::new_unimplemented(),
};

/// The provider is the process's, so that of a program which embeds the service takes precedence.
pub(super) fn ensure_provider() {
    if CryptoProvider::try_get_default().is_none() {
        let _ = PROVIDER.install_default();
    }
}

/// A secret, or else one half of an Ed25519 key.
enum RingKey<T> {
    Secret(hmac::Key),
    Ed25519(T),
}

impl<T> RingKey<T> {
    fn new(algorithm: Algorithm, bytes: &[u8], half: impl FnOnce() -> Option<T>) -> Result<Self> {
        if algorithm == Algorithm::HS256 {
            Ok(Self::Secret(hmac::Key::new(hmac::HMAC_SHA256, bytes)))
        } else if algorithm == Algorithm::EdDSA {
            Ok(Self::Ed25519(half().ok_or(ErrorKind::InvalidEddsaKey)?))
        } else {
            Err(ErrorKind::UnsupportedAlgorithm.into())
        }
    }

    fn kind(&self) -> Algorithm {
        match self {
            Self::Secret(_) => Algorithm::HS256,
            Self::Ed25519(_) => Algorithm::EdDSA,
        }
    }
}

fn signer(algorithm: &Algorithm, key: &EncodingKey) -> Result<Box<dyn JwtSigner>> {
    let pair = || Ed25519KeyPair::from_pkcs8_maybe_unchecked(key.as_bytes()).ok();
    Ok(Box::new(RingKey::new(*algorithm, key.as_bytes(), pair)?))
}

fn verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>> {
    // Else a public key would serve as a secret.
    if key.family() != algorithm.family() {
        return Err(ErrorKind::InvalidKeyFormat.into());
    }
    let bytes = key.try_get_as_bytes()?;
    Ok(Box::new(RingKey::new(*algorithm, bytes, || <[u8; 32]>::try_from(bytes).ok())?))
}

impl Signer<Vec<u8>> for RingKey<Ed25519KeyPair> {
    fn try_sign(&self, message: &[u8]) -> signature::Result<Vec<u8>> {
        Ok(match self {
            Self::Secret(key) => hmac::sign(key, message).as_ref().to_vec(),
            Self::Ed25519(pair) => pair.sign(message).as_ref().to_vec(),
        })
    }
}

impl JwtSigner for RingKey<Ed25519KeyPair> {
    fn algorithm(&self) -> Algorithm {
        self.kind()
    }
}

impl Verifier<Vec<u8>> for RingKey<[u8; 32]> {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> signature::Result<()> {
        match self {
            Self::Secret(key) => hmac::verify(key, message, signature),
            Self::Ed25519(key) => UnparsedPublicKey::new(&ED25519, key).verify(message, signature),
        }
        .map_err(|_| signature::Error::new())
    }
}

impl JwtVerifier for RingKey<[u8; 32]> {
    fn algorithm(&self) -> Algorithm {
        self.kind()
    }
}
