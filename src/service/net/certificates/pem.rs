//! Reads certificates and private keys from PEM files, and names the cause when one is unusable.

use std::{fs, io, path::Path};

use tokio_rustls::rustls::{
    crypto::ring::sign::any_supported_type,
    pki_types::{
        CertificateDer, PrivateKeyDer,
        pem::{self, PemObject as _},
    },
};

use super::CertificateFileError;
use crate::platform::{
    secrets::expect_private,
    text::{read_pem, read_pem_certificates},
};

/// What marks an encrypted key in PKCS #8, and in OpenSSL's traditional format.
const ENCRYPTED: [&str; 2] = ["BEGIN ENCRYPTED PRIVATE KEY", "Proc-Type: 4,ENCRYPTED"];

/// Key types that ring cannot sign with, by their DER object identifiers. Only for the message.
const UNSUPPORTED: [(&[u8], &str); 3] = [
    (&[6, 5, 0x2b, 0x81, 4, 0, 35], "P-521"),
    (&[6, 5, 0x2b, 0x81, 4, 0, 10], "secp256k1"),
    (&[6, 3, 0x2b, 101, 113], "Ed448"),
];

/// Why a text holds no usable private key.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyError {
    #[error(
        "the key is encrypted with a passphrase, which is not supported; decrypt it with \
         `openssl pkey -in FILE -out NEW`"
    )]
    Encrypted,
    #[error("not a private key in PEM: it has no `BEGIN PRIVATE KEY` line")]
    Missing,
    #[error("not a private key in PEM: {0}")]
    Malformed(pem::Error),
    #[error(
        "{key_type} is not supported; use ECDSA P-256 or P-384, Ed25519, or RSA of 2048 to 4096 \
         bits"
    )]
    Unsupported { key_type: &'static str },
}

/// Reads certificates, the first of which is the owner's.
///
/// # Errors
/// If the file cannot be read, or holds none.
pub fn read_certificates(
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, CertificateFileError> {
    read_pem_certificates(path).map_err(|error| CertificateFileError::unusable(path, error))
}

/// Reads a private key.
///
/// # Errors
/// If the file cannot be read or holds none that TLS can use, or if other users can read it.
pub fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, CertificateFileError> {
    let failed = |error: io::Error| CertificateFileError::unusable(path, error);
    let file = fs::File::open(path).map_err(failed)?;
    expect_private(path, &file.metadata().map_err(failed)?)?;
    let text = read_pem(file).map_err(failed)?;
    parse_key(&text).map_err(|error| CertificateFileError::unusable(path, error))
}

/// Parses a private key, and checks that TLS can sign with it.
pub(crate) fn parse_key(text: &str) -> Result<PrivateKeyDer<'static>, KeyError> {
    let key = match PrivateKeyDer::from_pem_slice(text.as_bytes()) {
        Ok(key) => key,
        Err(_) if ENCRYPTED.iter().any(|mark| text.contains(mark)) => {
            return Err(KeyError::Encrypted);
        }
        Err(pem::Error::NoItemsFound) => return Err(KeyError::Missing),
        Err(error) => return Err(KeyError::Malformed(error)),
    };
    if any_supported_type(&key).is_ok() {
        return Ok(key);
    }
    let contains = |oid: &[u8]| key.secret_der().windows(oid.len()).any(|bytes| bytes == oid);
    let known = UNSUPPORTED.iter().find(|(oid, _)| contains(oid));
    let key_type = known.map_or("the type or size of this key", |(_, name)| name);
    Err(KeyError::Unsupported { key_type })
}

#[cfg(test)]
mod tests {
    use tempfile::NamedTempFile;

    use super::*;

    fn file(text: &str) -> NamedTempFile {
        let file = NamedTempFile::new().unwrap();
        fs::write(&file, text).unwrap();
        file
    }

    #[test]
    fn marks_and_latin_1_text_hide_no_certificate_of_a_chain() {
        let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
        let (chain, pem) = (file(""), format!("\u{feff}{}", made.cert.pem()).repeat(2));
        fs::write(&chain, [b"friendlyName: M\xfcller\n", pem.as_bytes()].concat()).unwrap();
        assert_eq!(read_certificates(chain.path()).unwrap(), vec![made.cert.der().clone(); 2]);
    }

    #[test]
    fn an_unusable_key_is_refused_with_its_cause() {
        let traditional = "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nAAAA";
        for (label, body, cause) in [
            ("ENCRYPTED PRIVATE KEY", "AAAA", "passphrase"),
            ("RSA PRIVATE KEY", traditional, "passphrase"),
            // The PKCS #8 header of every P-521 key.
            ("PRIVATE KEY", "MIHuAgEAMBAGByqGSM49AgEGBSuBBAAj", "P-521 is not supported"),
            ("RSA PRIVATE KEY", "AAAA", "RSA of 2048 to 4096 bits"),
            ("CERTIFICATE", "AAAA", "no `BEGIN PRIVATE KEY` line"),
        ] {
            let key = file(&format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n"));
            let error = read_key(key.path()).unwrap_err().to_string();
            assert!(error.contains(cause), "{label}: {error}");
        }
    }
}
