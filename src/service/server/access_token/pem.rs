//! Decodes one PEM block into a key for access tokens.
//!
//! ring validates a public key only while it checks a signature, and reports an invalid key like a
//! forgery. So each key is validated here, where the error can name its line.

use base64::{Engine as _, prelude::BASE64_STANDARD_NO_PAD};
use curve25519_dalek::edwards::CompressedEdwardsY;
use ring::{
    agreement::{self, ECDH_P256, EphemeralPrivateKey, agree_ephemeral},
    rand::SystemRandom,
    signature::{Ed25519KeyPair, KeyPair as _},
};
use tokio_rustls::rustls::pki_types::alg_id;
use yasna::tags::{TAG_INTEGER, TAG_SEQUENCE};

use super::jws::{AccessKey, JwsAlgorithm};

/// The lengths of an RSA modulus that ring verifies with: 2,048 to 8,192 bits.
pub(super) const MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

/// The RSA exponents that ring verifies with, if they are odd.
const EXPONENTS: std::ops::Range<u64> = 3..1 << 33;

/// Why a PEM block is not a usable key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadPem {
    #[error(
        "this is a certificate; put its public key here, which `openssl x509 -in FILE -pubkey \
         -noout` prints"
    )]
    Certificate,
    #[error(
        "this key is in PKCS #1; convert it with `openssl rsa -RSAPublicKey_in -in FILE -pubout`"
    )]
    Pkcs1,
    #[error(
        "a private key must be Ed25519, and unencrypted; put its public key here, which `openssl \
         pkey -in FILE -pubout` prints"
    )]
    Private,
    #[error("a PEM block must be a PUBLIC KEY, or the PRIVATE KEY of Ed25519")]
    Label,
    #[error("the PEM block that begins here is damaged; copy the key again")]
    Damaged,
    #[error("a public key must be of Ed25519, P-256, or RSA with 2048 to 8192 bits")]
    Unsupported,
    #[error(
        "this P-256 key is compressed; convert it with `openssl ec -pubin -in FILE -conv_form \
         uncompressed`"
    )]
    Compressed,
    #[error("this is not a valid {0} key, so it cannot check a token; export the key again")]
    Invalid(&'static str),
}

/// Returns the key of a block with this label. `body` is its base64, without whitespace.
pub(super) fn parse(label: &str, body: &str) -> Result<AccessKey, BadPem> {
    let body = body.trim_end_matches('=');
    let der = || BASE64_STANDARD_NO_PAD.decode(body).map_err(|_| BadPem::Damaged);
    match label {
        "PUBLIC KEY" => public_key(&der()?),
        "PRIVATE KEY" => private_key(der()?),
        "CERTIFICATE" => Err(BadPem::Certificate),
        "RSA PUBLIC KEY" => Err(BadPem::Pkcs1),
        // `openssl ecparam -genkey` writes the parameters above the private key.
        "ENCRYPTED PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" | "EC PARAMETERS" => {
            Err(BadPem::Private)
        }
        _ => Err(BadPem::Label),
    }
}

fn private_key(pkcs8: Vec<u8>) -> Result<AccessKey, BadPem> {
    yasna::parse_der(&pkcs8, |it| it.read_der()).map_err(|_| BadPem::Damaged)?;
    let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&pkcs8).map_err(|_| BadPem::Private)?;
    let bytes = pair.public_key().as_ref().to_vec();
    Ok(AccessKey { algorithm: JwsAlgorithm::Ed25519, bytes, pkcs8: Some(pkcs8) })
}

fn public_key(der: &[u8]) -> Result<AccessKey, BadPem> {
    let (identifier, bytes) = split_key_info(der).ok_or(BadPem::Damaged)?;
    let (algorithm, bytes) = if identifier == *alg_id::ED25519 {
        // With a point of small order, such as a placeholder of zeros, anybody can sign.
        let point = CompressedEdwardsY::from_slice(&bytes).ok().and_then(|it| it.decompress());
        point.filter(|it| !it.is_small_order()).ok_or(BadPem::Invalid("Ed25519"))?;
        (JwsAlgorithm::Ed25519, bytes)
    } else if identifier == *alg_id::ECDSA_P256 {
        match bytes.first() {
            Some(2 | 3) if bytes.len() == 33 => return Err(BadPem::Compressed),
            _ if !is_p256_point(&bytes) => return Err(BadPem::Invalid("P-256")),
            _ => (JwsAlgorithm::P256, bytes),
        }
    } else if identifier == *alg_id::RSA_ENCRYPTION {
        (JwsAlgorithm::Rsa, rsa_key(&bytes)?)
    } else {
        return Err(BadPem::Unsupported);
    };
    Ok(AccessKey { algorithm, bytes, pkcs8: None })
}

/// Returns the contents of the AlgorithmIdentifier, and the key, of a SubjectPublicKeyInfo.
pub(super) fn split_key_info(der: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let parts = yasna::parse_der(der, |info| {
        info.read_sequence(|it| Ok((it.next().read_tagged_der()?, it.next().read_bitvec_bytes()?)))
    });
    let (identifier, (key, _)) = parts.ok().filter(|(it, _)| it.tag() == TAG_SEQUENCE)?;
    Some((identifier.value().to_vec(), key))
}

/// Returns whether the bytes are an uncompressed point on P-256. Key agreement validates a point as
/// ECDSA does, and is the only operation of ring that can fail for no other reason.
pub(super) fn is_p256_point(bytes: &[u8]) -> bool {
    let point = agreement::UnparsedPublicKey::new(&ECDH_P256, bytes);
    let own = EphemeralPrivateKey::generate(&ECDH_P256, &SystemRandom::new());
    own.and_then(|own| agree_ephemeral(own, &point, |_| ())).is_ok()
}

/// Returns the modulus and the exponent of an RSAPublicKey (RFC 8017, A.1.1), without leading
/// zeros. Like OpenSSL, it takes both as unsigned: converters from JWK often omit the sign byte.
pub(super) fn split_rsa_key(der: &[u8]) -> Option<[Vec<u8>; 2]> {
    let numbers = yasna::parse_der(der, |key| {
        key.read_sequence(|it| Ok([it.next().read_tagged_der()?, it.next().read_tagged_der()?]))
    });
    let numbers = numbers.ok().filter(|all| all.iter().all(|it| it.tag() == TAG_INTEGER))?;
    Some(numbers.map(|it| it.value().iter().copied().skip_while(|byte| *byte == 0).collect()))
}

/// Returns an RSAPublicKey in the strict DER that ring needs.
fn rsa_key(der: &[u8]) -> Result<Vec<u8>, BadPem> {
    let [modulus, exponent] = split_rsa_key(der).ok_or(BadPem::Damaged)?;
    if !MODULUS_BYTES.contains(&modulus.len()) {
        return Err(BadPem::Unsupported);
    }
    let is_odd = |number: &[u8]| number.last().is_some_and(|byte| byte % 2 == 1);
    let value = exponent.iter().fold(0, |it: u64, byte| it.saturating_mul(256) | u64::from(*byte));
    if !is_odd(&modulus) || !is_odd(&exponent) || !EXPONENTS.contains(&value) {
        return Err(BadPem::Invalid("RSA"));
    }
    Ok(yasna::construct_der(|key| {
        key.write_sequence(|it| {
            it.next().write_bigint_bytes(&modulus, true);
            it.next().write_u64(value);
        });
    }))
}
