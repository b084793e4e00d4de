//! Both directions of the `id` capability (`proto-docs/protocol/identity.md`): a client's keys and
//! their certificate, and the requests about other members.

use std::net::SocketAddr;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::BufMut as _;
use ring::digest::{SHA256, digest};
use serde::Serialize;

use super::{
    Object,
    certificate::{CERTIFICATE_BYTES, IssuerKey, MemberCertificate, Signature, signing_context},
    members::to_line,
    v2::client::{Credentials, OfferedRelay, RelayRefusal, strings},
};
use super::{
    Value,
    certificate::is_signed,
    v2::{ErrorReply, ServerMessage, bad, signal_data},
};
use crate::base::{
    ids::{ChainName, MemberId},
    keys::PublicKeys,
    limits::PEERS_LISTED_MAX,
    vicinity::Vicinity,
};
use crate::base::{keys::MemberKey, limits::GRACE_MAX};

/// The fields of CONNECT that a proof signs, so that the proof cannot be replayed for another
/// client or a later session.
#[derive(Clone, Copy)]
pub struct ProofSubject<'a> {
    /// The chain that the CONNECT names. It is empty if the name is omitted or is `default`.
    pub chain: &'a str,
    pub secret: &'a str,
    pub seq: u64,
}

/// The message that follows a CONNECT with the `id` capability.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identify {
    pub keys: PublicKeys,
    pub has_direct_links: bool,
    /// Whether the client wants WAIT while its WELCOME is delayed.
    pub wants_progress: bool,
    /// How long the client wants to stay a member while it is silent; 0 for the default. The proof
    /// does not cover this field.
    pub grace_ms: u16,
    proof: Signature,
}

impl Identify {
    /// `sign` signs with the private half of `keys.signing`.
    pub fn new(
        keys: PublicKeys,
        has_direct_links: bool,
        subject: ProofSubject<'_>,
        sign: impl FnOnce(&[u8]) -> Signature,
    ) -> Self {
        let unsigned =
            Self { keys, has_direct_links, wants_progress: true, grace_ms: 0, proof: [0; 64] };
        Self { proof: sign(&unsigned.signed_bytes(subject)), ..unsigned }
    }

    fn signed_bytes(&self, ProofSubject { chain, secret, seq }: ProofSubject<'_>) -> Vec<u8> {
        let mut out = signing_context("identify", chain);
        out.put_slice(digest(&SHA256, secret.as_bytes()).as_ref());
        out.put_u64(seq);
        out.put_slice(&self.keys.signing.0);
        out.put_u64(self.keys.nonce);
        out.put_u8(self.has_direct_links.into());
        out
    }

    /// Returns the message as one line, newline included.
    pub fn encode(&self) -> String {
        #[derive(Serialize)]
        #[serde(tag = "msg", rename = "IDENTIFY")]
        struct IdentifyFields {
            signing: String,
            nonce: String,
            direct: bool,
            proof: String,
            wait: bool,
            #[serde(skip_serializing_if = "Option::is_none")]
            grace: Option<u16>,
        }
        to_line(&IdentifyFields {
            signing: self.keys.signing.to_string(),
            nonce: base64(&self.keys.nonce.to_be_bytes()),
            direct: self.has_direct_links,
            proof: base64(&self.proof),
            wait: self.wants_progress,
            grace: Some(self.grace_ms).filter(|ms| *ms > 0),
        })
    }

    pub(super) fn parse(object: &Object) -> Result<Self, ErrorReply> {
        fn field<const N: usize>(it: &Object, name: &'static str) -> Result<[u8; N], ErrorReply> {
            bytes_in(it, name).ok_or_else(|| bad(name, &format!("must be {N} bytes in base64url")))
        }
        let signing = MemberKey(field(object, "signing")?);
        let nonce = u64::from_be_bytes(field(object, "nonce")?);
        let direct = object.truth("direct").ok_or_else(|| bad("direct", "must be a boolean"))?;
        let keys = PublicKeys { signing, nonce };
        let wants_progress = object.truth("wait").unwrap_or_default();
        let longest = GRACE_MAX.as_millis();
        let grace_ms = object
            .get("grace")
            .map_or(Some(0), |_| u16::try_from(object.integer("grace")?).ok())
            .filter(|ms| u128::from(*ms) <= longest)
            .ok_or_else(|| bad("grace", &format!("must be 0 to {longest} milliseconds")))?;
        Ok(Self {
            keys,
            has_direct_links: direct,
            wants_progress,
            grace_ms,
            proof: field(object, "proof")?,
        })
    }

