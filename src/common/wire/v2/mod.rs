//! Protocol 2 messages, as specified in `proto-docs/protocol/protocol-2.md`. This file decodes
//! requests and encodes the server's messages; `client` does the reverse.
//!
//! Each message is one JSON object on its own line, with `msg` first. Both sides ignore unknown
//! fields and messages.

#[cfg(feature = "client")]
pub mod client;

use std::{fmt, net::IpAddr};

use serde::{Deserialize, Serialize};

use super::{AddressPolicy, Ignored, Object, Value, WireError, address::announced};
use crate::base::{
    ids::{ChainName, HeadAddr, Part, Socket, TailAddr},
    limits::{
        CHAIN_NAME_BYTES_MAX, MESSAGE_BYTES_MAX, MESSAGE_DEPTH_MAX, PROFILE_DATA_BYTES_MAX,
        PROFILE_KEY_BYTES_MAX, PROFILE_NAME_BYTES_MAX, SECRET_CHARACTERS, TOKEN_BYTES,
    },
};

/// A decoded client request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientMessage {
    /// Join, resume or change sockets.
    Connect(Box<Connect>),
    /// Leave the chain permanently.
    Leave,
    /// The neighbour does not respond.
    Lost {
        /// The side that lost its neighbour.
        part: Part,
        /// The number of the link.
        link: u64,
    },
    /// A keepalive.
    Ping,
    /// Request the chain's counters.
    Status,
    /// An unknown message, perhaps from a newer version.
    Unknown,
}

/// The fields of a CONNECT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connect {
    /// The socket for the later neighbour.
    pub head: HeadAddr,
    /// The socket for the earlier neighbour.
    pub tail: TailAddr,
    /// The chain, or `None` for the port's default.
    pub chain: Option<ChainName>,
    /// The token for the chain.
    pub token: Option<Secret>,
    /// Identifies and authenticates the node.
    pub secret: Secret,
    /// Increases with each CONNECT that uses this secret.
    pub seq: u64,
    /// A display name.
    pub name: String,
    /// A public key.
    pub key: String,
    /// Application data for the neighbours.
    pub data: String,
}

/// A string that is redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The value of `v` that selects this protocol.
const VERSION: u8 = 2;

/// The capability of answering PROBE with PING.
#[cfg(feature = "client")]
pub(super) const PROBE_CAPABILITY: &str = "probe";

/// The capability of linking by ICE and QUIC.
#[cfg(feature = "client")]
pub(super) const ICE_CAPABILITY: &str = "ice";

/// The capability of reading the member list.
#[cfg(feature = "client")]
pub(super) const MEMBERS_CAPABILITY: &str = "members";

/// The capability of asking who is present. The longest CONNECT has no room for this name, so
/// announcing [`MEMBERS_CAPABILITY`] implies this capability.
#[cfg(feature = "client")]
pub(super) const PRESENCE_CAPABILITY: &str = "presence";

/// The capability of having keys, which the client sends in IDENTIFY. The name is short so that the
/// longest CONNECT stays within its size limit.
#[cfg(feature = "client")]
pub(super) const IDENTITY_CAPABILITY: &str = "id";

/// The capability of changing the room. Announcing [`IDENTITY_CAPABILITY`] implies this capability.
#[cfg(feature = "client")]
pub(super) const ROOM_CAPABILITY: &str = "room";

/// Promises that ACCESS follows the CONNECT.
#[cfg(feature = "client")]
pub(super) const ACCESS_CAPABILITY: &str = "access";

/// Returns whether a first message asks for protocol 2.
pub fn is_asked_for(object: &Object) -> bool {
    object.is_json() && object.number("v") == Some(VERSION.into())
}

impl ClientMessage {
    /// Parses a request from a client at `source`.
    ///
    /// # Errors
    /// The reply to send if the request is invalid.
    pub fn parse(
        object: &Object,
        policy: AddressPolicy,
        source: IpAddr,
    ) -> Result<Self, ErrorReply> {
        Ok(match object.text("msg") {
            Some("CONNECT") => Self::Connect(Box::new(Connect::parse(object, policy, source)?)),
            Some("LEAVE") => Self::Leave,
            Some("LOST") => {
                let (part, link) = link_end(object)?;
                Self::Lost { part, link }
            }
            Some("PING") => Self::Ping,
            Some("STATUS") => Self::Status,
            Some(_) | None => Self::Unknown,
        })
    }
}

