//! The state of a simulated client, and the requests that it can send. Like a real client, it knows
//! only what the service has told it, and notices a partner's death only after a delay.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
};

use emnetchain_common::base::ids::{Endpoint, Part, RepairId, Socket};
use emnetchain_service::server::Protocol;
use emnetchain_test_support::identity::identified;
use serde_json::{Value, json};

use crate::client_stream::ClientEnd;

/// A simulated client with its two sockets.
#[derive(Clone, Debug)]
pub(crate) struct SimClient {
    pub(crate) number: usize,
    pub(crate) alive: bool,
    /// Whether the client joins the chain. If not, it only sends a RECONNECT for an unknown socket.
    pub(crate) joins_chain: bool,
    pub(crate) head: Socket,
    pub(crate) tail: Socket,
    /// The partners that the service last gave the client's head and tail.
    pub(crate) told_head: Option<Endpoint>,
    pub(crate) told_tail: Option<Endpoint>,
    /// The client's unanswered requests, whether they are in flight or about to be retried.
    pub(crate) requests: Vec<Request>,
    /// The sockets whose partner was dead, or had another partner, at the last link check.
    pub(crate) suspected: Vec<Part>,
    /// How many link checks in a row have found a repair unanswered.
    pub(crate) unanswered_checks: u32,
    /// `None` for a legacy client.
    pub(crate) v2: Option<Protocol2State>,
}

/// The additional state of a protocol 2 client.
#[derive(Clone, Debug)]
pub(crate) struct Protocol2State {
    pub(crate) secret: String,
    /// The `seq` of the client's last CONNECT.
    pub(crate) seq: u64,
    /// The highest `seq` that was answered with WELCOME.
    pub(crate) welcomed: u64,
    /// How many times the client has changed its sockets.
    moves: u16,
    /// The link number in the latest update for each socket.
    pub(crate) link_numbers: BTreeMap<Part, u64>,
}

/// The purpose of a client's connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// A legacy CONNECT.
    Connect,
    /// A protocol 2 CONNECT by an impostor, who knows the client's sockets but not its secret.
    Impostor,
    /// A legacy RECONNECT.
    Repair(Part, RepairId),
    /// A protocol 2 session, which the client keeps up for as long as it lives.
    Session,
}

impl Request {
    /// Whether this request can get a partner for the socket `part`.
    fn covers(&self, part: Part) -> bool {
        match self {
            Self::Connect | Self::Session => true,
            Self::Impostor => false,
            Self::Repair(of, _) => *of == part,
        }
    }
}

/// A connection to an instance.
#[derive(Debug)]
pub(crate) struct Connection {
    /// The client's index in `World::clients`.
    pub(crate) client: usize,
    pub(crate) request: Request,
    pub(crate) stream: ClientEnd,
    /// The `seq` of the CONNECT on this connection, in protocol 2.
    pub(crate) seq: u64,
    /// Whether a PING is still unanswered.
    pub(crate) has_pinged: bool,
    /// Received bytes that do not form a whole message yet.
    pub(crate) heard: Vec<u8>,
}

impl Connection {
    pub(crate) fn new(client: usize, request: Request, stream: ClientEnd) -> Self {
        Self { client, request, stream, seq: 0, has_pinged: false, heard: Vec::new() }
    }
}

impl SimClient {
    /// Creates a legacy client, whose sockets follow from its number.
    pub(crate) fn new(number: usize, joins_chain: bool) -> Self {
        let socket = |port| {
            let text = format!("198.51.{}.{}:{port}", number / 250, number % 250 + 1);
            Socket::parse(&text).expect("a socket")
        };
        let (head, tail) = (socket(2000), socket(1000));
        let (told_head, told_tail, requests, suspected) = (None, None, Vec::new(), Vec::new());
        Self {
            number,
            alive: true,
            joins_chain,
            head,
            tail,
            told_head,
            told_tail,
            requests,
            suspected,
            unanswered_checks: 0,
            v2: None,
        }
    }

