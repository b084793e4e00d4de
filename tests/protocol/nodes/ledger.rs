//! The reports of all nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::Instant,
};

use emnetchain::clock;

/// What all nodes have told, line by line.
#[derive(Debug, Default)]
pub(crate) struct Ledger(Mutex<Book>);

#[derive(Debug, Default)]
pub(crate) struct Book {
    /// The sides that have a neighbour.
    pub(crate) up: BTreeSet<(usize, String)>,
    /// The time at which the last one got it.
    pub(crate) linked_at: Option<Instant>,
    /// Each neighbour that was lost.
    pub(crate) losses: Vec<String>,
    /// Errors that an application saw, and messages that came twice or too late.
    pub(crate) faults: Vec<String>,
    /// Messages that did not come before a later one.
    pub(crate) gaps: Vec<String>,
    /// Nodes that the service serves now.
    pub(crate) served: BTreeSet<usize>,
    /// Messages sent to the neighbour and to all, and heard from each.
    pub(crate) sums: BTreeMap<usize, [u64; 4]>,
    /// Tokens that have come home.
    pub(crate) home: BTreeMap<String, Instant>,
}

impl Ledger {
    pub(crate) fn book(&self) -> MutexGuard<'_, Book> {
        self.0.lock().unwrap()
    }

    /// Takes a line of a node: what happened, its number, and more.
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
