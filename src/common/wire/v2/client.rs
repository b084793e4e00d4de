//! The client's direction of protocol 2: encodes requests and decodes the server's messages.
//!
//! Decoding is tolerant, so that a client works with newer servers: unknown messages and
//! fields are ignored, unknown error codes are passed on, and optional fields have defaults. That
//! is why it yields a [`ServerUpdate`] and not the strict [`super::ServerMessage`].

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize as _, Serialize, de::value::StrDeserializer};

use super::{
    ACCESS_CAPABILITY, Code, ICE_CAPABILITY, IDENTITY_CAPABILITY, MEMBERS_CAPABILITY,
    PROBE_CAPABILITY, VERSION,
};
use crate::{
    base::{ids::Part, vicinity::Vicinity},
    wire::{Object, Value, object::INTEGER_MAX},
};

/// Upper bound on any interval that a server may set, in seconds.
const SECONDS_MAX: f64 = 3600.0;

/// The fields of CONNECT that stay the same for a node's lifetime, and its access token. Empty
/// fields are omitted.
#[derive(Clone, Default, Serialize)]
pub struct Credentials {
    #[serde(skip_serializing_if = "str::is_empty")]
    pub secret: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub chain: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub token: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub name: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub key: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub data: String,
    /// The access token can be renewed, and is sent in a separate ACCESS message.
    #[serde(skip)]
    pub access_token: String,
}

impl Credentials {
    /// Returns whether they include a shared token or an access token.
    pub fn has_token(&self) -> bool {
        !self.token.is_empty() || !self.access_token.is_empty()
    }

    /// Returns the number of bytes that these fields add to a CONNECT.
    pub fn encoded_len(&self) -> usize {
        // One comma replaces the two braces.
        to_json(self).len() - 1
    }
}

