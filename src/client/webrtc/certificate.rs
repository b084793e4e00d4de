//! The self-signed certificates of a data channel. WebRTC trusts a certificate by its hash alone,
//! so only the key in it matters.

use dimpl::DtlsCertificate;
use ring::{
    digest::{SHA256, digest},
    error::Unspecified,
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _},
};

/// In DER, the start of the `SubjectPublicKeyInfo` of a P-256 key (RFC 5480), which follows it.
const KEY_PREFIX: &[u8] = b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\
                            \x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";
const KEY_BYTES: usize = 65;

/// The fixed fields of a certificate (RFC 5280), in DER.
const VERSION_3: &[u8] = b"\xa0\x03\x02\x01\x02";
const ECDSA_WITH_SHA256: &[u8] = b"\x30\x0a\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02";
const NAME: &[u8] = b"\x30\x11\x31\x0f\x30\x0d\x06\x03\x55\x04\x03\x0c\x06WebRTC";
const VALIDITY: &[u8] = b"\x30\x20\x17\x0d200101000000Z\x18\x0f99991231235959Z";

const SEQUENCE: u8 = 0x30;
const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;

/// A key with its certificate.
#[derive(Debug)]
pub(crate) struct DtlsIdentity(pub(super) DtlsCertificate);

impl DtlsIdentity {
    /// Fails only if the system provides no random numbers.
    pub(crate) fn generate() -> Result<Self, Unspecified> {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_ASN1_SIGNING;
        let private_key = EcdsaKeyPair::generate_pkcs8(algorithm, &random)?.as_ref().to_vec();
        let key = EcdsaKeyPair::from_pkcs8(algorithm, &private_key, &random)?;
        let public = [KEY_PREFIX, key.public_key().as_ref()].concat();
        // Firefox refuses a certificate with the issuer and serial number of another that it holds.
        // The key starts with the byte 4, so this number is positive.
        let serial = element(INTEGER, &[&key.public_key().as_ref()[..16]]);
        let fields = [VERSION_3, &serial, ECDSA_WITH_SHA256, NAME, VALIDITY, NAME, &public];
        let signed = element(SEQUENCE, &fields);
        let signature = element(BIT_STRING, &[&[0], key.sign(&random, &signed)?.as_ref()]);
        let certificate = element(SEQUENCE, &[&signed, ECDSA_WITH_SHA256, &signature]);
        Ok(Self(DtlsCertificate { certificate, private_key }))
    }

    pub(crate) fn fingerprint(&self) -> String {
        fingerprint(&self.0.certificate)
    }
}

/// Returns the SHA-256 of a certificate, in hexadecimal.
pub(super) fn fingerprint(certificate: &[u8]) -> String {
    digest(&SHA256, certificate).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the P-256 key in a certificate. A search is as safe as a parser here, because the peer
/// has chosen every byte, and has signalled their hash.
pub(super) fn public_key(certificate: &[u8]) -> Option<&[u8]> {
    certificate.windows(KEY_PREFIX.len() + KEY_BYTES).find_map(|it| it.strip_prefix(KEY_PREFIX))
}

/// Encodes a DER element of less than 64 KiB.
fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let header: &[u8] = match (body.len() as u16).to_be_bytes() {
        [0, low @ ..0x80] => &[tag, low],
        [0, low] => &[tag, 0x81, low],
        [high, low] => &[tag, 0x82, high, low],
    };
    [header, &body].concat()
}
