//! Decides whether a line of the key file is an HS256 secret.
//!
//! Any text can serve as a secret, so a public value that is pasted here by mistake would let
//! anybody sign tokens. Such a value is recognised by decoding it.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_json::Value;
use tokio_rustls::rustls::pki_types::alg_id;

use super::{
    jws::{AccessKey, JwsAlgorithm},
    pem::{MODULUS_BYTES, is_p256_point, split_key_info, split_rsa_key},
};
use crate::base::x509;

/// The minimum length of an HS256 secret (RFC 7518, 3.2).
const SECRET_BYTES_MIN: usize = 32;

/// A number counts as an RSA modulus if it has no divisor below this bound.
const DIVISORS_BELOW: u64 = 1 << 16;

/// Why a line is not a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadSecret {
    #[error("a URL is no secret, and no key is fetched; write the public keys here, in PEM")]
    Url,
    #[error(
        "a JWT, such as a provider's API key, is no signing secret; write the secret that signs \
         it, or the provider's public key in PEM"
    )]
    Token,
    #[error(
        "this is the modulus `n` of a public RSA key, and no secret; write the whole key in PEM, \
         or make a secret with `head -c 32 /dev/urandom | base64`"
    )]
    Modulus,
    #[error(
        "an encoded key or certificate is no secret; write the key in PEM, on lines of their own \
         from -----BEGIN PUBLIC KEY----- to -----END PUBLIC KEY-----"
    )]
    Key,
    #[error("write a secret without quotes, and a public key in PEM")]
    Quoted,
    #[error("a comment would become part of the secret; put it on a line of its own")]
    Comment,
    #[error("a secret must have no control characters")]
    Control,
    #[error("a secret must have at least {SECRET_BYTES_MIN} characters")]
    Short,
}

/// Returns the secret on a line. A wrapped key would continue on the `following` lines.
pub(super) fn parse<'a>(
    line: &'a str,
    following: impl Iterator<Item = &'a str>,
) -> Result<AccessKey, BadSecret> {
    // A value may have a name in front, as in `KEY=value` or `n: value`.
    let words = || line.split(|c: char| c.is_whitespace() || "=:,\"'".contains(c));
    let values = || words().filter(|word| word.len() >= SECRET_BYTES_MIN);
    let address = line.trim_start_matches('\'').to_ascii_lowercase();
    let why = if address.starts_with("http://") || address.starts_with("https://") {
        BadSecret::Url
    } else if values().any(is_jwt) {
        BadSecret::Token
    } else if values().any(|it| is_modulus(&decode(it))) {
        BadSecret::Modulus
    } else if line.contains("\"kty\"")
        || values().any(|it| is_key(&decode(it)))
        || is_key(&decode(&String::from_iter(std::iter::once(line).chain(following))))
    {
        BadSecret::Key
    } else if line.starts_with(['{', '[', '"']) || line.strip_circumfix('\'', '\'').is_some() {
        BadSecret::Quoted
    } else if has_comment(line) {
        BadSecret::Comment
    } else if line.contains(|c: char| c.is_control() && c != '\t') {
        BadSecret::Control
    } else if line.len() < SECRET_BYTES_MIN {
        BadSecret::Short
    } else {
        return Ok(AccessKey { algorithm: JwsAlgorithm::Hmac, bytes: line.into(), pkcs8: None });
    };
    Err(why)
}

/// Finds `secret #old` and `a long phrase # old`, but not `the phrase of team #1`.
fn has_comment(line: &str) -> bool {
    let mut words = line.split_whitespace();
    let is_whole = words.next().is_some_and(|first| first.len() >= SECRET_BYTES_MIN);
    words.any(|word| word == "#" || is_whole && word.starts_with('#'))
}

/// Decodes a text as far as it is hexadecimal, if it begins so, or else either kind of base64.
fn decode(text: &str) -> Vec<u8> {
    let text = text.replace("\\n", "").replace([' ', ':', '=', '\''], "");
    let hex = &text[..text.find(|c: char| !c.is_ascii_hexdigit()).unwrap_or(text.len())];
    if hex.len() >= SECRET_BYTES_MIN {
        let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
        return (0..hex.len()).step_by(2).map_while(byte).collect();
    }
    let text = text.replace('+', "-").replace('/', "_");
    let is_base64 = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let mut base64 = String::from_iter(text.chars().take_while(is_base64));
    // The text may end anywhere, so complete its last group, and cut off the bytes that this adds.
    let length = base64.len() * 3 / 4;
    base64 += &"AAA"[..base64.len().next_multiple_of(4) - base64.len()];
    let mut bytes = BASE64_URL_SAFE_NO_PAD.decode(base64).unwrap_or_default();
    bytes.truncate(length);
    bytes
}

fn is_jwt(word: &str) -> bool {
    let header = serde_json::from_slice::<Value>(&decode(word));
    word.contains('.') && header.is_ok_and(|header| header["alg"].is_string())
}

/// Returns whether the bytes begin with a key or a certificate: in DER, PEM, JWK or SSH's format,
/// or as a bare point on P-256.
fn is_key(bytes: &[u8]) -> bool {
    let mut der = Vec::new();
    // The parser reports the bytes after the first element as an error.
    let _ = yasna::parse_der(bytes, |it| it.read_der().map(|first| der = first));
    // Even the first line of a key that was cut short names its algorithm.
    let start = &bytes[..bytes.len().min(SECRET_BYTES_MIN * 3 / 4)];
    let names = |algorithm: &[u8]| start.windows(algorithm.len()).any(|it| it == algorithm);
    let text = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    split_key_info(&der).is_some()
        || split_rsa_key(&der).is_some()
        || x509::validity(&der).is_some()
        || [alg_id::ED25519, alg_id::ECDSA_P256, alg_id::RSA_ENCRYPTION].iter().any(|it| names(it))
        || text.contains("-----BEGIN")
        || text.contains("\"kty\"")
        || [&b"ssh-"[..], b"ecdsa-sha2-"].into_iter().any(names)
        || bytes.len() == 65 && is_p256_point(bytes)
}

/// Returns whether the bytes have the size of an RSA modulus, and like one have no small divisor.
/// Nothing else tells a modulus from random bytes, so 1 in 26 random secrets of exactly such a size
/// is refused too.
fn is_modulus(bytes: &[u8]) -> bool {
    let bytes =
        if bytes.len() % 2 == 1 { bytes.strip_prefix(&[0]).unwrap_or(bytes) } else { bytes };
    // Some generators make a modulus that is one bit short.
    if !MODULUS_BYTES.contains(&bytes.len()) || !bytes.len().is_multiple_of(128) || bytes[0] < 0x40
    {
        return false;
    }
    let digits = Vec::from_iter(bytes.as_chunks().0.iter().map(|it| u32::from_be_bytes(*it)));
    let remainder = |by| digits.iter().fold(0, |rest, digit| (rest << 32 | u64::from(*digit)) % by);
    remainder(2) != 0 && (3..DIVISORS_BELOW).step_by(2).all(|by| remainder(by) != 0)
}