impl Connect {
    /// Parses and validates a CONNECT. A socket that the policy refuses is replaced by an
    /// unroutable placeholder address, because ICE can find a path without it.
    pub(super) fn parse(
        object: &Object,
        policy: AddressPolicy,
        source: IpAddr,
    ) -> Result<Self, ErrorReply> {
        let socket = |part: Part| {
            let field = part.as_str();
            let text = object.text(field).ok_or_else(|| bad(field, "is missing"))?;
            match announced(text, policy, source) {
                // The registry replaces the 0 with a unique id.
                Err(Ignored::Forbidden(_)) => Ok(Socket::placeholder(0, part)),
                result => result.map_err(|_| ErrorReply {
                    code: Code::BadAddress,
                    field: Some(field),
                    text: format!("{field} must be ip:port or [ip]:port"),
                }),
            }
        };
        let (head, tail) = (HeadAddr(socket(Part::Head)?), TailAddr(socket(Part::Tail)?));
        if head.0.endpoint() == tail.0.endpoint() {
            let text = "head and tail are one socket; bind two".to_owned();
            return Err(ErrorReply { code: Code::BadAddress, field: Some("tail"), text });
        }
        let secret = object.text("secret").ok_or_else(|| bad("secret", "is missing"))?;
        let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        if !SECRET_CHARACTERS.contains(&secret.len()) || !secret.bytes().all(is_base64) {
            return Err(bad("secret", "must be 22 to 64 characters of base64url, made at random"));
        }
        Ok(Self {
            head,
            tail,
            chain: chain(object)?,
            token: Some(text(object, "token", *TOKEN_BYTES.end())?)
                .filter(|token| !token.is_empty())
                .map(Secret),
            secret: Secret(secret.to_owned()),
            seq: required_integer(object, "seq")?,
            name: text(object, "name", PROFILE_NAME_BYTES_MAX)?,
            key: text(object, "key", PROFILE_KEY_BYTES_MAX)?,
            data: text(object, "data", PROFILE_DATA_BYTES_MAX)?,
        })
    }
}

/// Reads the `part` and `link` of a message about one link.
pub(crate) fn link_end(object: &Object) -> Result<(Part, u64), ErrorReply> {
    let part = object.part().ok_or_else(|| bad("part", "must be \"head\" or \"tail\""))?;
    Ok((part, required_integer(object, "link")?))
}

/// Reads the data of a SIGNAL. Control characters other than tab, CR and LF are refused: they can
/// take six bytes in JSON, and could make the forwarded message exceed the recipient's size limit.
#[cfg(feature = "client")]
pub(super) fn signal_data(object: &Object) -> Result<String, ErrorReply> {
    use crate::base::limits::SIGNAL_BYTES_MAX;

    let data = object.text("data").ok_or_else(|| bad("data", "must be a string"))?;
    if data.len() > SIGNAL_BYTES_MAX {
        return Err(bad("data", &format!("may have {SIGNAL_BYTES_MAX} bytes at most")));
    }
    if data.bytes().any(|byte| byte < b' ' && !b"\t\n\r".contains(&byte)) {
        return Err(bad("data", "may have no control characters but tab, CR and LF"));
    }
    Ok(data.to_owned())
}

fn chain(object: &Object) -> Result<Option<ChainName>, ErrorReply> {
    let name = text(object, "chain", CHAIN_NAME_BYTES_MAX)?;
    let chain = ChainName::parse(&name).ok_or_else(|| bad("chain", ChainName::FORM))?;
    Ok((!name.is_empty()).then_some(chain))
}

/// Reads an optional string field.
fn text(object: &Object, field: &'static str, bytes_max: usize) -> Result<String, ErrorReply> {
    match object.get(field) {
        None => Ok(String::new()),
        Some(Value::Text(text)) if text.len() <= bytes_max => Ok(text.clone()),
        Some(Value::Text(_)) => Err(bad(field, &format!("may have {bytes_max} bytes at most"))),
        Some(Value::Number(_) | Value::Other | Value::Texts(_) | Value::Truth(_)) => {
            Err(bad(field, "must be a string"))
        }
    }
}

fn required_integer(object: &Object, field: &'static str) -> Result<u64, ErrorReply> {
    object
        .integer(field)
        .ok_or_else(|| bad(field, "must be a whole number from 0 to 9007199254740991"))
}

/// The contents of an ERROR message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorReply {
    /// The machine-readable code.
    pub code: Code,
    /// The invalid field, if any.
    pub field: Option<&'static str>,
    /// A human-readable description, with a suggested fix.
    pub text: String,
}

