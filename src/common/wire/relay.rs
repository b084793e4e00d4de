//! The answer to RELAY in protocol 2: TURN credentials (`proto-docs/protocol/relay.md`).

use std::net::SocketAddr;

use serde::Serialize;

use super::extensions::line;
use crate::base::ids::{MemberId, Part};

/// Where the relay is, and the credentials of both ends.
#[derive(Serialize)]
pub struct GrantFields {
    pub udp: Vec<SocketAddr>,
    pub tcp: Vec<SocketAddr>,
    /// The STUN port of the built-in relay, 0 if it has none. `None` for an external relay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    pub user: String,
    pub pass: String,
    pub peeruser: String,
    pub peerpass: String,
    pub ttl: u64,
    /// Set only in a shared grant. Both ends of the link get the same id if they use the same
    /// relay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<u32>,
    /// Only in a shared grant of the built-in relay: the neighbour's relayed address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peeraddr: Option<SocketAddr>,
    #[serde(flatten)]
    pub issuer: Option<GrantIssuer>,
}

/// The instance that issued a grant, and the size of its cluster. A client cannot tell from its
/// server addresses alone whether they cover all instances.
#[derive(Serialize)]
pub struct GrantIssuer {
    pub instance: u64,
    pub instances: usize,
}

/// Why a client gets no grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrantRefusal {
    Draining,
    Full,
    Off,
    Rate,
    /// The client may not link with that member.
    Unknown,
}

impl GrantRefusal {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Draining => "draining",
            Self::Full => "full",
            Self::Off => "off",
            Self::Rate => "rate",
            Self::Unknown => "unknown",
        }
    }
}

/// Encodes the answer. It echoes `part` and `link`, so that the client can match it.
pub fn answer(part: Part, link: u64, grant: Result<GrantFields, GrantRefusal>) -> Vec<u8> {
    #[derive(Serialize)]
    struct GrantLine {
        msg: &'static str,
        part: &'static str,
        link: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        why: Option<&'static str>,
        #[serde(flatten)]
        grant: Option<GrantFields>,
    }
    let why = grant.as_ref().err().map(|why| why.as_str());
    line(&GrantLine { msg: "RELAY", part: part.as_str(), link, why, grant: grant.ok() })
}

/// Encodes the answer for a link with a member.
pub fn member_answer(member: MemberId, grant: Result<GrantFields, GrantRefusal>) -> Vec<u8> {
    #[derive(Serialize)]
    #[serde(tag = "msg", rename = "RELAY")]
    struct MemberGrantLine {
        node: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        why: Option<&'static str>,
        #[serde(flatten)]
        grant: Option<GrantFields>,
    }
    let why = grant.as_ref().err().map(|why| why.as_str());
    line(&MemberGrantLine { node: member.to_string(), why, grant: grant.ok() })
}
