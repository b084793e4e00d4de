//! The messages of protocol 2 that bind a client's keys to its id
//! (`proto-docs/protocol/identity.md`).

use bytes::BufMut as _;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};

use super::{
    certificate::{
        CERTIFICATE_BYTES, IssuerKey, MemberCertificate, Signature, is_signed, signing_context,
    },
    fields::{
        is_default, or_default,
        text::{self, TextForm, named_enum, text_form},
    },
};
use crate::base::{
    ids::MemberId,
    keys::{MemberKey, PublicKeys},
    limits::GRACE_MAX,
};

/// The fields of CONNECT that a proof signs, so that the proof cannot be replayed for another
/// client or a later session.
#[derive(Clone, Copy)]
pub struct ProofSubject<'a> {
    /// The chain that the CONNECT names. It is empty if the name is omitted or is `default`.
    pub chain: &'a str,
    pub secret: &'a str,
    pub seq: u64,
}

/// The fields of IDENTIFY, which follows a CONNECT.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identify {
    #[serde(with = "text")]
    signing: MemberKey,
    #[serde(with = "text")]
    nonce: [u8; 8],
    #[serde(rename = "direct")]
    pub has_direct_links: bool,
    #[serde(with = "text")]
    proof: Signature,
    /// Whether the client wants WAIT while its WELCOME is delayed.
    #[serde(rename = "wait", default, deserialize_with = "or_default")]
    pub wants_progress: bool,
    /// How long the client wants to stay a member while it is silent; 0 for the default. The proof
    /// does not cover this field.
    #[serde(rename = "grace", default, skip_serializing_if = "is_default")]
    #[serde(deserialize_with = "grace")]
    pub grace_ms: u16,
    /// Whether this process asks for a seat that it has not had yet. After a restore, it then waits
    /// for the players that return. The proof does not cover this field.
    #[serde(rename = "newcomer", default, skip_serializing_if = "is_default")]
    #[serde(deserialize_with = "or_default")]
    pub is_newcomer: bool,
    /// Whether the client sends and takes PARCEL. The proof does not cover this field.
    #[serde(rename = "parcels", default, skip_serializing_if = "is_default")]
    #[serde(deserialize_with = "or_default")]
    pub has_parcels: bool,
}

fn grace<'a, D: Deserializer<'a>>(value: D) -> Result<u16, D::Error> {
    let longest = GRACE_MAX.as_millis();
    let grace = u16::deserialize(value).ok().filter(|ms| u128::from(*ms) <= longest);
    grace.ok_or_else(|| D::Error::custom(format!("must be 0 to {longest} milliseconds")))
}

impl Identify {
    /// `sign` signs with the private half of `keys.signing`.
    pub fn new(
        keys: PublicKeys,
        has_direct_links: bool,
        subject: ProofSubject<'_>,
        sign: impl FnOnce(&[u8]) -> Signature,
    ) -> Self {
        let (signing, nonce, proof) = (keys.signing, keys.nonce.to_be_bytes(), [0; 64]);
        let unsigned = Self {
            signing,
            nonce,
            has_direct_links,
            proof,
            wants_progress: true,
            grace_ms: 0,
            is_newcomer: false,
            has_parcels: false,
        };
        Self { proof: sign(&unsigned.signed_bytes(subject)), ..unsigned }
    }

    pub fn keys(&self) -> PublicKeys {
        PublicKeys { signing: self.signing, nonce: u64::from_be_bytes(self.nonce) }
    }

    fn signed_bytes(&self, ProofSubject { chain, secret, seq }: ProofSubject<'_>) -> Vec<u8> {
        let mut out = signing_context("identify", chain);
        out.put_slice(digest(&SHA256, secret.as_bytes()).as_ref());
        out.put_u64(seq);
        out.put_slice(&self.signing.0);
        out.put_slice(&self.nonce);
        out.put_u8(self.has_direct_links.into());
        out
    }

    /// Returns whether the proof is valid, which shows that the sender holds the private key.
    pub fn is_proven(&self, subject: ProofSubject<'_>) -> bool {
        is_signed(&self.signing.0, &self.signed_bytes(subject), &self.proof)
    }
}

/// The fields of WELCOME.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome<'a> {
    #[serde(with = "text")]
    pub node: MemberId,
    #[serde(default)]
    pub chain: &'a str,
    #[serde(default)]
    pub resumed: bool,
    #[serde(default, skip_serializing_if = "is_default", with = "text")]
    pub issuer: Option<IssuerKey>,
    /// The client must verify it.
    #[serde(default, skip_serializing_if = "is_default", with = "text")]
    pub certificate: Option<MemberCertificate>,
    /// Without it, a node of 0.7.0 would accept unsigned messages.
    #[serde(default, skip_serializing_if = "is_default")]
    pub strict: bool,
    /// Whether the service keeps the client as a member while it is absent, for the time that
    /// IDENTIFY asked for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub grace: bool,
    /// Whether the instance passes on PARCEL, which IDENTIFY has asked for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub parcels: bool,
}

impl<'a> Welcome<'a> {
    /// Returns a WELCOME without a certificate.
    pub fn new(node: MemberId, chain: &'a str, resumed: bool) -> Self {
        let (issuer, certificate) = (None, None);
        let [strict, grace, parcels] = [false; 3];
        Self { node, chain, resumed, issuer, certificate, strict, grace, parcels }
    }

    pub fn certified(self, issuer: IssuerKey, certificate: MemberCertificate) -> Self {
        Self { issuer: Some(issuer), certificate: Some(certificate), strict: true, ..self }
    }
}

named_enum! {
    /// Why an id has no certificate.
    NoCertificate {
        Gone = "gone",
        Keyless = "keyless",
        Unassigned = "unassigned",
    }
}

text_form!(NoCertificate, Self::parse, |why| why.as_str().to_owned());
text_form!(IssuerKey, |text| TextForm::read(text).map(Self), |key| key.0.write());
text_form!(
    MemberCertificate,
    |text| Self::take(&mut &<[u8; CERTIFICATE_BYTES]>::read(text)?[..]),
    |certificate| {
        let mut bytes = Vec::new();
        certificate.encode(&mut bytes);
        <[u8; CERTIFICATE_BYTES]>::try_from(bytes).expect("its length is fixed").write()
    }
);