/// Error codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Code {
    /// Another client uses the socket.
    AddressTaken,
    /// The socket is malformed, or head and tail are the same.
    BadAddress,
    /// The message is malformed.
    BadMessage,
    /// The instance cannot serve the request now, for example because it is full or no leader
    /// accepted the request in time. The client may retry.
    NotReady,
    /// The client has connected again, over another connection.
    TakenOver,
    /// The client exceeded a limit, or was evicted.
    TooMany,
    /// The token does not match the chain's.
    BadToken,
    /// The chain has reached its size limit.
    ChainFull,
    /// The message is too long.
    TooLarge,
    /// The CONNECT lacks the capability `ice` or `id`.
    IdentityRequired,
}

impl Code {
    /// Returns the seconds after which the same message may succeed; `None` if it never does.
    fn after(self) -> Option<u64> {
        match self {
            Self::AddressTaken | Self::ChainFull => Some(10),
            Self::NotReady => Some(1),
            // An evicted client that returned at once would evict another, endlessly.
            Self::TooMany => Some(60),
            Self::BadAddress
            | Self::BadMessage
            | Self::BadToken
            | Self::IdentityRequired
            | Self::TakenOver
            | Self::TooLarge => None,
        }
    }
}

pub(super) fn bad(field: &'static str, why: &str) -> ErrorReply {
    ErrorReply { code: Code::BadMessage, field: Some(field), text: format!("{field} {why}") }
}

impl From<WireError> for ErrorReply {
    fn from(error: WireError) -> Self {
        let (code, text) = match error {
            WireError::TooLarge => {
                (Code::TooLarge, format!("a message may have {MESSAGE_BYTES_MAX} bytes at most"))
            }
            WireError::TooDeep => (
                Code::BadMessage,
                format!("a message may be nested {MESSAGE_DEPTH_MAX} levels deep at most"),
            ),
            WireError::Http | WireError::Junk | WireError::Malformed => {
                (Code::BadMessage, format!("{error}: each line must be one JSON object"))
            }
        };
        Self { code, field: None, text }
    }
}

