//! Checks the link updates that protocol 2 clients get against the promises of
//! `proto-docs/protocol/protocol-2.md`. `proto-docs/internals/simulation.md` lists those properties
//! as P1 to P6.
//!
//! Messages are recorded as clients receive them. Across several connections that need not be the
//! order in which they were sent, so the checks order them by their link numbers. A client's own
//! messages are recorded before they are sent, so a cause is always known before its effect.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// A client's sockets, as messages name them, in the order in which their states follow WELCOME.
const PARTS: [&str; 2] = ["tail", "head"];

/// What a link number stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Meaning {
    /// These two sockets are linked.
    Link([String; 2]),
    /// A socket has no partner. The fields are the client, the socket's index and the reason. The
    /// socket's address is left out, because the client may change it meanwhile.
    Alone(usize, usize, String),
}

/// One CONNECT, and the messages that answered it.
#[derive(Debug)]
struct Connection {
    sockets: [String; 2],
    /// The node id from the WELCOME.
    node: Option<String>,
    /// The first and the last link number that each socket got on this connection.
    told: [Option<(u64, u64)>; 2],
    /// How many updates have followed the WELCOME.
    state: usize,
}

/// The record of all protocol 2 clients' messages. The test identifies each client by a number.
#[derive(Debug, Default)]
pub struct Links {
    /// Every CONNECT, by its client and its `seq`.
    connections: BTreeMap<(usize, u64), Connection>,
    /// The client that currently uses each socket.
    owners: BTreeMap<String, usize>,
    /// The client that got each node id.
    nodes: BTreeMap<String, usize>,
    numbers: BTreeMap<u64, Meaning>,
    /// The link numbers that each socket has had, according to its client or a partner.
    of_socket: BTreeMap<String, BTreeSet<u64>>,
    /// The links that a client has reported with LOST.
    lost: BTreeSet<u64>,
    /// The clients whose newest connection got TAKEN_OVER.
    taken_over: BTreeSet<usize>,
}

fn require(holds: bool, property: &str, what: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(format!("{property}: {}", what())) }
}

impl Links {
    /// Records a CONNECT that a client is about to send. `sockets` are its tail and its head.
    pub fn connects(&mut self, client: usize, seq: u64, sockets: [String; 2]) {
        self.leaves(client);
        self.owners.extend(sockets.iter().map(|socket| (socket.clone(), client)));
        let connection = Connection { sockets, node: None, told: [None; 2], state: 0 };
        self.connections.insert((client, seq), connection);
    }

    /// Records a LOST that a client is about to send for this link.
    pub fn loses(&mut self, link: u64) {
        self.lost.insert(link);
    }

    /// Records that a client is about to send LEAVE, or stops using its sockets.
    pub fn leaves(&mut self, client: usize) {
        let last = self.connections_of(client).next_back().map(|(_, last)| last.sockets.clone());
        for socket in last.into_iter().flatten() {
            self.owners.remove(&socket);
        }
    }

    /// Checks a message that a client receives on the connection of its CONNECT with this `seq`.
    ///
    /// # Errors
    /// The violated property.
    pub fn hears(&mut self, client: usize, seq: u64, message: &Value) -> Result<(), String> {
        let text = |field: &str| message[field].as_str().unwrap_or_default().to_owned();
        let (part, link) = (text("part"), message["link"].as_u64().unwrap_or_default());
        let part = PARTS.iter().position(|name| *name == part).unwrap_or_default();
        let socket = self.connections[&(client, seq)].sockets[part].clone();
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
                let last = self.connections[&(client, seq)].told[part].map(|(_, last)| last);
                let is_link = matches!(self.numbers.get(&link), Some(Meaning::Link(_)));
                require(is_link && last == Some(link), "P2: a number is one link", || {
                    format!("SUSPECT names another than {last:?}")
                })
            }
            Some("ERROR") if message["code"] == "TAKEN_OVER" => {
                let newest = self.connections_of(client).next_back().map(|(newest, _)| newest);
                if newest == Some(seq) {
                    self.taken_over.insert(client); // a later WELCOME for it then violates P4
                }
                Ok(())
            }
            _ => Ok(()),
        };
        judged.map_err(|wrong| format!("{wrong}: client {client}, seq {seq}: {message}"))
    }

    /// Checks the WELCOME of an impostor, which has sent a CONNECT with a live client's sockets but
    /// without its secret. `holders` are the ids of the clients that now have those sockets.
    ///
    /// # Errors
    /// The violated property.
    pub fn guesses(&self, welcome: &Value, holders: &[String]) -> Result<(), String> {
        let is_in = self.nodes.keys().chain(holders).any(|node| welcome["node"] == *node);
        require(!is_in, "P5: a wrong secret never gets a place", || welcome.to_string())
    }

    fn connections_of(&self, client: usize) -> impl DoubleEndedIterator<Item = (u64, &Connection)> {
        let its = self.connections.range((client, 0)..(client + 1, 0));
        its.map(|((_, seq), connection)| (*seq, connection))
    }

    fn welcomed(&mut self, client: usize, seq: u64, node: String) -> Result<(), String> {
        let owner = *self.nodes.entry(node.clone()).or_insert(client);
        require(owner == client, "P5: a wrong secret never gets a place", || {
            format!("{node} is client {owner}")
        })?;
        require(!self.taken_over.contains(&client), "P4: a stale seq changes nothing", || {
            "its newest connection was taken over".to_owned()
        })?;
        let connection = self.connections.get_mut(&(client, seq)).expect("it has said CONNECT");
        (connection.node, connection.state) = (Some(node), 0);
        Ok(())
    }

    /// Checks an update (CONNECT or NONE) for one of a client's sockets.
    fn told(
        &mut self,
        (client, seq): (usize, u64),
        part: usize,
        number: u64,
        meaning: Meaning,
    ) -> Result<(), String> {
        let connection = &self.connections[&(client, seq)];
        require(
            connection.node.is_some()
                && (connection.state >= PARTS.len() || connection.state == part),
            "P6: the present state follows WELCOME",
            || format!("{} is told as number {}", PARTS[part], connection.state),
        )?;
        for (other, its) in
            self.connections_of(client).filter(|(_, its)| its.node == connection.node)
        {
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
            Meaning::Alone(..) => &self.connections[&(client, seq)].sockets[part..=part],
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
        let connection = self.connections.get_mut(&(client, seq)).expect("it has said CONNECT");
        connection.state += 1;
        let first = connection.told[part].map_or(number, |(first, _)| first);
        connection.told[part] = Some((first, number));
        Ok(())
    }

    /// Whether the state with this link number may have ended. A link between two protocol 2
    /// clients ends only if one of them sends LOST, leaves, or changes its sockets.
    fn may_be_over(&self, number: u64) -> bool {
        let Some(Meaning::Link(ends)) = self.numbers.get(&number) else { return true };
        self.lost.contains(&number) || !ends.iter().all(|end| self.owners.contains_key(end))
    }
}
