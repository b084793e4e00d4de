//! What clients of protocol 2 say and are told of their links, held against what
//! `proto-docs/protocol/protocol-2.md` promises them. The names are those of
//! `proto-docs/internals/simulation.md`.
//!
//! Words are taken in as clients hear them. Over several connections that need not be the order in
//! which they were said, so it is their numbers that count. Every cause is taken in before it is on
//! its way, so it is known before its effect.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// The sockets of a client, as messages call them, in the order in which it is told of them.
const PARTS: [&str; 2] = ["tail", "head"];

/// What a number stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Meaning {
    /// These two sockets are linked.
    Link([String; 2]),
    /// This socket of this client has no partner, for this reason; it may move meanwhile.
    Alone(usize, usize, String),
}

/// One CONNECT, and what came of it.
#[derive(Debug)]
struct Dial {
    sockets: [String; 2],
    /// The client as the service calls it.
    node: Option<String>,
    /// The first and the last number that each socket was told.
    told: [Option<(u64, u64)>; 2],
    /// How many words of the present state have followed WELCOME.
    state: usize,
}

/// What all clients of protocol 2 said and were told. The test numbers them.
#[derive(Debug, Default)]
pub struct Links {
    /// By client and `seq`.
    dials: BTreeMap<(usize, u64), Dial>,
    /// The sockets that clients have now.
    owners: BTreeMap<String, usize>,
    /// The client that has a place.
    places: BTreeMap<String, usize>,
    numbers: BTreeMap<u64, Meaning>,
    /// The numbers that were told of a socket, to its client or to a partner.
    of_socket: BTreeMap<String, BTreeSet<u64>>,
    /// The links of which a client said that its partner does not answer.
    lost: BTreeSet<u64>,
    /// Clients of which the newest connection was taken over.
    ousted: BTreeSet<usize>,
}

fn require(holds: bool, promise: &str, what: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(format!("{promise}: {}", what())) }
}

impl Links {
    /// A client is about to say CONNECT, with its tail and its head.
    pub fn connects(&mut self, client: usize, seq: u64, sockets: [String; 2]) {
        self.leaves(client);
        self.owners.extend(sockets.iter().map(|socket| (socket.clone(), client)));
        let dial = Dial { sockets, node: None, told: [None; 2], state: 0 };
        self.dials.insert((client, seq), dial);
    }

    /// A client is about to say that its partner of this link does not answer.
    pub fn loses(&mut self, link: u64) {
        self.lost.insert(link);
    }

    /// A client is about to say LEAVE, or uses its sockets no more.
    pub fn leaves(&mut self, client: usize) {
        let last = self.dials_of(client).next_back().map(|(_, last)| last.sockets.clone());
        for socket in last.into_iter().flatten() {
            self.owners.remove(&socket);
        }
    }

    /// A client hears a message, over the connection on which it said CONNECT with this `seq`.
    ///
    /// # Errors
    /// The promise that is broken.
    pub fn hears(&mut self, client: usize, seq: u64, message: &Value) -> Result<(), String> {
        let text = |field: &str| message[field].as_str().unwrap_or_default().to_owned();
        let (part, link) = (text("part"), message["link"].as_u64().unwrap_or_default());
        let part = PARTS.iter().position(|name| *name == part).unwrap_or_default();
        let socket = self.dials[&(client, seq)].sockets[part].clone();
        let judged = match message["msg"].as_str() {
            Some("WELCOME") => self.welcomed(client, seq, text("node")),
            Some("CONNECT") => {
                let mut ends = [socket, text("ip")];
                ends.sort();
                self.told((client, seq), part, link, Meaning::Link(ends))
            }
            Some("NONE") => {
                self.told((client, seq), part, link, Meaning::Alone(client, part, text("why")))
            }
            Some("SUSPECT") => {
                let last = self.dials[&(client, seq)].told[part].map(|(_, last)| last);
                let is_link = matches!(self.numbers.get(&link), Some(Meaning::Link(_)));
                require(is_link && last == Some(link), "P2: a number is one link", || {
                    format!("SUSPECT names another than {last:?}")
                })
            }
            Some("ERROR") if message["code"] == "TAKEN_OVER" => {
                let newest = self.dials_of(client).next_back().map(|(newest, _)| newest);
                if newest == Some(seq) {
                    self.ousted.insert(client); // judged when it is clear by whose CONNECT
                }
                Ok(())
            }
            _ => Ok(()),
        };
        judged.map_err(|wrong| format!("{wrong}: client {client}, seq {seq}: {message}"))
    }

