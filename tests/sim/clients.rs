//! What the simulated clients do: they join the chain, send requests, read answers, die, and notice
//! that a partner is gone. `protocol_2.rs` adds the parts that only protocol 2 clients have.

use std::{net::IpAddr, time::Duration};

use emnetchain::{
    ids::{Endpoint, InstanceId, Part, RepairId, Socket},
    server::Protocol,
};
use serde_json::{Deserializer, Value};

use crate::{
    people::{Ask, Connection, Person},
    visit::Visit,
    world::{Event, World},
};

/// New clients are added until this many are alive.
const POPULATION: usize = 9;

/// How many link checks in a row may find a repair unanswered before the client joins again. If
/// both of its connections broke, the service may have removed it from the chain.
const WAITS_MAX: u32 = 3;

/// The limit on clients in one run, dead clients included. It keeps a run short.
const PEOPLE_MAX: usize = 40;

impl World {
    /// Adds a client if there is room for it, and schedules the next arrival.
    pub(crate) fn join(&mut self) {
        if !self.is_wild {
            return;
        }
        self.plan(50, 500, Event::Join);
        let living = self.people.iter().filter(|person| person.alive).count();
        if living >= POPULATION || self.people.len() >= PEOPLE_MAX {
            return;
        }
        let number = self.people.len();
        if self.chance.percent(15) {
            // Two unknown sockets (of no chain) that ask for each other with the same repair id.
            let id = RepairId(format!("pair {number}").into());
            for number in [number, number + 1] {
                let ask = Ask::Repair(Part::Head, id.clone());
                self.people.push(Person::new(number, false));
                self.people[number].asks.push(ask.clone());
                self.plan(1, 8_000, Event::Knock(number, ask));
            }
            return;
        }
        let talks = self.chance.percent(50);
        self.people.push(if talks { Person::talker(number) } else { Person::new(number, true) });
        self.ask(number, if talks { Ask::Talk } else { Ask::Connect });
        self.plan(3_000, 9_000, Event::Review(number));
    }

    /// Records a new request of a client, and sends it.
    fn ask(&mut self, person: usize, ask: Ask) {
        self.people[person].asks.push(ask.clone());
        self.knock(person, ask);
    }

    /// Stops retrying a request, because it needs no further answer.
    fn finish(&mut self, person: usize, ask: &Ask) {
        self.people[person].asks.retain(|other| other != ask);
    }

    /// Sends a request to a random instance, unless the client has died or got its answer.
    pub(crate) fn knock(&mut self, person: usize, ask: Ask) {
        if !self.people[person].alive || !self.people[person].asks.contains(&ask) {
            return;
        }
        if ask == Ask::Talk {
            return self.sign_in(person);
        }
        let instance = self.any_instance();
        self.send_request(person, ask, instance);
    }

    /// Records a new request of a legacy client, and sends it to `instance`. Retries go to any
    /// instance.
    pub(crate) fn ask_at(&mut self, person: usize, ask: Ask, instance: InstanceId) {
        self.people[person].asks.push(ask.clone());
        self.send_request(person, ask, instance);
    }

    fn send_request(&mut self, person: usize, ask: Ask, instance: InstanceId) {
        let (protocol, text) = self.people[person].request(&ask);
        let source = self.people[person].source();
        let Some((number, visit)) = self.visit(instance, protocol, source) else {
            return self.plan(20, 600, Event::Knock(person, ask));
        };
        visit.say(text);
        if self.chance.percent(20) {
            self.plan(0, 100, Event::HalfClose(number));
        }
        if self.instances[&instance].is_paused() {
            // The client times out and retries; its request stays in the instance's socket.
            self.plan(200, 2_000, Event::Lose(number));
        }
        self.oracle.note(format!("{person} asks {ask:?} over {number} at {instance:?}"));
        self.connections.insert(number, Connection::new(person, ask, visit));
    }

    /// Opens a client connection to an instance, and returns its number and the client's end.
    /// Returns `None` if the instance does not accept clients.
    pub(crate) fn visit(
        &mut self,
        instance: InstanceId,
        protocol: Protocol,
        source: IpAddr,
    ) -> Option<(u64, Visit)> {
        self.events += 1;
        let number = self.events;
        let delays = [(); 2].map(|()| Duration::from_millis(self.chance.between(1, 30)));
        let visit = self.instances[&instance].enter(protocol, source, number, delays)?;
        Some((number, visit))
    }

