//! Reads the keys for access tokens: one HS256 secret a line, and Ed25519 keys in PEM.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
};

use ring::signature::{Ed25519KeyPair, KeyPair as _};
use tokio_rustls::rustls::pki_types::{
    PrivatePkcs8KeyDer, SubjectPublicKeyInfoDer, pem::PemObject as _,
};

use crate::{
    base::limits::ACCESS_KEYS_MAX,
    platform::{
        secrets::{Exposed, expect_private},
        text::read_text,
    },
};

/// RFC 7518, 3.2.
const SECRET_BYTES_MIN: usize = 32;

/// What precedes an Ed25519 key in a SubjectPublicKeyInfo (RFC 8410, 4).
const SPKI_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

/// How public keys begin in other formats. Taken for a secret, one would let anybody sign.
const PUBLIC_PREFIXES: [&str; 6] = ["{", "[", "\"", "-----", "ssh-", "MCowBQYDK2Vw"];

#[derive(Clone, PartialEq, Eq)]
pub(super) enum AccessKey {
    Secret(String),
    Ed25519 { public: Vec<u8>, pkcs8: Option<Vec<u8>> },
}

impl fmt::Debug for AccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AccessKey(..)")
    }
}

/// Why a file of keys cannot be used. It never quotes the file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyFileError {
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
    if keys.iter().any(|key| !matches!(key, AccessKey::Ed25519 { pkcs8: None, .. })) {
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
            parse_pem(&block)
                .ok_or("it must be an Ed25519 PUBLIC KEY, or an unencrypted PRIVATE KEY")
        } else if PUBLIC_PREFIXES.iter().any(|prefix| line.starts_with(prefix)) {
            Err("write a secret without quotes, and an Ed25519 key in PEM")
        } else if line.len() < SECRET_BYTES_MIN {
            Err("a secret must have at least 32 characters")
        } else {
            Ok(AccessKey::Secret(line.to_owned()))
        };
        keys.push(key.map_err(|why| (number, why))?);
    }
    Ok(keys)
}

fn parse_pem(block: &str) -> Option<AccessKey> {
    if let Ok(info) = SubjectPublicKeyInfoDer::from_pem_slice(block.as_bytes()) {
        let public = info.strip_prefix(SPKI_PREFIX).filter(|key| key.len() == 32)?;
        return Some(AccessKey::Ed25519 { public: public.to_vec(), pkcs8: None });
    }
    let private = PrivatePkcs8KeyDer::from_pem_slice(block.as_bytes()).ok()?;
    let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(private.secret_pkcs8_der()).ok()?;
    let (public, pkcs8) = (pair.public_key().as_ref(), private.secret_pkcs8_der());
    Some(AccessKey::Ed25519 { public: public.to_vec(), pkcs8: Some(pkcs8.to_vec()) })
}