    /// A program that has no client's secret hears a message. It has said CONNECT with the sockets
    /// of a client that is there.
    ///
    /// # Errors
    /// The promise that is broken.
    pub fn guesses(message: &Value) -> Result<(), String> {
        let is_in = message["msg"] == "WELCOME";
        require(!is_in, "P5: a wrong secret never gets a place", || message.to_string())
    }

    fn dials_of(&self, client: usize) -> impl DoubleEndedIterator<Item = (u64, &Dial)> {
        let its = self.dials.range((client, 0)..(client + 1, 0));
        its.map(|((_, seq), dial)| (*seq, dial))
    }

    fn welcomed(&mut self, client: usize, seq: u64, node: String) -> Result<(), String> {
        let owner = *self.places.entry(node.clone()).or_insert(client);
        require(owner == client, "P5: a wrong secret never gets a place", || {
            format!("{node} is client {owner}")
        })?;
        require(!self.ousted.contains(&client), "P4: a stale seq changes nothing", || {
            "its newest connection was taken over".to_owned()
        })?;
        let dial = self.dials.get_mut(&(client, seq)).expect("it has said CONNECT");
        (dial.node, dial.state) = (Some(node), 0);
        Ok(())
    }

    /// A client is told what a socket of it is.
    fn told(
        &mut self,
        (client, seq): (usize, u64),
        part: usize,
        number: u64,
        meaning: Meaning,
    ) -> Result<(), String> {
        let dial = &self.dials[&(client, seq)];
        require(
            dial.node.is_some() && (dial.state >= PARTS.len() || dial.state == part),
            "P6: the present state follows WELCOME",
            || format!("{} is told as number {}", PARTS[part], dial.state),
        )?;
        for (other, its) in self.dials_of(client).filter(|(_, its)| its.node == dial.node) {
            let Some((first, last)) = its.told[part] else { continue };
            if other <= seq {
                require(last <= number, "P1: the numbers of links rise", || {
                    format!("{last} came before")
                })?;
            } else {
                require(number <= first, "P4: a stale seq changes nothing", || {
                    format!("seq {other} was told {first}")
                })?;
            }
        }
        let known = self.numbers.entry(number).or_insert_with(|| meaning.clone());
        require(*known == meaning, "P2: a number is one link", || format!("it was {known:?}"))?;
        let sockets = match &meaning {
            Meaning::Link(ends) => &ends[..],
            Meaning::Alone(..) => &self.dials[&(client, seq)].sockets[part..=part],
        };
        for socket in sockets {
            let numbers = self.of_socket.entry(socket.clone()).or_default();
            let before = numbers.range(..number).next_back().copied();
            numbers.insert(number);
            let stands = before.filter(|before| !self.may_be_over(*before));
            require(stands.is_none(), "P3: SUSPECT tears no link", || {
                format!("neither end gave up {stands:?} of {socket}")
            })?;
        }
        let dial = self.dials.get_mut(&(client, seq)).expect("it has said CONNECT");
        dial.state += 1;
        let first = dial.told[part].map_or(number, |(first, _)| first);
        dial.told[part] = Some((first, number));
        Ok(())
    }

    /// Whether something was said that ends what this number stands for. A link between two clients
    /// of protocol 2 ends when one of them says LOST, leaves, or has other sockets.
    fn may_be_over(&self, number: u64) -> bool {
        let Some(Meaning::Link(ends)) = self.numbers.get(&number) else { return true };
        self.lost.contains(&number) || !ends.iter().all(|end| self.owners.contains_key(end))
    }
}