    pub(crate) fn half_close(&self, number: u64) {
        if let Some(connection) = self.connections.get(&number) {
            connection.visit.half_close();
        }
    }

    /// Handles bytes that arrive at a client on connection `number`.
    pub(crate) fn hear(&mut self, number: u64, bytes: &[u8]) {
        if self.heard_by_prober(number, bytes) {
            return;
        }
        let Some(connection) = self.connections.get_mut(&number) else { return };
        connection.heard.extend_from_slice(bytes);
        let mut messages = Deserializer::from_slice(&connection.heard).into_iter::<Value>();
        let whole: Vec<Value> = messages.by_ref().map_while(Result::ok).collect();
        let read = messages.byte_offset();
        connection.heard.drain(..read);
        let (person, ask) = (connection.person, connection.ask.clone());
        for message in whole {
            self.oracle.note(format!("{person} hears {message} over {number}"));
            match ask {
                Ask::Connect | Ask::Repair(..) => self.hear_message(person, &ask, &message),
                Ask::Guess | Ask::Talk => self.hear_news(number, &message),
            }
        }
    }

    fn hear_message(&mut self, number: usize, ask: &Ask, message: &Value) {
        let part = match (message["part"].as_str(), ask) {
            (Some("head"), Ask::Connect) => Part::Head,
            (Some("tail"), Ask::Connect) => Part::Tail,
            (None, Ask::Repair(part, _)) => *part,
            _ => return self.oracle.fail(format!("S9: an answer to no request: {message}")),
        };
        let ip = message["ip"].as_str().and_then(Socket::parse);
        let Some(ip) = ip.map(|ip| ip.endpoint()) else {
            return self.oracle.fail(format!("S9: an answer without a socket: {message}"));
        };
        self.learn(number, part, ip);
        let person = &self.people[number];
        if person.knows_both() || matches!(ask, Ask::Repair(..)) {
            self.finish(number, ask);
        }
    }

    /// Records the partner that a client's socket was given. If that partner is dead, the client
    /// notices within 2 s.
    pub(crate) fn learn(&mut self, number: usize, part: Part, ip: Endpoint) {
        *self.people[number].told(part) = Some(ip);
        self.people[number].doubts.retain(|doubted| *doubted != part);
        if self.people.iter().any(|other| !other.alive && other.owns(ip)) {
            self.plan(100, 2_000, Event::Miss(number, part, ip));
        }
    }

    /// Handles a client's discovery that a connection is closed or broken. The client retries if it
    /// still needs an answer.
    pub(crate) fn lose(&mut self, number: u64) {
        if self.lost_by_prober(number) {
            return;
        }
        let Some(Connection { person, ask, visit, seq, .. }) = self.connections.remove(&number)
        else {
            return;
        };
        visit.close();
        if ask == Ask::Guess {
            return;
        }
        if ask == Ask::Connect && self.people[person].knows_both() {
            return self.finish(person, &ask);
        }
        // Do not retry if a newer connection has replaced this connection. An older connection does
        // not count, because it may have announced sockets that the client no longer has.
        let mut others = self.connections.values();
        if !others.any(|other| other.person == person && other.ask == ask && other.seq >= seq) {
            self.plan(20, 1_500, Event::Knock(person, ask));
        }
    }

    /// Breaks a random client connection.
    pub(crate) fn break_one(&mut self) {
        self.plan(50, 1_500, Event::Break);
        let numbers: Vec<u64> = self.connections.keys().copied().collect();
        if !self.is_wild || numbers.is_empty() {
            return;
        }
        let number = self.chance.pick(&numbers);
        // The instance notices at once, and the client up to 3 s later.
        self.plan(1, 3_000, Event::Lose(number));
        self.connections[&number].visit.breaks_there();
    }