    pub(crate) fn new_v2(number: usize) -> Self {
        let (secret, link_numbers) = (format!("{number:0>22}"), BTreeMap::new());
        let v2 = Some(Protocol2State { secret, seq: 0, welcomed: 0, moves: 0, link_numbers });
        Self { v2, ..Self::new(number, true) }
    }

    /// Gives a protocol 2 client new ports.
    pub(crate) fn change_sockets(&mut self) {
        let Some(v2) = &mut self.v2 else { return };
        v2.moves += 1;
        let at = |port| {
            let text = format!("{}:{}", self.head.endpoint().ip, port + v2.moves);
            Socket::parse(&text).expect("a socket")
        };
        (self.head, self.tail) = (at(2000), at(1000));
    }

    /// Returns the client's protocol 2 CONNECT with this `seq`, and its IDENTIFY.
    pub(crate) fn v2_connect(&self, seq: u64) -> String {
        identified(&self.connect_fields(seq))
    }

    /// Returns the fields of the client's protocol 2 CONNECT, for a caller that changes some.
    pub(crate) fn connect_fields(&self, seq: u64) -> Value {
        let (head, tail) = (self.head.to_string(), self.tail.to_string());
        let secret = &self.v2.as_ref().expect("it speaks protocol 2").secret;
        let caps: &[&str] = if self.number.is_multiple_of(3) { &[] } else { &["probe"] };
        json!({
            "msg": "CONNECT", "head": head, "tail": tail, "v": 2, "secret": secret, "seq": seq,
            "name": self.number.to_string(), "caps": caps,
        })
    }

    /// Returns the partner that the service last gave a socket.
    pub(crate) fn partner_mut(&mut self, part: Part) -> &mut Option<Endpoint> {
        match part {
            Part::Head => &mut self.told_head,
            Part::Tail => &mut self.told_tail,
        }
    }

    /// Returns the link number in the latest protocol 2 update for a socket.
    pub(crate) fn link_number(&self, part: Part) -> Option<u64> {
        self.v2.as_ref()?.link_numbers.get(&part).copied()
    }

    pub(crate) fn socket(&self, part: Part) -> &Socket {
        match part {
            Part::Head => &self.head,
            Part::Tail => &self.tail,
        }
    }

    /// Whether the client has an unanswered request for the socket `part`.
    pub(crate) fn is_asking(&self, part: Part) -> bool {
        self.requests.iter().any(|request| request.covers(part))
    }

    /// Whether both of the client's sockets have a partner.
    pub(crate) fn knows_both(&self) -> bool {
        self.told_head.is_some() && self.told_tail.is_some()
    }

    pub(crate) fn owns(&self, endpoint: Endpoint) -> bool {
        self.head.endpoint() == endpoint || self.tail.endpoint() == endpoint
    }

    /// Returns the IP address that the client connects from.
    pub(crate) fn source(&self) -> IpAddr {
        let number = u32::try_from(self.number).expect("few people");
        IpAddr::V4(Ipv4Addr::from(0x0a00_0001 + number))
    }

    /// Returns the server that a legacy request goes to, and the request's text.
    pub(crate) fn legacy_request(&self, request: &Request) -> (Protocol, String) {
        match request {
            Request::Impostor | Request::Session => unreachable!("by protocol 2"),
            Request::Connect => {
                let (head, tail) = (&self.head, &self.tail);
                let text = format!(r#"{{"msg":"CONNECT","head":"{head}","tail":"{tail}"}}"#);
                (Protocol::Chain, text)
            }
            Request::Repair(part, id) => {
                let (id, ip) = (&id.0, self.socket(*part));
                let text = format!(r#"{{"msg":"RECONNECT","id":"{id}","ip":"{ip}"}}"#);
                (Protocol::Repair, text)
            }
        }
    }
}
