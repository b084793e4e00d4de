//! The answer to RELAY in protocol 2: TURN credentials (`proto-docs/protocol/relay.md`).

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::fields::{
    is_default,
    text::{self, named_enum},
};
use crate::base::ids::{MemberId, Part};

/// Where the relay is, and the credentials of both ends of one link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayGrant {
    /// The grant repeats the `part` and the `link` of the request, or its `node`.
    #[serde(default, skip_serializing_if = "is_default", with = "text")]
    pub part: Option<Part>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub link: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default", with = "text")]
    pub node: Option<MemberId>,
    #[serde(default, with = "text::lossy")]
    pub udp: Vec<SocketAddr>,
    #[serde(default, with = "text::lossy")]
    pub tcp: Vec<SocketAddr>,
    /// The STUN port of the built-in relay, 0 if it has none. `None` for an external relay.
    #[serde(default, skip_serializing_if = "is_default")]
    pub port: Option<u16>,
    pub user: String,
    pub pass: String,
    pub peeruser: String,
    pub peerpass: String,
    #[serde(default)]
    pub ttl: u64,
    /// Set only in a shared grant. Both ends of the link get the same id if they use the same
    /// relay.
    #[serde(default, skip_serializing_if = "is_default")]
    pub id: Option<u32>,
    /// Only in a shared grant of the built-in relay: the neighbour's relayed address.
    #[serde(default, skip_serializing_if = "is_default", with = "text")]
    pub peeraddr: Option<SocketAddr>,
    /// Likewise: this end's relayed address.
    #[serde(default, skip_serializing_if = "is_default", with = "text")]
    pub addr: Option<SocketAddr>,
    /// Likewise: whether the relay accepts [`crate::base::turn::STREAM_NONCE`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub presign: bool,
    /// In a cluster: the instance that issued the grant.
    #[serde(default, skip_serializing_if = "is_default")]
    pub instance: Option<u64>,
    /// In a cluster: its size. A client cannot tell from its server addresses alone whether they
    /// cover all instances.
    #[serde(default, skip_serializing_if = "is_default")]
    pub instances: Option<u64>,
}

impl RelayGrant {
    /// Returns the user name and the password of this end, and those of the other end.
    pub fn credentials(&self) -> [[&str; 2]; 2] {
        [[&self.user, &self.pass], [&self.peeruser, &self.peerpass]]
    }
}

/// A grant, or the service's reason for a refusal, which need not be a known [`GrantRefusal`].
pub type RelayOffer<'a> = Result<Box<RelayGrant>, RefusalText<'a>>;

/// The `why` of a refusal.
#[derive(Clone, Copy, Debug)]
pub struct RefusalText<'a>(pub &'a str);

named_enum! {
    /// Why a client gets no grant.
    GrantRefusal {
        Draining = "draining",
        Full = "full",
        Off = "off",
        Rate = "rate",
        /// The client may not link with that member.
        Unknown = "unknown",
    }
}