    /// Returns whether the proof is valid, which shows that the sender holds the private key.
    pub fn is_proven(&self, subject: ProofSubject<'_>) -> bool {
        is_signed(&self.keys.signing.0, &self.signed_bytes(subject), &self.proof)
    }
}

impl Credentials {
    /// Returns the IDENTIFY for the CONNECT with this `seq`. `sign` signs with the private half of
    /// `keys.signing`.
    pub fn identify(
        &self,
        seq: u64,
        keys: PublicKeys,
        has_direct_links: bool,
        sign: impl FnOnce(&[u8]) -> Signature,
    ) -> Identify {
        let chain = ChainName::parse(&self.chain).unwrap_or_default();
        let subject = ProofSubject { chain: &chain.0, secret: &self.secret, seq };
        Identify::new(keys, has_direct_links, subject, sign)
    }
}

/// The additional fields of WELCOME for a client with keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WelcomeIdentity {
    pub issuer: IssuerKey,
    pub certificate: MemberCertificate,
    /// Whether the service keeps the client as a member while it is absent, for the time that
    /// IDENTIFY asked for.
    pub has_grace: bool,
}

impl WelcomeIdentity {
    /// Reads these fields from a WELCOME. The certificate is not verified.
    pub fn parse(welcome: &Object) -> Option<Self> {
        Some(Self {
            issuer: IssuerKey(bytes_in(welcome, "issuer")?),
            certificate: certificate_in(welcome)?,
            has_grace: welcome.truth("grace").unwrap_or_default(),
        })
    }

    /// Encodes a WELCOME with these fields.
    pub fn encode_in(&self, welcome: &ServerMessage<'_>) -> Vec<u8> {
        #[derive(Serialize)]
        struct CertifiedWelcome<'a> {
            #[serde(flatten)]
            welcome: &'a ServerMessage<'a>,
            issuer: String,
            certificate: String,
            /// Without it, a node of 0.7.0 would accept unsigned messages.
            strict: bool,
            #[serde(skip_serializing_if = "std::ops::Not::not")]
            grace: bool,
        }
        let (issuer, certificate) = (base64(&self.issuer.0), certificate_text(&self.certificate));
        to_line(&CertifiedWelcome {
            welcome,
            issuer,
            certificate,
            strict: true,
            grace: self.has_grace,
        })
        .into()
    }
}

/// A client's request about other members of its chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberRequest {
    /// Send the certificates of these members.
    Keys(Vec<MemberId>),
    /// List some randomly chosen members.
    Peers,
    /// Issue the relay credentials of the link with this member.
    Relay(MemberId),
    Signal {
        to: MemberId,
        data: String,
    },
}

/// The fields of these requests and of their answers.
#[derive(Default, Serialize)]
struct MemberFields<'a> {
    msg: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    nodes: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ip: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    near: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<&'a str>,
}

impl<'a> MemberFields<'a> {
    fn about(msg: &'a str, node: MemberId) -> Self {
        Self { msg, node: Some(node.to_string()), ..Self::default() }
    }

    fn listing(msg: &'a str, nodes: &[MemberId]) -> Self {
        Self {
            msg,
            nodes: Some(nodes.iter().map(MemberId::to_string).collect()),
            ..Self::default()
        }
    }
}

impl MemberRequest {
    /// Returns the request as one line, newline included.
    pub fn encode(&self) -> String {
        to_line(&match self {
            Self::Keys(nodes) => MemberFields::listing("KEYS", nodes),
            Self::Peers => MemberFields { msg: "PEERS", ..MemberFields::default() },
            Self::Relay(node) => MemberFields::about("RELAY", *node),
            Self::Signal { to, data } => {
                MemberFields { data: Some(data), ..MemberFields::about("SIGNAL", *to) }
            }
        })
    }

    /// Parses KEYS, PEERS, or a RELAY or SIGNAL that names a member. Returns `None` for other
    /// messages, such as a SIGNAL for a neighbour.
    pub(super) fn parse(object: &Object) -> Result<Option<Self>, ErrorReply> {
        let node = || node_in(object).ok_or_else(|| bad("node", "must be an id such as \"n17\""));
        let has_node = object.get("node").is_some();
        Ok(Some(match object.text("msg") {
            Some("KEYS") => {
                let invalid = || bad("nodes", "must be an array of ids such as \"n17\"");
                let Some(Value::Texts(nodes)) = object.get("nodes") else { return Err(invalid()) };
                let nodes = nodes.iter().map(|node| node.parse().map_err(|_| invalid()));
                Self::Keys(nodes.collect::<Result<_, _>>()?)
            }
            Some("PEERS") => Self::Peers,
            Some("RELAY") if has_node => Self::Relay(node()?),
            Some("SIGNAL") if has_node => Self::Signal { to: node()?, data: signal_data(object)? },
            Some(_) | None => return Ok(None),
        }))
    }
}

