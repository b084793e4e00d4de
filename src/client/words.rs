//! Protocol 2 from a node's end: its messages, and those of the service
//! (`proto-docs/protocol/protocol-2.md`).

use std::{fmt::Write as _, net::SocketAddr, time::Duration};

use super::{
    core::connector::{read_part, read_socket},
    datagram::LeaveId,
    event::{PeerInfo, Trouble},
    url::HostPort,
};
use crate::{
    base::{ids::Part, sanitise::plain},
    wire::{Object, Value, v2::Secret},
};

pub(super) const LEAVE: &str = "{\"msg\":\"LEAVE\"}\n";
pub(super) const PING: &str = "{\"msg\":\"PING\"}\n";

/// The capabilities that a CONNECT announces. The original ends a field at its first comma, so a
/// second entry needs a check against its parser.
const CAPABILITIES: &str = r#""caps":["probe"]"#;

/// The longest time that a service may set for anything, in seconds.
const TIME_MAX: f64 = 3600.0;

/// Entries taken from a list of addresses that the service advertises.
const ADVERTISED_MAX: usize = 32;

/// The rest of the chain beyond one side of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Beyond {
    /// There are nodes, or the service has not said otherwise.
    Nodes,
    /// The neighbour is gone, and no other has asked for its place.
    Gap,
    /// This node is the first, or the tip.
    End,
}

/// A message of the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ServiceWord {
    /// The node is out of its chain; the id is for legacy neighbours.
    Bye(Option<LeaveId>),
    /// The connection speaks protocol 2.
    Hello { ping: Duration, servers: Vec<HostPort>, reflectors: Vec<HostPort> },
    /// This instance stops.
    Move { servers: Vec<HostPort>, within: Duration },
    /// A neighbour has reported this node, which gets no new link until it answers.
    Probe,
    /// A request has failed; `after` if the same one may succeed then.
    Refused { trouble: Trouble, after: Option<Duration> },
    /// A side has this partner, or none.
    Side { part: Part, link: u64, peer: Option<PeerInfo>, beyond: Beyond },
    /// The partner has lost its connection to the service.
    Suspect { part: Part, link: u64 },
    /// The node is in its chain, under this id.
    Welcome { id: String },
}

impl ServiceWord {
    /// Reads a message. `None` for one that says nothing (PONG), or that is of a later version.
    pub(super) fn read(object: &Object) -> Option<Self> {
        let text = |key| object.text(key).unwrap_or_default().to_owned();
        let line = |key| plain(object.text(key).unwrap_or_default());
        let link = || object.number("link").map(|link| link as u64);
        Some(match object.text("msg")? {
            "BYE" => Self::Bye(object.text("id")?.parse().ok().map(LeaveId)),
            "CONNECT" => {
                let socket = read_socket(object)?;
                let [id, name] = ["peer", "name"].map(line);
                let (data, key) = (text("data"), Secret(text("key")));
                let peer = Some(PeerInfo { socket, id, name, data, key });
                Self::Side { part: read_part(object)?, link: link()?, peer, beyond: Beyond::Nodes }
            }
            "ERROR" => {
                let [code, field, text] = ["code", "field", "text"].map(line);
                let after = object.truth("retry")?.then(|| seconds(object, "after"));
                Self::Refused { trouble: Trouble { code, field, text }, after }
            }
            "HELLO" => Self::Hello {
                ping: seconds(object, "ping"),
                servers: addresses(object, "servers"),
                reflectors: addresses(object, "udp"),
            },
            "MOVE" => Self::Move {
                servers: addresses(object, "servers"),
                within: seconds(object, "within"),
            },
            "NONE" => {
                let beyond = match object.text("why") {
                    Some("first" | "tip") => Beyond::End,
                    Some("unreachable") => Beyond::Nodes,
                    Some(_) | None => Beyond::Gap,
                };
                Self::Side { part: read_part(object)?, link: link()?, peer: None, beyond }
            }
            "PROBE" => Self::Probe,
            "SUSPECT" => Self::Suspect { part: read_part(object)?, link: link()? },
            "WELCOME" => Self::Welcome { id: line("node") },
            _ => return None,
        })
    }
}

fn seconds(object: &Object, key: &str) -> Duration {
    let seconds = object.number(key).filter(|seconds| seconds.is_finite()).unwrap_or_default();
    Duration::from_secs_f64(seconds.clamp(0.0, TIME_MAX))
}

fn addresses(object: &Object, key: &str) -> Vec<HostPort> {
    let Some(Value::Texts(texts)) = object.get(key) else { return Vec::new() };
    let valid = texts.iter().filter_map(|text| HostPort::parse(text, "", 0).ok());
    valid.filter(|at| at.port != 0).take(ADVERTISED_MAX).collect()
}

/// Returns the `seq` that the text of a TAKEN_OVER names. The protocol's numbers have 53 bits.
pub(super) fn highest_seq(text: &str) -> Option<u64> {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit());
    numbers.find_map(|digits| digits.parse().ok()).filter(|seq| *seq < 1 << 53)
}

