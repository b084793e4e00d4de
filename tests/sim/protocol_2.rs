//! What the simulated protocol 2 clients do. Each keeps a session with some instance, opens a new
//! connection when the old connection is lost or slow, and follows the service's updates.

use std::time::Duration;

use emnetchain_common::base::{
    ids::{ChainName, Endpoint, Part, Socket},
    limits::MOVE_WITHIN,
};
use emnetchain_service::server::{Protocol, hash_of};
use emnetchain_test_support::identity::identified;
use serde_json::{Value, json};

use crate::{
    links::Links,
    sim_client::{Connection, Request, SimClient},
    world::{Event, World},
};

/// The range of a slow CONNECT's delay in ms, which is long enough for newer CONNECTs to overtake.
const SLOW_MS: (u64, u64) = (300, 2_500);

/// The room of the impostors, where their short stays break no link of the other clients.
const IMPOSTORS: &str = "impostors";

const LEAVE: &str = "{\"msg\":\"LEAVE\"}\n";
const PING: &str = "{\"msg\":\"PING\"}\n";

impl World {
    /// Connects a protocol 2 client to a random instance, and sends a CONNECT with the next `seq`.
    /// Sometimes the client changes its sockets first.
    pub(crate) fn connect_v2(&mut self, number: usize) {
        let instance = self.any_instance();
        let source = self.clients[number].source();
        let Some((connection, stream)) = self.open_connection(instance, Protocol::Chain, source)
        else {
            return self.schedule(20, 600, Event::SendRequest(number, Request::Session));
        };
        let client = &mut self.clients[number];
        if self.rng.percent(8) {
            client.change_sockets();
        }
        let sockets = [&client.tail, &client.head].map(ToString::to_string);
        let v2 = client.v2.as_mut().expect("it speaks protocol 2");
        v2.seq += 1;
        let seq = v2.seq;
        self.links.connects(number, seq, sockets);
        if self.rng.percent(20) {
            stream.slow_down(Duration::from_millis(self.rng.between(SLOW_MS.0, SLOW_MS.1)));
            self.schedule(50, 300, Event::SendRequest(number, Request::Session));
        }
        stream.send(self.clients[number].v2_connect(seq));
        self.oracle.note(format!("{number} signs in, {seq}, over {connection} at {instance:?}"));
        let session = Connection { seq, ..Connection::new(number, Request::Session, stream) };
        self.connections.insert(connection, session);
    }

    /// Sends an impostor's CONNECT from another address (P5). The impostor claims a linked client's
    /// sockets with a wrong secret. The hashes of the two secrets share their first byte.
    fn start_impostor(&mut self, number: usize) {
        let (instance, source) = (self.any_instance(), [10, 8, 8, 8].into());
        let Some((connection, stream)) = self.open_connection(instance, Protocol::Chain, source)
        else {
            return;
        };
        let client = &self.clients[number];
        let v2 = client.v2.as_ref().expect("it speaks protocol 2");
        let begins = |room: &str, secret: &str| hash_of(&ChainName(room.into()), secret).0[0];
        let mut others = (0_u32..).map(|n| format!("{n:x>22}"));
        let secret = others.find(|other| begins(IMPOSTORS, other) == begins("", &v2.secret));
        let (seq, mut connect) = (v2.seq, client.connect_fields(v2.seq + 1));
        connect["secret"] = json!(secret.expect("one of 256 does"));
        connect["chain"] = json!(IMPOSTORS);
        stream.send(identified(&connect));
        self.oracle.note(format!("another one says that it is {number}, over {connection}"));
        let impostor = Connection { seq, ..Connection::new(number, Request::Impostor, stream) };
        self.connections.insert(connection, impostor);
    }

    /// Handles a message that arrives on a protocol 2 connection.
    pub(crate) fn receive_v2(&mut self, number: u64, message: &Value) {
        let connection = &self.connections[&number];
        let (client, seq) = (connection.client, connection.seq);
        if connection.request == Request::Impostor {
            return self.receive_at_impostor(number, message);
        }
        if let Err(wrong) = self.links.hears(client, seq, message) {
            return self.oracle.fail(wrong);
        }
        match message["msg"].as_str() {
            Some("CONNECT" | "NONE") => self.receive_link_update(client, message),
            Some("WELCOME") => {
                let v2 = self.clients[client].v2.as_mut().expect("it speaks protocol 2");
                v2.welcomed = v2.welcomed.max(seq);
            }
            Some("MOVE") => {
                let within = u64::try_from(MOVE_WITHIN.as_millis()).expect("a few seconds");
                self.schedule(0, within, Event::SendRequest(client, Request::Session));
            }
            Some("PROBE") => self.connections[&number].stream.send(PING.to_owned()),
            Some("PONG") => {
                self.connections.get_mut(&number).expect("just seen").has_pinged = false;
            }
            _ => {}
        }
    }

