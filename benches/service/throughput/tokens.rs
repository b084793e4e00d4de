//! An application's back end, which signs an access token for each node.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    sync::Arc,
};

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use ring::{
    hmac,
    signature::{Ed25519KeyPair, KeyPair as _},
};

const SECRET: &str = "a secret for the benchmark alone";

/// What precedes an Ed25519 key in a `SubjectPublicKeyInfo` (RFC 8410).
const SPKI_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

/// Writes a new file that only its owner can read.
pub(crate) fn write_private(path: &Path, text: &str) -> io::Result<()> {
    fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?
        .write_all(text.as_bytes())
}

/// A key that signs tokens.
#[derive(Clone)]
pub(crate) enum Signer {
    Hs256(Arc<hmac::Key>),
    EdDsa(Arc<Ed25519KeyPair>),
}

impl Signer {
    pub(crate) fn hs256() -> Self {
        Self::Hs256(hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()).into())
    }

    pub(crate) fn eddsa() -> Self {
        Self::EdDsa(Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("32 bytes").into())
    }

    /// Writes the access keys file. Returns the flags that make a server require this key's tokens.
    pub(crate) fn arguments(&self, directory: &Path) -> io::Result<[String; 2]> {
        let text = match self {
            Self::Hs256(_) => SECRET.to_owned(),
            Self::EdDsa(pair) => {
                let key =
                    BASE64_STANDARD.encode([SPKI_PREFIX, pair.public_key().as_ref()].concat());
                format!("-----BEGIN PUBLIC KEY-----\n{key}\n-----END PUBLIC KEY-----\n")
            }
        };
        let path = directory.join("access-keys");
        write_private(&path, &text)?;
        Ok([format!("--access-keys-file={}", path.display()), "--access-tokens=required".into()])
    }

    /// Returns a token that does not expire during a run.
    pub(crate) fn token(&self, chain: &str, user: usize) -> String {
        let encode = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
        let algorithm = if matches!(self, Self::Hs256(_)) { "HS256" } else { "EdDSA" };
        let header = format!(r#"{{"alg":"{algorithm}","typ":"JWT"}}"#);
        let claims = format!(r#"{{"chain":"{chain}","sub":"user-{user}","exp":9999999999}}"#);
        let signed = format!("{}.{}", encode(header.as_bytes()), encode(claims.as_bytes()));
        let signature = match self {
            Self::Hs256(key) => encode(hmac::sign(key, signed.as_bytes()).as_ref()),
            Self::EdDsa(pair) => encode(pair.sign(signed.as_bytes()).as_ref()),
        };
        format!("{signed}.{signature}")
    }
}
