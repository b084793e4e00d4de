//! Writes credentials for tests: the service's TLS certificate, and token files.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use rcgen::{CertificateParams, CertifiedKey, KeyPair, PKCS_ECDSA_P256_SHA256};

/// Makes a self-signed certificate with a P-256 key, as the manual advises. The default of rcgen is
/// P-384, whose handshakes take so much longer that they distort every test with a crowd.
pub fn self_signed(names: impl Into<Vec<String>>) -> CertifiedKey<KeyPair> {
    let signing_key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let cert = CertificateParams::new(names).unwrap().self_signed(&signing_key).unwrap();
    CertifiedKey { cert, signing_key }
}

/// Writes a self-signed certificate for `localhost`, and its key. Returns both paths.
pub fn make_certificate(dir: &Path) -> [PathBuf; 2] {
    let made = self_signed(["localhost".to_owned()]);
    let [certificate, key] = ["cert.pem", "key.pem"].map(|name| dir.join(name));
    fs::write(&certificate, made.cert.pem()).unwrap();
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
    [certificate, key]
}

/// Writes a token file that only its owner can read, as the service requires.
pub fn write_token(path: &Path, token: &str) {
    fs::write(path, format!("{token}\n")).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
}
