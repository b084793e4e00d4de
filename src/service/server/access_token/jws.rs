//! The compact form of a signed token (RFC 7515), and the keys that sign and verify it.
//!
//! ring does the cryptography. jsonwebtoken would only split the token, and cannot read a header
//! with the algorithm `Ed25519`.

use std::fmt;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use ring::{
    hmac,
    signature::{
        ECDSA_P256_SHA256_FIXED, ED25519, Ed25519KeyPair, RSA_PKCS1_2048_8192_SHA256,
        UnparsedPublicKey, VerificationAlgorithm,
    },
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::refusal::{AccessRefusal, BadEncoding};
use crate::base::limits::ACCESS_TOKEN_BYTES_MAX;

/// The length of an ES256 signature (RFC 7518, 3.4). In DER it is longer, and begins with 0x30.
const P256_SIGNATURE_BYTES: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(super) enum JwsAlgorithm {
    #[serde(rename = "HS256")]
    Hmac,
    /// RFC 9864 has renamed `EdDSA` to `Ed25519`.
    #[serde(alias = "EdDSA")]
    Ed25519,
    #[serde(rename = "ES256")]
    P256,
    #[serde(rename = "RS256")]
    Rsa,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct AccessKey {
    /// The only algorithm that this key verifies. Otherwise, an attacker could forge a token by
    /// using a public key as an HMAC secret.
    pub(super) algorithm: JwsAlgorithm,
    /// The secret, or the public key.
    pub(super) bytes: Vec<u8>,
    /// The private half of an Ed25519 key.
    pub(super) pkcs8: Option<Vec<u8>>,
}

impl fmt::Debug for AccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AccessKey(..)")
    }
}

/// A token whose signature has yet to be checked.
pub(super) struct SignedToken<'a> {
    algorithm: JwsAlgorithm,
    message: &'a [u8],
    payload: Vec<u8>,
    signature: Vec<u8>,
}

impl<'a> SignedToken<'a> {
    pub(super) fn parse(token: &'a str) -> Result<Self, AccessRefusal> {
        #[derive(Deserialize)]
        struct Header {
            alg: JwsAlgorithm,
            /// The extensions that a verifier must understand. We support no extension.
            #[serde(default)]
            crit: Option<Vec<String>>,
        }
        if token.len() > ACCESS_TOKEN_BYTES_MAX {
            return Err(BadEncoding::TooLarge.into());
        }
        let (message, signature) = token.rsplit_once('.').ok_or(AccessRefusal::Malformed)?;
        let (header, payload) = message.split_once('.').ok_or(AccessRefusal::Malformed)?;
        let decode = |part: &str| BASE64_URL_SAFE_NO_PAD.decode(part).map_err(|_| diagnose(token));
        let (header, payload, signature) = (decode(header)?, decode(payload)?, decode(signature)?);
        let Header { alg, crit } =
            serde_json::from_slice(&header).map_err(|_| AccessRefusal::Malformed)?;
        if crit.is_some() {
            return Err(BadEncoding::Extension.into());
        }
        let is_der = signature.len() != P256_SIGNATURE_BYTES && signature.starts_with(&[0x30]);
        if alg == JwsAlgorithm::P256 && is_der {
            return Err(BadEncoding::DerSignature.into());
        }
        Ok(Self { algorithm: alg, message: message.as_bytes(), payload, signature })
    }

    /// Returns the payload, if one of the keys has signed it.
    pub(super) fn open(self, keys: &[AccessKey]) -> Option<Vec<u8>> {
        let mut keys = keys.iter().filter(|key| key.algorithm == self.algorithm);
        keys.any(|key| key.verifies(self.message, &self.signature)).then_some(self.payload)
    }
}

/// Returns why a token of three parts is not base64url.
fn diagnose(token: &str) -> AccessRefusal {
    if token.get(..7).is_some_and(|start| start.eq_ignore_ascii_case("bearer ")) {
        BadEncoding::Bearer.into()
    } else if token.contains(|c: char| c.is_whitespace() || c == '"' || c == '\'') {
        BadEncoding::Surplus.into()
    } else if token.contains('=') {
        BadEncoding::Padding.into()
    } else if token.contains(['+', '/']) {
        BadEncoding::Alphabet.into()
    } else {
        AccessRefusal::Malformed
    }
}

impl AccessKey {
    pub(super) fn can_sign(&self) -> bool {
        self.algorithm == JwsAlgorithm::Hmac || self.pkcs8.is_some()
    }

    fn secret(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.bytes)
    }

    fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        let algorithm: &'static dyn VerificationAlgorithm = match self.algorithm {
            JwsAlgorithm::Hmac => return hmac::verify(&self.secret(), message, signature).is_ok(),
            JwsAlgorithm::Ed25519 => &ED25519,
            JwsAlgorithm::P256 => &ECDSA_P256_SHA256_FIXED,
            JwsAlgorithm::Rsa => &RSA_PKCS1_2048_8192_SHA256,
        };
        UnparsedPublicKey::new(algorithm, &self.bytes).verify(message, signature).is_ok()
    }

    /// Returns a signed token, or `None` if this is a public key.
    pub(super) fn sign(&self, claims: &Value) -> Option<String> {
        let is_secret = self.algorithm == JwsAlgorithm::Hmac;
        let header = json!({"typ": "JWT", "alg": if is_secret { "HS256" } else { "EdDSA" }});
        let message =
            [&header, claims].map(|it| BASE64_URL_SAFE_NO_PAD.encode(it.to_string())).join(".");
        let signature = if is_secret {
            BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(&self.secret(), message.as_bytes()))
        } else {
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(self.pkcs8.as_ref()?).ok()?;
            BASE64_URL_SAFE_NO_PAD.encode(pair.sign(message.as_bytes()))
        };
        Some(format!("{message}.{signature}"))
    }
}
