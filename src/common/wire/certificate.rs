//! The certificate by which the service binds keys to a member, as specified in
//! `proto-docs/protocol/identity.md`.

use bytes::{Buf as _, BufMut as _};
use ring::{
    digest::{SHA256, digest},
    signature::{ED25519, Ed25519KeyPair, UnparsedPublicKey},
};

use super::delivery::MessageLogId;
use crate::base::{
    ids::MemberId,
    keys::{MemberKey, PublicKeys},
};

pub(crate) const CERTIFICATE_BYTES: usize = 120;

/// An Ed25519 signature.
pub type Signature = [u8; 64];

/// The public key with which a cluster signs certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IssuerKey(pub [u8; 32]);

/// States that a member of a chain had these keys at some time. The signature covers the chain's
/// name, but the encoding omits that name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberCertificate {
    pub member: MemberId,
    pub keys: PublicKeys,
    /// The service's log time, in milliseconds.
    pub issued_at: u64,
    signature: Signature,
    /// Caches `keys.log()`, which computes a hash and is needed for every message.
    pub log: MessageLogId,
}

impl PublicKeys {
    /// Returns the id of the process's log. The id is a hash of the key and the nonce, so no member
    /// can claim another member's log.
    pub fn log(&self) -> MessageLogId {
        let hash = digest(&SHA256, &[&self.signing.0[..], &self.nonce.to_be_bytes()].concat());
        MessageLogId(hash.as_ref().get_u64())
    }
}

impl MemberCertificate {
    /// Creates and signs a certificate. `chain` is the chain's name as WELCOME spells it.
    pub fn issue(
        issuer: &Ed25519KeyPair,
        chain: &str,
        member: MemberId,
        keys: PublicKeys,
        issued_at: u64,
    ) -> Self {
        let unsigned = Self { member, keys, issued_at, signature: [0; 64], log: keys.log() };
        Self { signature: sign(issuer, &unsigned.signed_bytes(chain)), ..unsigned }
    }

    pub fn is_issued_by(&self, issuer: IssuerKey, chain: &str) -> bool {
        is_signed(&issuer.0, &self.signed_bytes(chain), &self.signature)
    }

    fn signed_bytes(&self, chain: &str) -> Vec<u8> {
        let mut out = signing_context("certificate", chain);
        self.encode_fields(&mut out);
        out
    }

    fn encode_fields(&self, out: &mut Vec<u8>) {
        out.put_u64(self.member.0);
        out.put_slice(&self.keys.signing.0);
        out.put_u64(self.keys.nonce);
        out.put_u64(self.issued_at);
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_fields(out);
        out.put_slice(&self.signature);
    }

    /// Takes a certificate from the front of `body`. It is not verified.
    pub(crate) fn take(body: &mut &[u8]) -> Option<Self> {
        let member = MemberId(body.try_get_u64().ok()?);
        let signing = MemberKey(take_array(body)?);
        let keys = PublicKeys { signing, nonce: body.try_get_u64().ok()? };
        let issued_at = body.try_get_u64().ok()?;
        Some(Self { member, keys, issued_at, signature: take_array(body)?, log: keys.log() })
    }
}

/// Returns the domain separation prefix, which prevents the reuse of a signature or a sealed
/// message for another purpose or chain.
pub fn signing_context(purpose: &str, chain: &str) -> Vec<u8> {
    format!("emnetchain {purpose} 1\0{chain}\0").into_bytes()
}

pub fn sign(pair: &Ed25519KeyPair, message: &[u8]) -> Signature {
    pair.sign(message).as_ref().try_into().expect("a signature has 64 bytes")
}

pub fn is_signed(key: &[u8; 32], message: &[u8], signature: &Signature) -> bool {
    UnparsedPublicKey::new(&ED25519, key).verify(message, signature).is_ok()
}

pub(super) fn take_array<const N: usize>(body: &mut &[u8]) -> Option<[u8; N]> {
    let (array, rest) = body.split_first_chunk()?;
    *body = rest;
    Some(*array)
}