/// Returns the CONNECT that joins, comes back or moves. `card` has the fields that stay the same.
/// The original takes it for its own, so it must leave in one write, and nothing may follow it
/// before HELLO.
pub(super) fn connect([tail, head]: [SocketAddr; 2], seq: u64, card: &str) -> String {
    let sockets = format!(r#""head":"{head}","tail":"{tail}""#);
    format!("{{\"msg\":\"CONNECT\",{sockets},\"v\":2,\"seq\":{seq},{CAPABILITIES}{card}}}\n")
}

/// Returns the message that the partner of a link does not answer.
pub(super) fn lost(part: Part, link: u64) -> String {
    format!("{{\"msg\":\"LOST\",\"part\":\"{part}\",\"link\":{link}}}\n")
}

/// Adds a field to a card, unless it is empty. The original ends a message at its first brace and a
/// field at its first comma, even within a string, so all signs that mean something are escaped.
pub(super) fn add_field(card: &mut String, key: &str, value: &str) {
    if value.is_empty() {
        return;
    }
    let _ = write!(card, ",\"{key}\":\"");
    for c in value.chars() {
        if !c.is_ascii() || c.is_ascii_alphanumeric() || " -._+/=".contains(c) {
            card.push(c);
        } else {
            let _ = write!(card, "\\u{:04x}", u32::from(c));
        }
    }
    card.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::ids::{ChainName, Socket},
        wire::{
            AddressPolicy, Decoder, Dialect,
            v2::{ClientMessage, Code, ErrorReply, ServerMessage, is_asked_for},
        },
    };

    fn object(bytes: &[u8]) -> Object {
        Decoder::new(Dialect::Seed).next(&mut &bytes[..]).unwrap().unwrap()
    }

    fn heard(text: &str) -> ClientMessage {
        let source = [10, 0, 0, 1].into();
        ClientMessage::parse(&object(text.as_bytes()), AddressPolicy::Auto, source).unwrap()
    }

    #[test]
    fn the_service_understands_us_and_the_original_finds_its_fields() {
        let sockets = ["10.0.0.1:5", "[fd00::1]:6"].map(|text| text.parse().unwrap());
        let data = "{\"a\": [1, 2]}\n\u{1}é\\";
        let mut card = String::new();
        let secret = "0123456789-_abcdefghij";
        for (key, value) in
            [("secret", secret), ("chain", "blue"), ("name", "ada"), ("key", ""), ("data", data)]
        {
            add_field(&mut card, key, value);
        }
        let text = connect(sockets, 7, &card);
        assert!(is_asked_for(&object(text.as_bytes())));
        assert_eq!(text.find('}'), Some(text.len() - 2), "{text}");
        assert_eq!(text.matches(',').count(), 9, "only between fields: {text}");
        let ClientMessage::Connect(sent) = heard(&text) else { panic!("{text}") };
        assert_eq!(
            [&sent.tail.0, &sent.head.0].map(Socket::to_string),
            sockets.map(|it| it.to_string())
        );
        assert_eq!(
            (sent.seq, &sent.secret.0[..], sent.chain),
            (7, secret, Some(ChainName("blue".into())))
        );
        assert_eq!((&sent.name[..], &sent.key[..], &sent.data[..]), ("ada", "", data));

        assert_eq!(heard(LEAVE), ClientMessage::Leave);
        assert_eq!(heard(PING), ClientMessage::Ping);
        assert_eq!(heard(&lost(Part::Head, 9)), ClientMessage::Lost { part: Part::Head, link: 9 });
    }

    #[test]
    fn we_understand_the_service() {
        let read = |message: &ServerMessage<'_>| ServiceWord::read(&object(&message.encode()));
        let servers = (1..20).map(|host| format!("host-{host}:8081")).chain(["[::1]:7".to_owned()]);
        let servers: Vec<_> = servers.collect();
        let all = [&["nonsense:x".to_owned()], &servers[..]].concat();
        let told = |word| match word {
            Some(ServiceWord::Hello { ping, servers, .. }) => (ping.as_secs(), servers),
            Some(ServiceWord::Move { servers, within }) => (within.as_secs(), servers),
            other => panic!("{other:?}"),
        };
        let seen = [10, 0, 0, 1].into();
        for (message, time) in [
            (ServerMessage::Hello { v: 2, ping: 20, seen, servers: &all, udp: &[] }, 20),
            (ServerMessage::Move { servers: &all, within: 5 }, 5),
        ] {
            let (seconds, found) = told(read(&message));
            let found: Vec<String> = found.iter().map(ToString::to_string).collect();
            assert_eq!((seconds, found), (time, servers.iter().map(ToString::to_string).collect()));
        }

        let id = "340282366920938463463374607431768211455".to_owned();
        assert_eq!(
            read(&ServerMessage::Bye { id }),
            Some(ServiceWord::Bye(Some(LeaveId(u128::MAX))))
        );
        assert_eq!(read(&ServerMessage::Pong), None);
        let (part, link) = (Part::Tail, 12);
        let none = ServerMessage::None { part: "tail", link, why: "first" };
        assert_eq!(
            read(&none),
            Some(ServiceWord::Side { part, link, peer: None, beyond: Beyond::End })
        );
        let suspect = ServerMessage::Suspect { part: "tail", link };
        assert_eq!(read(&suspect), Some(ServiceWord::Suspect { part, link }));
        let partner = ServerMessage::Connect {
            part: "tail",
            ip: "192.0.2.9:7".into(),
            link,
            why: "join",
            peer: Some("n5".into()),
            name: "\u{1b}[31mbob",
            key: "k",
            alt: Vec::new(),
            data: "a\nb",
        };
        let Some(ServiceWord::Side { peer: Some(peer), .. }) = read(&partner) else { panic!() };
        assert_eq!(peer.to_string(), "\u{fffd}[31mbob (192.0.2.9:7)");
        assert_eq!((&peer.id[..], &peer.key.0[..], &peer.data[..]), ("n5", "k", "a\nb"));

        for (code, seconds) in [(Code::TakenOver, None), (Code::NotReady, Some(1))] {
            let reply = ErrorReply { code, field: Some("seq"), text: "why".into() };
            let Some(ServiceWord::Refused { trouble, after }) = read(&(&reply).into()) else {
                panic!("{reply:?}")
            };
            assert_eq!((trouble.field, after), ("seq".into(), seconds.map(Duration::from_secs)));
        }
    }
}
