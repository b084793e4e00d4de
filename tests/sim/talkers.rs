//! What the simulated protocol 2 clients do. Each keeps a session with some instance, opens a new
//! connection when the old connection is lost or slow, and follows the service's updates.

use std::time::Duration;

use emnetchain::{
    ids::{ChainName, Endpoint, Part, Socket},
    limits::MOVE_WITHIN,
    server::{Protocol, hash_of},
};
use serde_json::{Value, json};

use crate::{
    links::Links,
    people::{Ask, Connection, Person},
    world::{Event, World},
};

/// The range of a slow CONNECT's delay, in milliseconds. It lets newer CONNECTs overtake it.
const SLOW_MS: (u64, u64) = (300, 2_500);

const LEAVE: &str = "{\"msg\":\"LEAVE\"}\n";
const PING: &str = "{\"msg\":\"PING\"}\n";

impl World {
    /// Connects a protocol 2 client to a random instance, and sends a CONNECT with the next `seq`.
    /// Sometimes the client changes its sockets first.
    pub(crate) fn sign_in(&mut self, number: usize) {
        let instance = self.any_instance();
        let source = self.people[number].source();
        let Some((connection, visit)) = self.visit(instance, Protocol::Chain, source) else {
            return self.plan(20, 600, Event::Knock(number, Ask::Talk));
        };
        let person = &mut self.people[number];
        if self.chance.percent(8) {
            person.move_on();
        }
        let sockets = [&person.tail, &person.head].map(ToString::to_string);
        let talker = person.talker.as_mut().expect("it speaks protocol 2");
        talker.seq += 1;
        let (seq, secret) = (talker.seq, talker.secret.clone());
        self.links.connects(number, seq, sockets);
        if self.chance.percent(20) {
            visit.slow_down(Duration::from_millis(self.chance.between(SLOW_MS.0, SLOW_MS.1)));
            self.plan(50, 300, Event::Knock(number, Ask::Talk));
        }
        visit.say(self.people[number].sign_in(&secret, seq));
        self.oracle.note(format!("{number} signs in, {seq}, over {connection} at {instance:?}"));
        let talk = Connection { seq, ..Connection::new(number, Ask::Talk, visit) };
        self.connections.insert(connection, talk);
    }

    /// Sends an impostor's CONNECT from another address (P5). It claims the sockets of a linked
    /// client, with a wrong secret whose hash has the same first byte as that of the client's
    /// secret.
    fn guess(&mut self, number: usize) {
        let (instance, source) = (self.any_instance(), [10, 8, 8, 8].into());
        let Some((connection, visit)) = self.visit(instance, Protocol::Chain, source) else {
            return;
        };
        let person = &self.people[number];
        let talker = person.talker.as_ref().expect("it speaks protocol 2");
        let begins = |secret: &str| hash_of(&ChainName::default(), secret).0[0];
        let others = (0_u32..).map(|n| format!("{n:x>22}"));
        let secret = others.into_iter().find(|other| begins(other) == begins(&talker.secret));
        let seq = talker.seq;
        visit.say(person.sign_in(&secret.expect("one of 256 does"), seq + 1));
        self.oracle.note(format!("another one says that it is {number}, over {connection}"));
        let guess = Connection { seq, ..Connection::new(number, Ask::Guess, visit) };
        self.connections.insert(connection, guess);
    }

    /// Handles a message that arrives on a protocol 2 connection.
    pub(crate) fn hear_news(&mut self, number: u64, message: &Value) {
        let connection = &self.connections[&number];
        let (person, seq) = (connection.person, connection.seq);
        if connection.ask == Ask::Guess {
            // The impostor may have the sockets if their client has left or changed them meanwhile.
            let Person { alive, talker, .. } = &self.people[person];
            let is_there = *alive && talker.as_ref().is_some_and(|talker| talker.seq == seq);
            if message["msg"] == "WELCOME" && !is_there {
                return connection.visit.say(LEAVE.to_owned());
            }
            return Links::guesses(message).unwrap_or_else(|wrong| self.oracle.fail(wrong));
        }
        if let Err(wrong) = self.links.hears(person, seq, message) {
            return self.oracle.fail(wrong);
        }
        match message["msg"].as_str() {
            Some("CONNECT" | "NONE") => self.hear_word(person, message),
            Some("WELCOME") => {
                let talker = self.people[person].talker.as_mut().expect("it speaks protocol 2");
                talker.welcomed = talker.welcomed.max(seq);
            }
            Some("MOVE") => {
                let within = u64::try_from(MOVE_WITHIN.as_millis()).expect("a few seconds");
                self.plan(0, within, Event::Knock(person, Ask::Talk));
            }
            Some("PROBE") => self.connections[&number].visit.say(PING.to_owned()),
            Some("PONG") => {
                self.connections.get_mut(&number).expect("just seen").has_pinged = false;
            }
            _ => {}
        }
    }

    /// Handles an update for a client's socket. An update with a lower link number than the client
    /// has seen is stale, and is ignored.
    fn hear_word(&mut self, number: usize, message: &Value) {
        let part = if message["part"] == "head" { Part::Head } else { Part::Tail };
        let link = message["link"].as_u64().expect("each word has one");
        let talker = self.people[number].talker.as_mut().expect("it speaks protocol 2");
        if talker.words.get(&part).is_some_and(|known| link < *known) {
            return;
        }
        talker.words.insert(part, link);
        match message["ip"].as_str().and_then(Socket::parse) {
            Some(ip) => self.learn(number, part, ip.endpoint()),
            None => *self.people[number].told(part) = None,
        }
    }

    /// Returns the newest connection of a protocol 2 client, and its number.
    fn talk_of(&mut self, number: usize) -> Option<(u64, &mut Connection)> {
        let its = self
            .connections
            .iter_mut()
            .filter(|(_, connection)| connection.person == number && connection.ask == Ask::Talk);
        its.map(|(id, connection)| (*id, connection)).max_by_key(|(_, talk)| talk.seq)
    }

    /// Sends LOST for a socket's partner. A client without a connection tries again later.
    pub(crate) fn say_lost(&mut self, number: usize, part: Part, lost: Endpoint) {
        let link = self.people[number].word(part).expect("it was told a partner");
        let Some((_, talk)) = self.talk_of(number) else {
            return self.plan(200, 1_000, Event::Miss(number, part, lost));
        };
        let message = json!({"msg": "LOST", "part": part.as_str(), "link": link});
        talk.visit.say(format!("{message}\n"));
        self.links.loses(link);
        self.oracle.note(format!("{number} says {message}"));
        *self.people[number].told(part) = None;
    }

    /// Sends LEAVE for a protocol 2 client, and returns the connection that carries it.
    pub(crate) fn leave(&mut self, number: usize) -> Option<u64> {
        let (id, talk) = self.talk_of(number)?;
        talk.visit.say(LEAVE.to_owned());
        self.links.leaves(number);
        self.oracle.note(format!("{number} leaves"));
        Some(id)
    }

    /// Sends a protocol 2 client's PING, or reconnects if the previous PING is still unanswered.
    /// Sometimes it also starts an impostor for this client.
    pub(crate) fn ping(&mut self, number: usize) {
        let Some((id, talk)) = self.talk_of(number) else { return };
        if talk.has_pinged {
            self.lose(id);
        } else {
            talk.has_pinged = true;
            talk.visit.say(PING.to_owned());
        }
        let person = &self.people[number];
        let is_in = person.talker.as_ref().is_some_and(|talker| talker.welcomed == talker.seq);
        if is_in && person.knows_both() && self.chance.percent(20) {
            self.guess(number);
        }
    }
}