    /// Checks an impostor's WELCOME, and lets the impostor leave. It must have joined as a new
    /// client, with placeholders instead of the sockets that it has claimed.
    fn receive_at_impostor(&self, number: u64, message: &Value) {
        if message["msg"] != "WELCOME" {
            return;
        }
        let Connection { client, seq, stream, .. } = &self.connections[&number];
        let SimClient { alive, v2, head, tail, .. } = &self.clients[*client];
        // The impostor may get the sockets if their owner has since died or reconnected.
        let is_there = *alive && v2.as_ref().is_some_and(|v2| v2.seq == *seq);
        let holder = |socket: &Socket| self.oracle.read(|it| it.find(socket.endpoint()));
        let holders = [head, tail].into_iter().filter(|_| is_there).filter_map(holder);
        let holders = Vec::from_iter(holders.map(|(client, _)| format!("n{}", client.0)));
        self.links.guesses(message, &holders).unwrap_or_else(|wrong| self.oracle.fail(wrong));
        stream.send(LEAVE.to_owned());
    }

    /// Handles an update for a client's socket. An update with a lower link number than the client
    /// has seen is stale, and is ignored.
    fn receive_link_update(&mut self, number: usize, message: &Value) {
        let part = if message["part"] == "head" { Part::Head } else { Part::Tail };
        let link = message["link"].as_u64().expect("each word has one");
        let v2 = self.clients[number].v2.as_mut().expect("it speaks protocol 2");
        if v2.link_numbers.get(&part).is_some_and(|known| link < *known) {
            return;
        }
        v2.link_numbers.insert(part, link);
        match message["ip"].as_str().and_then(Socket::parse) {
            Some(ip) => self.set_partner(number, part, ip.endpoint()),
            None => *self.clients[number].partner_mut(part) = None,
        }
    }

    /// Returns the newest connection of a protocol 2 client, and its number.
    fn newest_session(&mut self, number: usize) -> Option<(u64, &mut Connection)> {
        let its = self.connections.iter_mut().filter(|(_, connection)| {
            connection.client == number && connection.request == Request::Session
        });
        its.map(|(id, connection)| (*id, connection)).max_by_key(|(_, session)| session.seq)
    }

    /// Sends LOST for a socket's partner. A client without a connection tries again later.
    pub(crate) fn send_lost(&mut self, number: usize, part: Part, lost: Endpoint) {
        let link = self.clients[number].link_number(part).expect("it was told a partner");
        let Some((_, session)) = self.newest_session(number) else {
            return self.schedule(200, 1_000, Event::PartnerLost(number, part, lost));
        };
        let message = json!({"msg": "LOST", "part": part.as_str(), "link": link});
        session.stream.send(format!("{message}\n"));
        self.links.loses(link);
        self.oracle.note(format!("{number} says {message}"));
        *self.clients[number].partner_mut(part) = None;
    }

    /// Sends LEAVE for a protocol 2 client, and returns the connection that carries it.
    pub(crate) fn leave(&mut self, number: usize) -> Option<u64> {
        let (id, session) = self.newest_session(number)?;
        session.stream.send(LEAVE.to_owned());
        self.links.leaves(number);
        self.oracle.note(format!("{number} leaves"));
        Some(id)
    }

    /// Sends a protocol 2 client's PING, or reconnects if the previous PING is still unanswered.
    /// Sometimes it also starts an impostor for this client.
    pub(crate) fn ping(&mut self, number: usize) {
        let Some((id, session)) = self.newest_session(number) else { return };
        if session.has_pinged {
            self.on_connection_lost(id);
        } else {
            session.has_pinged = true;
            session.stream.send(PING.to_owned());
        }
        let client = &self.clients[number];
        let is_in = client.v2.as_ref().is_some_and(|v2| v2.welcomed == v2.seq);
        if is_in && client.knows_both() && self.rng.percent(20) {
            self.start_impostor(number);
        }
    }
}

#[test]
fn an_impostor_may_join_only_as_a_new_client_without_the_claimed_sockets() {
    let welcome = |node| json!({"msg": "WELCOME", "node": node});
    let mut links = Links::default();
    links.connects(0, 1, ["tail", "head"].map(str::to_owned));
    links.hears(0, 1, &welcome("n1")).unwrap();
    assert_eq!(links.guesses(&welcome("n2"), &["n1".to_owned()]), Ok(()));
    assert!(links.guesses(&welcome("n1"), &[]).is_err(), "it has the client's place");
    assert!(links.guesses(&welcome("n2"), &["n2".to_owned()]).is_err(), "it has its sockets");
}
