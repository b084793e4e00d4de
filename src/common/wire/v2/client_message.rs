//! The messages that a client sends.

use std::{fmt, net::IpAddr};

use serde::{Deserialize, Deserializer, Serialize, de::Error as _};

use super::{
    capability,
    error::{Code, ErrorReply, bad},
};
use crate::{
    base::{
        farewell::{HELD_MESSAGES_MAX, HeldMessage},
        ids::{ChainName, HeadAddr, MemberId, Part, Socket, TailAddr},
        limits::{
            CHAIN_NAME_BYTES_MAX, PARCEL_CHARACTERS_MAX, PROFILE_DATA_BYTES_MAX,
            PROFILE_KEY_BYTES_MAX, PROFILE_NAME_BYTES_MAX, SECRET_CHARACTERS, SIGNAL_BYTES_MAX,
            TOKEN_BYTES,
        },
        room::StateBytes,
    },
    wire::{
        AddressPolicy, Ignored, Object,
        address::announced,
        fields::{self, OnInvalid, at_most, is_default, or_default, text},
        identity::Identify,
        members::PageRequest,
        presence::PresenceRequest,
    },
};

/// A request to the service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum ClientMessage {
    /// Joins, resumes or changes sockets.
    Connect(Box<Connect>),
    /// Completes the preceding CONNECT with keys.
    Identify(Box<Identify>),
    /// Completes the preceding CONNECT with an access token.
    Access { token: Secret },
    /// Keeps the session alive.
    Ping,
    /// Asks for HELLO without joining. The service reads it as a plain PING.
    #[serde(rename = "PING", skip_deserializing)]
    Preflight { v: u8, caps: [&'static str; 1] },
    /// Asks for the room's counters. The answer follows the commit of all earlier requests.
    Status,
    /// Leaves the room permanently.
    Leave,
    /// Has the service remember these messages for the other clients, because the sender is ending.
    Farewell {
        #[serde(serialize_with = "text::serialize", deserialize_with = "held")]
        held: Vec<HeldMessage>,
    },

    /// Reports that the neighbour on a link does not respond.
    Lost {
        #[serde(with = "text")]
        part: Part,
        link: u64,
    },
    /// Passes a description to the neighbour on a link.
    Signal {
        #[serde(with = "text")]
        part: Part,
        link: u64,
        #[serde(deserialize_with = "signal_data")]
        data: String,
    },
    /// Reports whether a link is direct or relayed.
    Path {
        #[serde(with = "text")]
        part: Part,
        link: u64,
        relayed: bool,
    },
    /// Asks for the relay credentials of a link. If `shared`, both its ends get the same grant.
    Relay {
        #[serde(with = "text")]
        part: Part,
        link: u64,
        #[serde(default, deserialize_with = "or_default")]
        shared: bool,
    },

    /// Asks for a page of the member list.
    Members(PageRequest),
    /// Asks who else is present.
    Presence(PresenceRequest),
    /// Asks for the certificates of these members.
    Keys {
        #[serde(with = "text")]
        nodes: Vec<MemberId>,
    },
    /// Asks for some randomly chosen members.
    Peers,
    /// Passes a description to any member.
    #[serde(rename = "SIGNAL+node")]
    MemberSignal {
        #[serde(with = "text")]
        node: MemberId,
        #[serde(deserialize_with = "signal_data")]
        data: String,
    },
    /// Passes sealed messages to any member, whose link is not up yet.
    Parcel {
        #[serde(with = "text")]
        node: MemberId,
        #[serde(deserialize_with = "parcel_data")]
        data: String,
    },
    /// Asks for the relay credentials of the link with a member.
    #[serde(rename = "RELAY+node")]
    MemberRelay {
        #[serde(with = "text")]
        node: MemberId,
    },

    /// Replaces the sender's data. DONE repeats the `id` of this and the following requests.
    SetData { id: u64, data: String },
    /// Replaces the room's state. With `more`, another message has the next part of the state.
    SetState {
        id: u64,
        epoch: u64,
        version: u64,
        #[serde(with = "text")]
        data: StateBytes,
        #[serde(default, skip_serializing_if = "is_default", deserialize_with = "or_default")]
        more: bool,
    },
    /// Removes a member, and bans it for `ban` seconds.
    Remove {
        id: u64,
        #[serde(with = "text")]
        node: MemberId,
        reason: String,
        ban: u64,
    },
    /// Closes the room to newcomers, or opens it.
    Close { id: u64, closed: bool },

    /// An unknown message, perhaps from a newer version.
    #[serde(other)]
    Unknown,
}

impl ClientMessage {
    /// Returns the message as one line, newline included.
    pub fn encode(&self) -> String {
        fields::encode(self)
    }

    /// Decodes a request, or returns the reply to an invalid one.
    pub fn decode(object: &Object) -> Result<Self, ErrorReply> {
        // Checked first, because earlier nodes retry after some other errors.
        if object.text("msg") == Some("CONNECT") {
            let caps = capability::confirmed(object).unwrap_or_default();
            if !caps.contains(&capability::ICE) || !caps.contains(&capability::IDENTITY) {
                let text = "this client is too old for the service, which needs the capabilities \
                            ice and id; upgrade its EMNetChain library or program";
                let text = text.to_owned();
                return Err(ErrorReply { code: Code::IdentityRequired, field: None, text });
            }
        }
        fields::decode(object, OnInvalid::Fail).map_err(|field| bad(field.name, field.why))
    }
}

/// The fields of a CONNECT.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connect {
    /// The socket for the later neighbour. [`Self::sockets`] checks it.
    pub head: String,
    /// The socket for the earlier neighbour.
    pub tail: String,
    /// Only a connection's first message needs it.
    #[serde(default, deserialize_with = "or_default")]
    pub v: u8,
    /// Increases with each CONNECT that uses this secret.
    pub seq: u64,
    pub caps: Vec<String>,
    /// The sides whose links need a relay grant before WELCOME.
    #[serde(default, skip_serializing_if = "is_default", with = "text::lossy")]
    pub relay: Vec<Part>,
    /// Identifies and authenticates the node.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "secret")]
    pub secret: Secret,
    /// The room's name, or nothing for the port's default.
    #[serde(default, skip_serializing_if = "is_default", deserialize_with = "chain")]
    pub chain: String,
    /// The room's shared token, if it is not empty.
    #[serde(default, skip_serializing_if = "is_default", deserialize_with = "token")]
    pub token: Secret,
    /// A display name.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(deserialize_with = "at_most::<_, PROFILE_NAME_BYTES_MAX>")]
    pub name: String,
    /// New for each process.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(deserialize_with = "at_most::<_, PROFILE_KEY_BYTES_MAX>")]
    pub key: String,
    /// Application data for the neighbours.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(deserialize_with = "at_most::<_, PROFILE_DATA_BYTES_MAX>")]
    pub data: String,
}