/// Why an id has no certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoCertificate {
    Gone,
    Keyless,
    Unassigned,
}

impl NoCertificate {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Gone => "gone",
            Self::Keyless => "keyless",
            Self::Unassigned => "unassigned",
        }
    }
}

/// A message of the service about other members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberUpdate<'a> {
    /// The answer to KEYS for a member. The certificate has not been verified yet.
    Key {
        member: MemberId,
        answer: Result<Box<MemberCertificate>, NoCertificate>,
    },
    /// Some randomly chosen members, and the total number of members.
    Peers {
        members: Vec<MemberId>,
        count: u64,
    },
    Relay {
        member: MemberId,
        offer: Result<OfferedRelay<'a>, RelayRefusal<'a>>,
    },
    Signal {
        from: MemberId,
        socket: SocketAddr,
        data: &'a str,
        vicinity: Vicinity,
    },
}

impl<'a> MemberUpdate<'a> {
    /// Decodes a message. Returns `None` if it has another type or lacks a field.
    pub fn parse(object: &'a Object) -> Option<Self> {
        Some(match object.text("msg")? {
            "KEY" => {
                let known =
                    [NoCertificate::Gone, NoCertificate::Keyless, NoCertificate::Unassigned];
                let answer = match object.text("why") {
                    Some(why) => Err(known.into_iter().find(|it| it.as_str() == why)?),
                    None => Ok(Box::new(certificate_in(object)?)),
                };
                Self::Key { member: node_in(object)?, answer }
            }
            "PEERS" => {
                let members = strings(object, "nodes").iter().filter_map(|node| node.parse().ok());
                let members = members.take(PEERS_LISTED_MAX).collect();
                Self::Peers { members, count: object.integer("count")? }
            }
            "RELAY" => Self::Relay { member: node_in(object)?, offer: OfferedRelay::parse(object) },
            "SIGNAL" => {
                let socket = object.text("ip")?.parse().ok()?;
                let (data, vicinity) = (object.text("data")?, Vicinity::parse(object.text("near")));
                Self::Signal { from: node_in(object)?, socket, data, vicinity }
            }
            _ => return None,
        })
    }
}

/// Encodes the answer to KEYS for one id.
pub fn key_line(member: MemberId, answer: &Result<MemberCertificate, NoCertificate>) -> Vec<u8> {
    let certificate = answer.as_ref().ok().map(certificate_text);
    let why = answer.as_ref().err().map(|why| why.as_str());
    to_line(&MemberFields { certificate, why, ..MemberFields::about("KEY", member) }).into()
}

/// Encodes the answer to PEERS.
pub fn peers_line(members: &[MemberId], count: u64) -> Vec<u8> {
    to_line(&MemberFields { count: Some(count), ..MemberFields::listing("PEERS", members) }).into()
}

/// Encodes a member's SIGNAL for its recipient.
pub fn signal_line(from: MemberId, socket: SocketAddr, data: &str, vicinity: Vicinity) -> Vec<u8> {
    let (ip, data, near) = (Some(socket), Some(data), vicinity.as_str());
    to_line(&MemberFields { ip, data, near, ..MemberFields::about("SIGNAL", from) }).into()
}

fn node_in(object: &Object) -> Option<MemberId> {
    object.text("node")?.parse().ok()
}

fn base64(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

fn bytes_in<const N: usize>(object: &Object, field: &str) -> Option<[u8; N]> {
    BASE64_URL_SAFE_NO_PAD.decode(object.text(field)?).ok()?.try_into().ok()
}

fn certificate_in(object: &Object) -> Option<MemberCertificate> {
    let bytes = bytes_in::<CERTIFICATE_BYTES>(object, "certificate")?;
    MemberCertificate::take(&mut &bytes[..])
}

fn certificate_text(certificate: &MemberCertificate) -> String {
    let mut bytes = Vec::new();
    certificate.encode(&mut bytes);
    base64(&bytes)
}

/// Returns the PONG of a session with this capability, which has the service's log time.
pub fn encode_pong(time: u64) -> Vec<u8> {
    format!("{{\"msg\":\"PONG\",\"time\":{time}}}\n").into_bytes()
}

/// Returns the service's log time in a PONG, if the service is recent enough to give it.
pub fn time_in_pong(pong: &Object) -> Option<u64> {
    pong.integer("time")
}
