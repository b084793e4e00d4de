//! The reports of all nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::Instant,
};

use emnetchain_common::base::clock;

/// Collects the lines that the nodes report.
#[derive(Debug, Default)]
pub(crate) struct Ledger(Mutex<Book>);

#[derive(Debug, Default)]
pub(crate) struct Book {
    /// The node number and side (head or tail) of every socket that has a link.
    pub(crate) up: BTreeSet<(usize, String)>,
    /// When the most recent link came up.
    pub(crate) linked_at: Option<Instant>,
    /// One report for each time that a node lost a neighbour.
    pub(crate) losses: Vec<String>,
    /// Errors that an application saw, and messages that arrived twice or out of order.
    pub(crate) faults: Vec<String>,
    /// Reports of skipped sequence numbers.
    pub(crate) gaps: Vec<String>,
    /// The nodes that are connected to the service.
    pub(crate) served: BTreeSet<usize>,
    /// Each node's message counts: unicasts and broadcasts sent, unicasts and broadcasts received.
    pub(crate) sums: BTreeMap<usize, [u64; 4]>,
    /// When each token returned to the first node.
    pub(crate) home: BTreeMap<String, Instant>,
}

impl Ledger {
    pub(crate) fn book(&self) -> MutexGuard<'_, Book> {
        self.0.lock().unwrap()
    }

    /// Records a node's report, which has the form `EVENT NODE DETAILS`.
    pub(crate) fn hear(&self, line: &str) {
        let mut words = line.splitn(3, ' ');
        let (what, number) = (words.next().unwrap(), words.next().unwrap().parse().unwrap());
        let more = words.next().unwrap_or_default();
        let mut book = self.book();
        match what {
            "up" => {
                book.up.insert((number, more.to_owned()));
                book.linked_at = Some(clock::now());
            }
            "down" => {
                let (part, _) = more.split_once(' ').unwrap();
                book.up.remove(&(number, part.to_owned()));
                book.losses.push(line.to_owned());
            }
            "service" if more == "-" => drop(book.served.insert(number)),
            "service" => drop(book.served.remove(&number)),
            "gap" => book.gaps.push(line.to_owned()),
            "sum" => {
                let sums: Vec<u64> = more.split(' ').map(|sum| sum.parse().unwrap()).collect();
                book.sums.insert(number, sums.try_into().unwrap());
            }
            "home" => drop(book.home.insert(more.to_owned(), clock::now())),
            _ => book.faults.push(line.to_owned()),
        }
    }
}