impl Connect {
    /// Checks the sockets of a client at `source`. A socket that the policy refuses is replaced by
    /// an unroutable placeholder address, because ICE can find a path without it.
    pub fn sockets(
        &self,
        policy: AddressPolicy,
        source: IpAddr,
    ) -> Result<(HeadAddr, TailAddr), ErrorReply> {
        let invalid = |part: Part, text| {
            Err(ErrorReply { code: Code::BadAddress, field: Some(part.as_str()), text })
        };
        let socket = |part: Part, text| match announced(text, policy, source) {
            Ok(socket) => Ok(socket),
            // The registry replaces the 0 with a unique id.
            Err(Ignored::Forbidden(_)) => Ok(Socket::placeholder(0, part)),
            Err(_) => invalid(part, format!("{} must be ip:port or [ip]:port", part.as_str())),
        };
        let (head, tail) = (socket(Part::Head, &self.head)?, socket(Part::Tail, &self.tail)?);
        if head.endpoint() == tail.endpoint() {
            invalid(Part::Tail, "head and tail are one socket; bind two".to_owned())?;
        }
        Ok((HeadAddr(head), TailAddr(tail)))
    }

    /// Returns the room, or `None` for the port's default.
    pub fn chain(&self) -> Option<ChainName> {
        ChainName::parse(&self.chain).filter(|_| !self.chain.is_empty())
    }

    pub fn has(&self, capability: &str) -> bool {
        self.caps.iter().any(|name| name == capability)
    }
}

/// A string that is redacted in `Debug` output.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

fn is_base64url(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

fn secret<'a, D: Deserializer<'a>>(value: D) -> Result<Secret, D::Error> {
    let text = String::deserialize(value)?;
    if !SECRET_CHARACTERS.contains(&text.len()) || !is_base64url(&text) {
        return Err(D::Error::custom("must be 22 to 64 characters of base64url, made at random"));
    }
    Ok(Secret(text))
}

fn token<'a, D: Deserializer<'a>>(value: D) -> Result<Secret, D::Error> {
    at_most::<_, { *TOKEN_BYTES.end() }>(value).map(Secret)
}

fn chain<'a, D: Deserializer<'a>>(value: D) -> Result<String, D::Error> {
    let name = at_most::<_, CHAIN_NAME_BYTES_MAX>(value)?;
    ChainName::parse(&name).map(|_| name).ok_or_else(|| D::Error::custom(ChainName::FORM))
}

/// Refuses control characters other than tab, CR and LF: they can take six bytes in JSON, and could
/// make the forwarded message exceed the recipient's size limit.
fn signal_data<'a, D: Deserializer<'a>>(value: D) -> Result<String, D::Error> {
    let data = at_most::<_, SIGNAL_BYTES_MAX>(value)?;
    if data.bytes().any(|byte| byte < b' ' && !b"\t\n\r".contains(&byte)) {
        return Err(D::Error::custom("may have no control characters but tab, CR and LF"));
    }
    Ok(data)
}

fn parcel_data<'a, D: Deserializer<'a>>(value: D) -> Result<String, D::Error> {
    let data = at_most::<_, PARCEL_CHARACTERS_MAX>(value)?;
    is_base64url(&data).then_some(data).ok_or_else(|| D::Error::custom("must be base64url"))
}

fn held<'a, D: Deserializer<'a>>(value: D) -> Result<Vec<HeldMessage>, D::Error> {
    let held: Vec<_> = text::deserialize(value)?;
    let too_many = || D::Error::custom(format!("may have {HELD_MESSAGES_MAX} strings at most"));
    (held.len() <= HELD_MESSAGES_MAX).then_some(held).ok_or_else(too_many)
}