/// A message to a client. The fields that a legacy parser looks for come first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "msg", rename_all = "UPPERCASE")]
#[expect(missing_docs, reason = "the page for authors of clients explains the fields")]
pub enum ServerMessage<'a> {
    /// Confirms a LEAVE.
    Bye { id: String },
    /// Introduces a side's neighbour.
    Connect {
        part: &'a str,
        ip: String,
        link: u64,
        why: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        peer: Option<String>,
        #[serde(skip_serializing_if = "str::is_empty")]
        name: &'a str,
        #[serde(skip_serializing_if = "str::is_empty")]
        key: &'a str,
        #[serde(skip_serializing_if = "str::is_empty")]
        data: &'a str,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        ice: bool,
    },
    /// A request has failed.
    Error {
        code: Code,
        #[serde(skip_serializing_if = "Option::is_none")]
        field: Option<&'a str>,
        retry: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        after: Option<u64>,
        text: &'a str,
    },
    /// The connection speaks protocol 2.
    Hello { v: u8, ping: u64, seen: IpAddr, servers: &'a [String], udp: &'a [String] },
    /// Asks the client to move to another instance, because this instance is draining, has no
    /// quorum, or has more than its share of the sessions.
    Move { servers: &'a [String], within: u64 },
    /// A side has no neighbour.
    None { part: &'a str, link: u64, why: &'a str },
    /// The answer to PING.
    Pong,
    /// The chain's counters.
    Status { clients: u64, waiting: u64, broken: u64, cut_off: u64 },
    /// The neighbour's session has ended.
    Suspect { part: &'a str, link: u64 },
    /// The client is in its chain.
    Welcome { node: String, chain: &'a str, resumed: bool },
}

impl<'a> From<&'a ErrorReply> for ServerMessage<'a> {
    fn from(ErrorReply { code, field, text }: &'a ErrorReply) -> Self {
        let after = code.after();
        Self::Error { code: *code, field: *field, retry: after.is_some(), after, text }
    }
}

impl ServerMessage<'_> {
    /// Encodes the message as one line, newline included.
    pub fn encode(&self) -> Vec<u8> {
        let mut line = serde_json::to_vec(self).expect("strings and numbers encode");
        line.push(b'\n');
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789-_abcdefghij";

    fn read(fields: &str) -> Result<ClientMessage, ErrorReply> {
        let object = serde_json::from_str(&format!("{{{fields}}}")).unwrap();
        ClientMessage::parse(&object, AddressPolicy::Auto, [203, 0, 113, 5].into())
    }

    /// Parses a valid CONNECT with these fields added or overridden.
    fn connect(fields: &str) -> Result<ClientMessage, ErrorReply> {
        read(&format!(
            r#""msg":"CONNECT","head":"203.0.113.5:1","tail":"203.0.113.5:2",
            "secret":"{SECRET}","seq":7{fields}"#
        ))
    }

    #[test]
    fn a_field_that_is_wrong_is_named() {
        assert!(matches!(connect(""), Ok(ClientMessage::Connect(connect)) if connect.seq == 7));
        let long = |length| "x".repeat(length);
        for (fields, code, field) in [
            (r#","head":"here""#.to_owned(), Code::BadAddress, "head"),
            (r#","tail":"203.0.113.5:1""#.to_owned(), Code::BadAddress, "tail"),
            (r#","tail":7"#.to_owned(), Code::BadMessage, "tail"),
            (format!(r#","secret":"{}""#, long(21)), Code::BadMessage, "secret"),
            (format!(r#","secret":"{}""#, long(65)), Code::BadMessage, "secret"),
            (format!(r#","secret":"{}+""#, long(30)), Code::BadMessage, "secret"),
            (r#","seq":-1"#.to_owned(), Code::BadMessage, "seq"),
            (r#","seq":1.5"#.to_owned(), Code::BadMessage, "seq"),
            (r#","seq":9007199254740992"#.to_owned(), Code::BadMessage, "seq"),
            (format!(r#","chain":"{}""#, long(65)), Code::BadMessage, "chain"),
            (r#","chain":"a b""#.to_owned(), Code::BadMessage, "chain"),
            (format!(r#","name":"{}""#, long(33)), Code::BadMessage, "name"),
            (format!(r#","key":"{}""#, long(45)), Code::BadMessage, "key"),
            (format!(r#","data":"{}""#, long(257)), Code::BadMessage, "data"),
            (r#","data":7"#.to_owned(), Code::BadMessage, "data"),
        ] {
            let complaint = connect(&fields).expect_err(&fields);
            assert_eq!((complaint.code, complaint.field), (code, Some(field)), "{complaint:?}");
            assert!(!complaint.text.contains(SECRET));
        }
        let longest = format!(
            r#","chain":"{}","name":"{}","key":"{}","data":"{}""#,
            long(64),
            long(32),
            long(44),
            long(256)
        );
        assert!(connect(&longest).is_ok());
    }

    #[test]
    fn a_socket_that_the_policy_refuses_becomes_a_placeholder() {
        let head = |head: &str| match connect(&format!(r#","head":"{head}""#)) {
            Ok(ClientMessage::Connect(connect)) => connect.head.0.to_string(),
            other => panic!("{other:?}"),
        };
        for refused in ["10.0.0.1:1", "198.51.100.1:1", "0.0.0.0:0", "[100::7]:2"] {
            assert_eq!(head(refused), "[100::]:2", "{refused}");
        }
        assert_eq!(head("203.0.113.5:1"), "203.0.113.5:1");
    }

    #[test]
    fn unknown_requests_and_fields_are_not_errors() {
        assert_eq!(read(r#""msg":"SING""#), Ok(ClientMessage::Unknown));
        assert_eq!(read(r#""msg":"PING","loud":true"#), Ok(ClientMessage::Ping));
        let lost = ClientMessage::Lost { part: Part::Tail, link: 12 };
        assert_eq!(read(r#""msg":"LOST","part":"tail","link":12"#), Ok(lost));
        assert_eq!(read(r#""msg":"LOST","part":"tail""#).unwrap_err().field, Some("link"));
    }

    #[test]
    fn only_valid_json_with_v_2_selects_protocol_2() {
        let asks = |text: &[u8]| {
            let mut decoder = super::super::Decoder::new(super::super::Dialect::Seed);
            let mut text = text;
            is_asked_for(&decoder.next(&mut text).unwrap().unwrap())
        };
        assert!(asks(br#"{"msg":"PING","v":2}"#));
        assert!(!asks(br#"{msg:"PING","v":2}"#));
        assert!(!asks(br#"{"msg":"PING","v":"2"}"#));
        assert!(!asks(br#"{"msg":"PING"}"#));
    }
}