/// A message to the server, as [`super::ClientMessage::parse`] reads it.
#[derive(Serialize)]
#[serde(tag = "msg", rename_all = "UPPERCASE")]
pub enum NodeRequest<'a> {
    /// Joins, resumes or changes sockets. See [`Self::connect`].
    Connect {
        head: SocketAddr,
        tail: SocketAddr,
        v: u8,
        seq: u64,
        caps: &'static [&'static str],
        #[serde(skip_serializing_if = "<[_]>::is_empty")]
        relay: &'a [&'static str],
        #[serde(flatten)]
        credentials: &'a Credentials,
    },
    /// Leaves the chain for good.
    Leave,
    /// Reports that the neighbour on a link does not respond.
    Lost { part: &'static str, link: u64 },
    /// Keeps the session alive.
    Ping,
    /// Asks for HELLO without joining.
    #[serde(rename = "PING")]
    Preflight { v: u8, caps: [&'static str; 1] },
    /// Reports whether a link is direct or relayed.
    Path { part: &'static str, link: u64, relayed: bool },
    /// Asks for the relay credentials of a link.
    Relay { part: &'static str, link: u64, shared: bool },
    /// Passes a description to the neighbour on a link.
    Signal { part: &'static str, link: u64, data: &'a str },
    /// Asks for the chain's counters. The answer follows the commit of all earlier requests.
    Status,
}

impl<'a> NodeRequest<'a> {
    /// Returns the CONNECT that joins, resumes or changes sockets. It promises an IDENTIFY, and
    /// with an access token an ACCESS. `relay` names the sides whose links need a grant before
    /// WELCOME.
    pub fn connect(
        [tail, head]: [SocketAddr; 2],
        seq: u64,
        relay: &'a [&'static str],
        credentials: &'a Credentials,
    ) -> Self {
        const CAPS: [&str; 5] = [
            PROBE_CAPABILITY,
            ICE_CAPABILITY,
            MEMBERS_CAPABILITY,
            IDENTITY_CAPABILITY,
            ACCESS_CAPABILITY,
        ];
        Self::Connect {
            head,
            tail,
            v: VERSION,
            seq,
            caps: if credentials.access_token.is_empty() { &CAPS[..4] } else { &CAPS },
            relay,
            credentials,
        }
    }

    pub fn preflight() -> Self {
        Self::Preflight { v: VERSION, caps: [ICE_CAPABILITY] }
    }

    /// Returns the message as one line, newline included.
    pub fn encode(&self) -> String {
        to_json(self) + "\n"
    }
}

fn to_json(message: &impl Serialize) -> String {
    serde_json::to_string(message).expect("strings and numbers encode")
}

/// What lies beyond one side of a node, according to the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beyond {
    /// More nodes; also assumed until the service reports otherwise.
    Nodes,
    /// The neighbour is gone, and no replacement has asked for the link.
    Gap,
    /// Nothing: this node is the first, or the tip.
    End,
}

/// The neighbour that a CONNECT introduces. Absent fields are empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IntroducedPeer<'a> {
    pub socket: SocketAddr,
    pub id: &'a str,
    pub name: &'a str,
    pub key: &'a str,
    pub data: &'a str,
    /// Whether both ends have the `ice` capability.
    pub has_ice: bool,
}

/// The relay and the credentials that an instance offers for one link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OfferedRelay<'a> {
    pub udp: &'a [String],
    pub tcp: &'a [String],
    /// The STUN port, if the relay is the instance itself; 0 if it has none.
    pub own_port: Option<u16>,
    /// User name and password of this end, and of the neighbour.
    pub own: [&'a str; 2],
    pub peer: [&'a str; 2],
    /// Set only in a shared grant: the ticket's id, and the neighbour's relayed address if it is
    /// known.
    pub id: Option<u32>,
    pub peer_address: Option<SocketAddr>,
    /// In a cluster: the instance's id, and the number of instances.
    pub issuer: Option<(u64, u64)>,
}

/// Why an instance offers no relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelayRefusal<'a> {
    Off,
    /// Any other reason, as the instance names it.
    Temporary(&'a str),
}

impl<'a> OfferedRelay<'a> {
    pub(in crate::wire) fn parse(object: &'a Object) -> Result<Self, RelayRefusal<'a>> {
        let refusal = match object.text("why").unwrap_or_default() {
            "off" => RelayRefusal::Off,
            why => RelayRefusal::Temporary(why),
        };
        let text = |key| object.text(key).ok_or(refusal);
        Ok(Self {
            udp: strings(object, "udp"),
            tcp: strings(object, "tcp"),
            own_port: object.integer("port").and_then(|port| port.try_into().ok()),
            own: [text("user")?, text("pass")?],
            peer: [text("peeruser")?, text("peerpass")?],
            id: object.integer("id").and_then(|id| id.try_into().ok()),
            peer_address: object.text("peeraddr").and_then(|address| address.parse().ok()),
            issuer: object.integer("instance").zip(object.integer("instances")),
        })
    }
}

/// A server message that a client acts on. Intervals are in seconds, from 0 to `SECONDS_MAX`.
/// Strings are not sanitised.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ServerUpdate<'a> {
    /// The node has left its chain.
    Bye,
    /// A request failed. `retry_after` is set if the same request may succeed later.
    Error { code: &'a str, field: &'a str, text: &'a str, retry_after: Option<f64> },
    /// The server speaks protocol 2.
    Hello {
        ping: f64,
        /// The connection's source address, as the instance sees it.
        seen: Option<IpAddr>,
        servers: &'a [String],
        reflectors: &'a [String],
    },
    /// CONNECT or NONE: the current neighbour of a side, if it has one.
    Link { part: Part, link: u64, peer: Option<IntroducedPeer<'a>>, beyond: Beyond },
    /// The client should move to another instance, because this instance is draining, has no
    /// quorum, or has more than its share of the sessions.
    Move { servers: &'a [String], within: f64 },
    /// A neighbour has reported this node, which gets no new link until it responds.
    Probe,
    /// WELCOME is delayed, but the instance is making progress.
    Wait,
    /// The reply to RELAY: an offer, or the reason for a refusal.
    Relay { part: Part, link: u64, offer: Result<OfferedRelay<'a>, RelayRefusal<'a>> },
    /// The neighbour's description of its end of a link.
    Signal { part: Part, link: u64, data: &'a str, vicinity: Vicinity },
    /// The neighbour has lost its connection to the service.
    Suspect { part: Part, link: u64 },
    /// The node is in its chain, under this id.
    Welcome { id: &'a str },
}

impl<'a> ServerUpdate<'a> {
    /// Decodes a message. Returns `None` for PONG, unknown messages and incomplete messages.
    pub fn parse(object: &'a Object) -> Option<Self> {
        let text = |key| object.text(key).unwrap_or_default();
        let (part, link) = (object.part(), object.integer("link"));
        Some(match object.text("msg")? {
            "BYE" => Self::Bye,
            "CONNECT" => {
                let [id, name, key, data] = ["peer", "name", "key", "data"].map(text);
                let (socket, has_ice) = (object.neighbour()?, object.truth("ice") == Some(true));
                let peer = IntroducedPeer { socket, id, name, key, data, has_ice };
                Self::Link { part: part?, link: link?, peer: Some(peer), beyond: Beyond::Nodes }
            }
            "ERROR" => {
                let [code, field, text] = ["code", "field", "text"].map(text);
                let retry_after = object.truth("retry")?.then(|| seconds(object, "after"));
                Self::Error { code, field, text, retry_after }
            }
            "HELLO" => Self::Hello {
                ping: seconds(object, "ping"),
                seen: text("seen").parse().ok(),
                servers: strings(object, "servers"),
                reflectors: strings(object, "udp"),
            },
            "MOVE" => Self::Move {
                servers: strings(object, "servers"),
                within: seconds(object, "within"),
            },
            "NONE" => {
                let beyond = match object.text("why") {
                    Some("first" | "tip") => Beyond::End,
                    Some("unreachable") => Beyond::Nodes,
                    Some(_) | None => Beyond::Gap,
                };
                Self::Link { part: part?, link: link?, peer: None, beyond }
            }
            "PROBE" => Self::Probe,
            "WAIT" => Self::Wait,
            "RELAY" => Self::Relay { part: part?, link: link?, offer: OfferedRelay::parse(object) },
            "SIGNAL" => {
                let (data, vicinity) = (object.text("data")?, Vicinity::parse(object.text("near")));
                Self::Signal { part: part?, link: link?, data, vicinity }
            }
            "SUSPECT" => Self::Suspect { part: part?, link: link? },
            "WELCOME" => Self::Welcome { id: text("node") },
            _ => return None,
        })
    }
}

fn seconds(object: &Object, key: &str) -> f64 {
    let seconds = object.number(key).filter(|seconds| seconds.is_finite()).unwrap_or_default();
    seconds.clamp(0.0, SECONDS_MAX)
}

/// Returns the array of strings under `key`, or an empty slice if there is no such array.
pub(crate) fn strings<'a>(object: &'a Object, key: &str) -> &'a [String] {
    if let Some(Value::Texts(texts)) = object.get(key) { texts } else { &[] }
}

impl Code {
    /// Parses the `code` of an ERROR. Returns `None` for a code that this enum lacks.
    pub fn parse(code: &str) -> Option<Self> {
        Self::deserialize(StrDeserializer::<serde::de::value::Error>::new(code)).ok()
    }
}

/// Extracts the server's stored `seq` from the text of a TAKEN_OVER error.
pub fn highest_seq(text: &str) -> Option<u64> {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit());
    numbers.find_map(|digits| digits.parse().ok()).filter(|seq| *seq <= INTEGER_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::ids::{ChainName, Socket},
        wire::{
            AddressPolicy, Decoder, Dialect,
            v2::{ClientMessage, ErrorReply, ServerMessage, is_asked_for},
        },
    };

    fn object(bytes: &[u8]) -> Object {
        Decoder::new(Dialect::Seed).next(&mut &bytes[..]).unwrap().unwrap()
    }

    fn as_received(request: &NodeRequest<'_>) -> ClientMessage {
        let object = object(request.encode().as_bytes());
        ClientMessage::parse(&object, AddressPolicy::Auto, [10, 0, 0, 1].into()).unwrap()
    }

    #[test]
    fn requests_have_their_specified_bytes() {
        let sockets = ["10.0.0.1:5", "[fe80::1%3]:6"].map(|text| text.parse().unwrap());
        let [secret, chain, token, name, key, data] =
            ["s", "c", "a -._+/=", "n", "k", "\"\\\n,:}é"].map(String::from);
        let credentials =
            Credentials { secret, chain, token, name, key, data, ..Credentials::default() };
        let fields = concat!(
            r#","secret":"s","chain":"c","token":"a -._+/=","name":"n","key":"k","#,
            r#""data":"\"\\\n,:}é""#
        );
        let start = r#"{"msg":"CONNECT","head":"[fe80::1%3]:6","tail":"10.0.0.1:5","v":2,"seq":7"#;
        assert_eq!(
            NodeRequest::connect(sockets, 7, &[], &credentials).encode(),
            format!("{start},\"caps\":[\"probe\",\"ice\",\"members\",\"id\"]{fields}}}\n")
        );
        assert_eq!(credentials.encoded_len(), fields.len());
        assert_eq!(NodeRequest::Leave.encode(), "{\"msg\":\"LEAVE\"}\n");
        assert_eq!(NodeRequest::Ping.encode(), "{\"msg\":\"PING\"}\n");
        assert_eq!(
            NodeRequest::Lost { part: "head", link: 9 }.encode(),
            "{\"msg\":\"LOST\",\"part\":\"head\",\"link\":9}\n"
        );
    }

    #[test]
    fn requests_round_trip() {
        let sockets = ["10.0.0.1:5", "[fd00::1]:6"].map(|text| text.parse().unwrap());
        let (secret, data) = ("0123456789-_abcdefghij", "{\"a\": [1, 2]}\n\u{1}é\\");
        let credentials = Credentials {
            secret: secret.into(),
            chain: "blue".into(),
            name: "ada".into(),
            data: data.into(),
            ..Credentials::default()
        };
        let connect = NodeRequest::connect(sockets, 7, &[], &credentials);
        let text = connect.encode();
        assert!(is_asked_for(&object(text.as_bytes())));
        let ClientMessage::Connect(sent) = as_received(&connect) else { panic!("{text}") };
        assert_eq!(
            [&sent.tail.0, &sent.head.0].map(Socket::to_string),
            sockets.map(|it| it.to_string())
        );
        assert_eq!(
            (sent.seq, &sent.secret.0[..], sent.chain),
            (7, secret, Some(ChainName("blue".into())))
        );
        assert_eq!((&sent.name[..], &sent.key[..], &sent.data[..]), ("ada", "", data));

        assert_eq!(as_received(&NodeRequest::Leave), ClientMessage::Leave);
        assert_eq!(as_received(&NodeRequest::Ping), ClientMessage::Ping);
        assert_eq!(
            as_received(&NodeRequest::Lost { part: "head", link: 9 }),
            ClientMessage::Lost { part: Part::Head, link: 9 }
        );
    }

    #[test]
    fn server_messages_round_trip() {
        let servers = &(1..20).map(|host| format!("host-{host}:8081")).collect::<Vec<_>>();
        let (part, link, seen) = (Part::Tail, INTEGER_MAX, [10, 0, 0, 1].into());
        let (socket, name, key, data) = ("192.0.2.9:7".parse().unwrap(), "bob", "k", "a\nb");
        let (ip, peer) = ("192.0.2.9:7".into(), Some("n5".into()));
        let connect = ServerMessage::Connect {
            part: "tail",
            ip,
            link,
            why: "join",
            peer,
            name,
            key,
            data,
            ice: true,
        };
        let peer = Some(IntroducedPeer { socket, id: "n5", name, key, data, has_ice: true });
        for (message, expected) in [
            (connect, ServerUpdate::Link { part, link, peer, beyond: Beyond::Nodes }),
            (
                ServerMessage::Hello { v: 2, ping: 20, seen, servers, udp: &[] },
                ServerUpdate::Hello { ping: 20.0, seen: Some(seen), servers, reflectors: &[] },
            ),
            (
                ServerMessage::Move { servers, within: 5 },
                ServerUpdate::Move { servers, within: 5.0 },
            ),
            (ServerMessage::Bye { id: u128::MAX.to_string() }, ServerUpdate::Bye),
            (
                ServerMessage::None { part: "tail", link, why: "first" },
                ServerUpdate::Link { part, link, peer: None, beyond: Beyond::End },
            ),
            (ServerMessage::Suspect { part: "tail", link }, ServerUpdate::Suspect { part, link }),
        ] {
            assert_eq!(ServerUpdate::parse(&object(&message.encode())), Some(expected));
        }
        for (sent, after) in [(Code::TakenOver, None), (Code::NotReady, Some(1.0))] {
            let reply = ErrorReply { code: sent, field: Some("seq"), text: "why".into() };
            let object = object(&ServerMessage::from(&reply).encode());
            let Some(ServerUpdate::Error { code, field, retry_after, .. }) =
                ServerUpdate::parse(&object)
            else {
                panic!("{reply:?}")
            };
            assert_eq!((Code::parse(code), field, retry_after), (Some(sent), "seq", after));
        }
    }

    #[test]
    fn unknown_messages_fields_and_codes_are_tolerated() {
        let parses = |text: &str| ServerUpdate::parse(&object(text.as_bytes())).is_some();
        assert!(!parses(r#"{"msg":"PONG"}"#) && !parses(r#"{"msg":"SING"}"#));
        assert!(parses(r#"{"msg":"HELLO","ping":"soon","servers":7,"new":{"a":[1]}}"#));
        assert!(parses(r#"{"msg":"ERROR","code":"NEW","retry":false}"#));
        assert_eq!(Code::parse("NEW"), None);
        // A rounded link number would name another link.
        for link in ["-1", "1.5", "9007199254740993"] {
            assert!(!parses(&format!(r#"{{"msg":"SUSPECT","part":"head","link":{link}}}"#)));
        }
    }
}
