//! The messages that the service sends.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::error::ErrorReply;
use crate::{
    base::{
        departure::DepartureReason,
        ids::{MemberId, Part, Socket},
        keys::MemberKey,
        room::{RoomError, StateBytes},
        vicinity::Vicinity,
    },
    wire::{
        Object,
        certificate::MemberCertificate,
        farewell::FarewellNews,
        fields::{self, OnInvalid, is_default, seconds, text},
        identity::{NoCertificate, Welcome},
        members::{ListedMember, PageEnd, PageRefusal},
        presence::PresenceReply,
        relay::RelayGrant,
    },
};

/// A message to a client. Its strings are not sanitised.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum ServerMessage<'a> {
    /// The connection speaks protocol 2.
    Hello {
        #[serde(default)]
        v: u8,
        #[serde(default, deserialize_with = "seconds")]
        ping: u64,
        /// The connection's source address, as the instance sees it.
        #[serde(default, with = "text")]
        seen: Option<IpAddr>,
        #[serde(default)]
        servers: Vec<String>,
        /// The STUN servers.
        #[serde(default)]
        udp: Vec<String>,
        #[serde(default, skip_serializing_if = "is_default")]
        caps: Option<Vec<&'a str>>,
        /// Promises that the service recognises every retry of a room request.
        #[serde(default, skip_serializing_if = "is_default")]
        receipts: bool,
    },
    /// WELCOME is delayed, but the instance is making progress.
    Wait,
    /// The client is in its room.
    Welcome(Welcome<'a>),
    /// The answer to PING. After WELCOME, it has the service's log time.
    Pong {
        #[serde(default, skip_serializing_if = "is_default")]
        time: Option<u64>,
    },
    /// A neighbour has reported this client, which gets no new link until it sends PING.
    Probe,
    /// Asks the client to move to another instance, because this instance is draining, has no
    /// quorum, or has more than its share of the sessions.
    Move {
        #[serde(default)]
        servers: Vec<String>,
        #[serde(default, deserialize_with = "seconds")]
        within: u64,
    },
    /// The room's counters.
    Status { clients: u64, waiting: u64, broken: u64, cut_off: u64 },
    /// Confirms a LEAVE. A node of 0.7.0 needs the `id`.
    Bye {
        #[serde(default)]
        id: &'a str,
    },
    /// A request has failed. With `retry`, it may succeed `after` some seconds.
    Error {
        #[serde(default)]
        code: &'a str,
        #[serde(default, skip_serializing_if = "is_default")]
        field: &'a str,
        retry: bool,
        #[serde(default, skip_serializing_if = "is_default", deserialize_with = "seconds")]
        after: u64,
        #[serde(default)]
        text: &'a str,
    },

    /// Introduces a side's neighbour.
    Connect(IntroducedPeer<'a>),
    /// A side has no neighbour.
    None {
        #[serde(with = "text")]
        part: Part,
        link: u64,
        #[serde(default)]
        why: &'a str,
    },
    /// The neighbour has lost its session, or a link nearby has failed.
    Suspect {
        #[serde(with = "text")]
        part: Part,
        link: u64,
    },
    /// The neighbour's description of its end of a link.
    Signal {
        #[serde(with = "text")]
        part: Part,
        link: u64,
        data: &'a str,
        #[serde(default, skip_serializing_if = "is_default", with = "text")]
        near: Vicinity,
    },
    /// The same from any member. `ip` is the head that it has announced, or a placeholder.
    #[serde(rename = "SIGNAL+node")]
    MemberSignal {
        #[serde(with = "text")]
        node: MemberId,
        #[serde(with = "text")]
        ip: SocketAddr,
        data: &'a str,
        #[serde(default, skip_serializing_if = "is_default", with = "text")]
        near: Vicinity,
    },
    /// Sealed messages from a member, in base64url.
    Parcel {
        #[serde(with = "text")]
        node: MemberId,
        data: &'a str,
    },
    /// The answer to RELAY.
    Relay(Box<RelayGrant>),
    /// It repeats the `part` and the `link` of the request, or its `node`.
    #[serde(rename = "RELAY+why")]
    RelayRefused {
        #[serde(default, skip_serializing_if = "is_default", with = "text")]
        part: Option<Part>,
        #[serde(default, skip_serializing_if = "is_default")]
        link: Option<u64>,
        #[serde(default, skip_serializing_if = "is_default", with = "text")]
        node: Option<MemberId>,
        why: &'a str,
    },

    /// A member in a page of the list.
    Member(ListedMember<'a>),
    /// A departure in a page of the list.
    Left {
        #[serde(with = "text")]
        node: MemberId,
        rank: u64,
        #[serde(default, skip_serializing_if = "is_default", with = "text")]
        why: Option<DepartureReason>,
    },
    /// Ends a page of the list.
    Members(PageEnd),
    #[serde(rename = "MEMBERS+why")]
    MembersRefused {
        #[serde(with = "text")]
        why: PageRefusal,
    },
    /// The answer to PRESENCE.
    Presence(PresenceReply),
    #[serde(rename = "PRESENCE+why")]
    PresenceRefused { why: &'a str },
    /// What the room's ended nodes held.
    Farewell(FarewellNews),
    /// The answer to KEYS for one member. The recipient must verify the certificate.
    Key {
        #[serde(with = "text")]
        node: MemberId,
        #[serde(with = "text")]
        certificate: MemberCertificate,
    },
    #[serde(rename = "KEY+why")]
    KeyRefused {
        #[serde(with = "text")]
        node: MemberId,
        #[serde(with = "text")]
        why: NoCertificate,
    },
    /// Some randomly chosen members, and the number of all members.
    Peers {
        #[serde(default, with = "text::lossy")]
        nodes: Vec<MemberId>,
        count: u64,
    },

    /// The answer to a room request. After SET_STATE, it has the state's new version.
    Done {
        id: u64,
        #[serde(default, skip_serializing_if = "is_default")]
        version: u64,
        #[serde(default, skip_serializing_if = "is_default", with = "text")]
        why: Option<RoomError>,
        /// Turns `not_host` into [`RoomError::Forbidden`].
        #[serde(default, skip_serializing_if = "is_default")]
        forbidden: bool,
    },
    /// The host or an operator has removed these members.
    Removed {
        #[serde(default, with = "text::lossy")]
        nodes: Vec<MemberId>,
    },
    /// A part of the room's state. With `more`, another message has the next part.
    State {
        version: u64,
        #[serde(with = "text")]
        data: StateBytes,
        #[serde(default, skip_serializing_if = "is_default")]
        more: bool,
    },
    #[serde(rename = "STATE+why")]
    StateRefused {
        #[serde(with = "text")]
        why: RoomError,
    },

    /// An unknown message, or one that lacks a field.
    #[serde(other)]
    Unknown,
}

/// The fields of the service's CONNECT. Those that a plain JSON parser looks for come first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IntroducedPeer<'a> {
    #[serde(with = "text")]
    pub part: Part,
    #[serde(with = "text")]
    pub ip: Socket,
    pub link: u64,
    #[serde(default)]
    pub why: &'a str,
    /// The neighbour's id. A plain JSON client has none.
    #[serde(default, skip_serializing_if = "is_default", with = "text")]
    pub peer: Option<MemberId>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub name: &'a str,
    #[serde(default, skip_serializing_if = "is_default")]
    pub key: &'a str,
    #[serde(default, skip_serializing_if = "is_default")]
    pub data: &'a str,
    /// Whether the neighbour has the capability `ice`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ice: bool,
    /// The neighbour's key, if the link is due to a join and the client has asked for parcels.
    #[serde(default, skip_serializing_if = "is_default", with = "text")]
    pub signing: Option<MemberKey>,
}

impl<'a> ServerMessage<'a> {
    /// Returns the message as one line, newline included.
    pub fn encode(&self) -> Vec<u8> {
        fields::encode(self).into_bytes()
    }

    /// Decodes a message tolerantly, so that a client works with newer servers: an optional field
    /// that is invalid counts as absent.
    pub fn decode(object: &'a Object) -> Self {
        fields::decode(object, OnInvalid::UseDefault).unwrap_or(Self::Unknown)
    }

    /// Returns an ERROR after which the same request will fail again.
    pub fn final_error(code: &'a str, text: &'a str) -> Self {
        Self::Error { code, field: "", retry: false, after: 0, text }
    }
}

impl<'a> From<&'a ErrorReply> for ServerMessage<'a> {
    fn from(ErrorReply { code, field, text }: &'a ErrorReply) -> Self {
        let (retry, after) = (code.after().is_some(), code.after().unwrap_or_default());
        Self::Error { code: code.as_str(), field: field.unwrap_or_default(), retry, after, text }
    }
}
