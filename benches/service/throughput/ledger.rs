//! Records the responses of all clients in a run, and checks that they describe one valid chain.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, Instant},
};

use tokio::sync::OwnedSemaphorePermit;

use super::protocol::Part;

/// A violation of the protocol by the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Wrong {
    /// The server sent a malformed or unexpected message.
    Bytes,
    /// A connection ended before its last response.
    ClosedEarly,
    /// The responses to two neighbours, or to one client before and after a restart, disagree.
    Contradiction,
    /// A client was given its own socket as a partner.
    Itself,
    /// Connecting failed, or the connection failed with an I/O error.
    NoConnection,
    /// The links do not form a single path through all clients.
    NotOnePath,
    /// A connection stayed open after its last response, or was closed while its client waited.
    OpenOrClosed,
    /// A connection was reset.
    Reset,
    /// The same socket was given a partner twice.
    Twice,
    /// A client was given a partner that no client had announced.
    Unknown,
    /// A client got no response before the timeout.
    Untold,
}

impl fmt::Display for Wrong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bytes => "wrong bytes",
            Self::ClosedEarly => "closed early",
            Self::Contradiction => "neighbours contradict each other",
            Self::Itself => "told its own socket",
            Self::NoConnection => "no connection",
            Self::NotOnePath => "not one path",
            Self::OpenOrClosed => "open or closed at the wrong time",
            Self::Reset => "reset",
            Self::Twice => "a socket was given two partners",
            Self::Unknown => "told an unknown socket",
            Self::Untold => "never told",
        })
    }
}

/// The number of violations of each kind in a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wrongs(BTreeMap<Wrong, u64>);

impl Wrongs {
    pub(crate) fn add(&mut self, wrong: Wrong) {
        self.add_many(wrong, 1);
    }

    pub(crate) fn add_many(&mut self, wrong: Wrong, count: u64) {
        if count > 0 {
            *self.0.entry(wrong).or_default() += count;
        }
    }

    pub(crate) fn merge(&mut self, others: &Self) {
        for (wrong, count) in &others.0 {
            self.add_many(*wrong, *count);
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.values().sum()
    }
}

impl fmt::Display for Wrongs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, (wrong, count)) in self.0.iter().enumerate() {
            let comma = if n == 0 { "" } else { ", " };
            write!(f, "{comma}{count} x {wrong}")?;
        }
        Ok(())
    }
}

/// The clients of a run, indexed by their numbers, with the neighbours that each was given.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    clients: Vec<Entry>,
    closed: usize,
    wrongs: Wrongs,
}

#[derive(Debug, Default)]
struct Entry {
    sent: Option<Instant>,
    /// The earlier neighbour, which the server gave to this client's tail.
    earlier: Option<usize>,
    /// The later neighbour, which the server gave to this client's head.
    later: Option<usize>,
    closed: bool,
    /// The client's concurrency permit, released once both ends of its link have a response.
    place: Option<OwnedSemaphorePermit>,
}

impl Ledger {
    /// Adds a client, and returns its number.
    pub(crate) fn enter(&mut self, place: Option<OwnedSemaphorePermit>) -> usize {
        self.clients.push(Entry { place, ..Entry::default() });
        self.clients.len() - 1
    }

    /// Records the time from which the latency of client `number` counts.
    pub(crate) fn sent(&mut self, number: usize, now: Instant) {
        self.clients[number].sent = Some(now);
    }

    /// Records the response that links the socket `part` of client `number` to client `partner`.
    /// Once both ends have their response, returns the latency since the later client's request.
    pub(crate) fn told(
        &mut self,
        number: usize,
        part: Part,
        partner: usize,
        now: Instant,
    ) -> Option<Duration> {
        if let Some(wrong) = self.fault_of(number, part, partner) {
            self.wrongs.add(wrong);
            return None;
        }
        let (earlier, later) = match part {
            Part::Head => {
                self.clients[number].later = Some(partner);
                (number, partner)
            }
            Part::Tail => {
                self.clients[number].earlier = Some(partner);
                (partner, number)
            }
        };
        if self.clients[earlier].later != Some(later)
            || self.clients[later].earlier != Some(earlier)
        {
            return None;
        }
        if self.clients[earlier].earlier.is_none() {
            self.clients[earlier].place = None; // the first client has no earlier link to await
        }
        self.clients[later].place = None;
        self.clients[later].sent.map(|sent| now.saturating_duration_since(sent))
    }

    /// Records that the server closed the connection of client `number`.
    pub(crate) fn closed(&mut self, number: usize) {
        self.clients[number].closed = true;
        self.closed += 1;
        if self.clients[number].later.is_none() {
            self.wrongs.add(Wrong::ClosedEarly);
        }
    }

    /// Returns the number of clients.
    pub(crate) fn len(&self) -> usize {
        self.clients.len()
    }

    /// How many connections the server has not closed.
    pub(crate) fn open(&self) -> usize {
        self.clients.len() - self.closed
    }

    /// Records a violation that a client detected on its own connection.
    pub(crate) fn wrong(&mut self, wrong: Wrong) {
        self.wrongs.add(wrong);
    }

    /// Returns the earlier and the later neighbour that client `number` was given.
    pub(crate) fn neighbours(&self, number: usize) -> (Option<usize>, Option<usize>) {
        (self.clients[number].earlier, self.clients[number].later)
    }

    /// Returns all violations, after checking that the links form one path through all clients.
    pub(crate) fn judge(&mut self) -> Wrongs {
        let mut wrongs = std::mem::take(&mut self.wrongs);
        let count = |told: fn(&Entry) -> bool| self.clients.iter().filter(|c| told(c)).count();
        let untold = count(|client| client.earlier.is_none()).saturating_sub(1)
            + count(|client| client.later.is_none()).saturating_sub(1);
        wrongs.add_many(Wrong::Untold, untold as u64);
        let open_or_closed = count(|client| client.closed != client.later.is_some());
        wrongs.add_many(Wrong::OpenOrClosed, open_or_closed as u64);
        wrongs.add_many(Wrong::Contradiction, self.contradictions() as u64);
        if self.path_length() != self.clients.len() {
            wrongs.add(Wrong::NotOnePath);
        }
        wrongs
    }

    fn fault_of(&self, number: usize, part: Part, partner: usize) -> Option<Wrong> {
        let told_before = match part {
            Part::Head => self.clients[number].later,
            Part::Tail => self.clients[number].earlier,
        };
        if self.clients.get(partner).is_none_or(|client| client.sent.is_none()) {
            Some(Wrong::Unknown)
        } else if partner == number {
            Some(Wrong::Itself)
        } else if told_before.is_some() {
            Some(Wrong::Twice)
        } else {
            None
        }
    }

    /// Counts the sockets whose partner was given a different client as its neighbour.
    fn contradictions(&self) -> usize {
        let told = self.clients.iter().enumerate().flat_map(|(number, client)| {
            let earlier_says = client.earlier.and_then(|earlier| self.clients[earlier].later);
            let later_says = client.later.and_then(|later| self.clients[later].earlier);
            [earlier_says, later_says].map(|said| said.is_some_and(|said| said != number))
        });
        told.filter(|contradicted| *contradicted).count()
    }

    /// Counts the clients that are reachable from the first client over links that both ends know.
    fn path_length(&self) -> usize {
        let mut next = self.clients.iter().position(|client| client.earlier.is_none());
        let mut length = 0;
        while let Some(number) = next
            && length < self.clients.len()
        {
            length += 1;
            next = self.clients[number].later.filter(|n| self.clients[*n].earlier == Some(number));
        }
        length
    }
}