    /// Kills a random client. A protocol 2 client sends LEAVE first in half of the cases.
    pub(crate) fn die(&mut self) {
        if !self.is_wild {
            return;
        }
        self.plan(300, 3_000, Event::Die);
        let living: Vec<usize> =
            self.people.iter().filter(|p| p.alive && p.is_client).map(|p| p.number).collect();
        if living.len() < 3 {
            return;
        }
        let number = self.chance.pick(&living);
        let leaving = if self.chance.percent(50) { self.leave(number) } else { None };
        self.people[number].alive = false;
        self.oracle.note(format!("{number} is dead"));
        let its = self.connections.iter().filter(|(_, connection)| connection.person == number);
        let its = its.map(|(id, _)| *id).filter(|id| Some(*id) != leaving).collect::<Vec<_>>();
        for connection in its {
            let connection = self.connections.remove(&connection).expect("it is one of them");
            match self.chance.percent(50) {
                true => connection.visit.die(),
                false => connection.visit.breaks_there(), // the client's machine is gone
            }
        }
        let dead = self.people[number].clone();
        for person in self.people.clone() {
            for (part, told) in [(Part::Head, person.told_head), (Part::Tail, person.told_tail)] {
                if let Some(lost) = told.filter(|told| dead.owns(*told)) {
                    self.plan(100, 3_000, Event::Miss(person.number, part, lost));
                }
            }
        }
    }

    /// A client notices that its partner `lost` does not answer, and reports it.
    pub(crate) fn miss(&mut self, number: usize, part: Part, lost: Endpoint) {
        if !self.people[number].alive || *self.people[number].told(part) != Some(lost) {
            return;
        }
        if self.people[number].talker.is_some() {
            return self.say_lost(number, part, lost);
        }
        *self.people[number].told(part) = None;
        let repairs = |ask: &Ask| matches!(ask, Ask::Repair(of, _) if *of == part);
        if self.people[number].asks.iter().any(repairs) {
            return;
        }
        // The two sides of a gap either use the same repair id, which the departing client gave
        // them, or each invents an id.
        let me = self.people[number].socket(part).endpoint();
        let knew_me = self.people.iter().any(|other| {
            let told =
                if other.head.endpoint() == lost { other.told_head } else { other.told_tail };
            other.owns(lost) && told == Some(me)
        });
        let id = match knew_me && self.has_common_ids && self.chance.percent(60) {
            true => format!("gap {}", lost.ip),
            false => format!("own {number} {}", self.events),
        };
        self.ask(number, Ask::Repair(part, RepairId(id.into())));
    }

    /// Closes all connections of a client, which then starts over with a CONNECT.
    fn join_again(&mut self, number: usize) {
        let its = self.connections.iter().filter(|(_, connection)| connection.person == number);
        for connection in its.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.connections.remove(&connection).into_iter().for_each(|old| old.visit.close());
        }
        let person = &mut self.people[number];
        (person.asks, person.waits) = (vec![Ask::Connect], 0);
        // The client ignores its partners until the service answers it again. So a partner that
        // still counts on this client notices the silence, and asks for a repair too.
        (person.told_head, person.told_tail) = (None, None);
        self.plan(100, 500, Event::Knock(number, Ask::Connect));
    }

    /// A client's periodic check of both its links. It reports a partner that fails two checks in a
    /// row, by being dead or by having another partner.
    pub(crate) fn review(&mut self, number: usize) {
        if !self.people[number].alive {
            return;
        }
        self.plan(3_000, 6_000, Event::Review(number));
        self.ping(number);
        let person = &mut self.people[number];
        let repairs = person.asks.iter().any(|ask| matches!(ask, Ask::Repair(..)));
        person.waits = if repairs { person.waits + 1 } else { 0 };
        if person.waits > WAITS_MAX {
            return self.join_again(number);
        }
        for part in [Part::Tail, Part::Head] {
            let me = self.people[number].clone();
            let told = self.people[number].told(part).to_owned();
            let Some(ip) = told else {
                if !me.is_asking(part) {
                    return self.ask(number, Ask::Connect);
                }
                continue;
            };
            let mut others = self.people.iter().filter(|other| other.owns(ip));
            let listens = others.any(|other| {
                let its =
                    if other.head.endpoint() == ip { other.told_head } else { other.told_tail };
                other.alive && its == Some(me.socket(part).endpoint())
            });
            let doubts = &mut self.people[number].doubts;
            let was_in_doubt = doubts.contains(&part);
            doubts.retain(|doubted| *doubted != part);
            if !listens && was_in_doubt {
                return self.miss(number, part, ip);
            }
            if !listens {
                doubts.push(part);
            }
        }
    }
}
