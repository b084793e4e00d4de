//! Reads the keys for access tokens: one HS256 secret a line, and other keys in PEM.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use base64::{Engine as _, prelude::BASE64_STANDARD_NO_PAD};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use tokio_rustls::rustls::pki_types::{
    PrivatePkcs8KeyDer, SubjectPublicKeyInfoDer, pem::PemObject as _,
};

use super::jws::{AccessKey, JwsAlgorithm};
use crate::{
    base::{limits::ACCESS_KEYS_MAX, x509},
    platform::{
        secrets::{Exposed, expect_private},
        text::read_text,
    },
};

/// The minimum length of an HS256 secret (RFC 7518, 3.2).
const SECRET_BYTES_MIN: usize = 32;

/// The AlgorithmIdentifiers of RFC 8410, RFC 5480 and RFC 3279, in DER.
const ED25519: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70";
const P256: &[u8] =
    b"\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
const RSA: &[u8] = b"\x30\x0d\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00";

/// The prefixes of public keys in unsupported formats. If a public key were accepted as a secret,
/// anybody could sign tokens.
const PUBLIC_PREFIXES: [&str; 7] = ["{", "[", "\"", "-----", "ssh-", "ecdsa-sha2-", "MCowBQYDK2Vw"];

/// The most lines over which an encoded key or certificate may be wrapped.
const WRAPPED_LINES_MAX: usize = 64;

/// Why a file of keys cannot be used. The error never quotes the file, which may hold secrets.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    #[error(transparent)]
    Exposed(#[from] Exposed),
    #[error("{} cannot be read: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{}, line {line}: {why}", path.display())]
    Invalid { path: PathBuf, line: usize, why: &'static str },
    #[error(
        "{} has {count} keys, and must have 1 to {ACCESS_KEYS_MAX}; make one with \
         `head -c 32 /dev/urandom | base64`", path.display()
    )]
    Count { path: PathBuf, count: usize },
}

pub(super) fn read(path: &Path) -> Result<Vec<AccessKey>, KeyFileError> {
    let unreadable = |source| KeyFileError::Unreadable { path: path.to_owned(), source };
    let keys = parse(&read_text(path).map_err(unreadable)?)
        .map_err(|(line, why)| KeyFileError::Invalid { path: path.to_owned(), line, why })?;
    if !(1..=ACCESS_KEYS_MAX).contains(&keys.len()) {
        return Err(KeyFileError::Count { path: path.to_owned(), count: keys.len() });
    }
    if keys.iter().any(AccessKey::can_sign) {
        expect_private(path, &fs::metadata(path).map_err(unreadable)?)?;
    }
    Ok(keys)
}

/// Returns the keys, or the number of an invalid line and its fault.
pub(super) fn parse(text: &str) -> Result<Vec<AccessKey>, (usize, &'static str)> {
    let (mut lines, mut keys) = (text.lines().map(str::trim).zip(1..), Vec::new());
    while let Some((line, number)) = lines.next() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let key = if line.starts_with("-----BEGIN ") {
            let mut block = format!("{line}\n");
            for (line, _) in lines.by_ref() {
                block.extend([line, "\n"]);
                if line.starts_with("-----END ") {
                    break;
                }
            }
            parse_pem(&block).ok_or(
                "it must be a PUBLIC KEY of Ed25519, P-256 or RSA with 2048 to 8192 bits, or an \
                 unencrypted Ed25519 PRIVATE KEY; `openssl pkey -pubout` prints a public key",
            )
        } else if is_url(line) {
            Err("a URL is no secret, and no key is fetched; write the public keys here, in PEM")
        } else if begins_public_key(text.lines().skip(number - 1)) {
            Err("a public key is no secret; write it in PEM, on lines of their own from \
                 -----BEGIN PUBLIC KEY----- to -----END PUBLIC KEY-----")
        } else if PUBLIC_PREFIXES.iter().any(|prefix| line.starts_with(prefix)) {
            Err("write a secret without quotes, and a public key in PEM")
        } else if line.len() < SECRET_BYTES_MIN {
            Err("a secret must have at least 32 characters")
        } else {
            Ok(AccessKey { algorithm: JwsAlgorithm::Hmac, bytes: line.into(), pkcs8: None })
        };
        keys.push(key.map_err(|why| (number, why))?);
    }
    Ok(keys)
}

fn is_url(line: &str) -> bool {
    let line = line.trim_start_matches('\'').to_ascii_lowercase();
    line.starts_with("http://") || line.starts_with("https://")
}

/// Returns whether the first line is a public key, alone or joined with the following lines.
fn begins_public_key<'a>(lines: impl Iterator<Item = &'a str>) -> bool {
    let mut lines = lines.take(WRAPPED_LINES_MAX).peekable();
    if lines.peek().is_some_and(|first| is_key_text(first)) {
        return true;
    }
    let mut joined = String::new();
    lines.any(|line| {
        joined += &line.trim().replace("\\n", "").replace([' ', ':', '=', '\''], "");
        let base64 = BASE64_STANDARD_NO_PAD.decode(joined.replace('-', "+").replace('_', "/"));
        [base64.ok(), from_hex(&joined)].iter().flatten().any(|bytes| {
            split_key_info(bytes).is_some()
                || rsa_modulus_bytes(bytes).is_some()
                || x509::validity(bytes).is_some()
                || str::from_utf8(bytes).is_ok_and(is_key_text)
        })
    })
}

/// Returns whether the text looks like a key in PEM or JWK format.
fn is_key_text(text: &str) -> bool {
    text.contains("-----BEGIN") || text.contains("\"kty\"")
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok())
        .collect()
}

/// Returns the algorithm and the key of a SubjectPublicKeyInfo.
fn split_key_info(der: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let parts = yasna::parse_der(der, |info| {
        info.read_sequence(|it| Ok((it.next().read_der()?, it.next().read_bitvec_bytes()?.0)))
    });
    parts.ok()
}

/// Returns the length in bytes of the modulus of an RSAPublicKey (RFC 8017, A.1.1).
fn rsa_modulus_bytes(der: &[u8]) -> Option<usize> {
    let numbers = yasna::parse_der(der, |key| key.collect_sequence_of(|it| it.read_bigint_bytes()));
    let [(modulus, _), _exponent] = <[_; 2]>::try_from(numbers.ok()?).ok()?;
    Some(modulus.iter().skip_while(|byte| **byte == 0).count())
}

fn parse_pem(block: &str) -> Option<AccessKey> {
    if let Ok(der) = SubjectPublicKeyInfoDer::from_pem_slice(block.as_bytes()) {
        let (identifier, bytes) = split_key_info(&der)?;
        let algorithm = match (&identifier[..], bytes.len()) {
            (ED25519, 32) => JwsAlgorithm::Ed25519,
            (P256, 65) => JwsAlgorithm::P256,
            (RSA, _) if (256..=1024).contains(&rsa_modulus_bytes(&bytes)?) => JwsAlgorithm::Rsa,
            _ => return None,
        };
        return Some(AccessKey { algorithm, bytes, pkcs8: None });
    }
    let private = PrivatePkcs8KeyDer::from_pem_slice(block.as_bytes()).ok()?;
    let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(private.secret_pkcs8_der()).ok()?;
    let (public, pkcs8) = (pair.public_key().as_ref(), private.secret_pkcs8_der());
    Some(AccessKey {
        algorithm: JwsAlgorithm::Ed25519,
        bytes: public.to_vec(),
        pkcs8: Some(pkcs8.to_vec()),
    })
}
