//! Starts and controls all nodes of the test. They form one chain.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use emnetchain_common::base::clock;

use super::{
    ledger::{Book, Ledger},
    own::{Own, Place},
};
use crate::support::eventually;

/// How many nodes join at once.
const TOGETHER: usize = 10;

/// The running nodes, by number. The first and the last node are never killed.
#[derive(Debug)]
pub(crate) struct Crowd {
    ledger: Arc<Ledger>,
    own: BTreeMap<usize, Own>,
    tokens: usize,
}

impl Crowd {
    /// Builds a chain of `count` nodes.
    pub(crate) fn join(urls: &[String], count: usize) -> Self {
        let mut crowd = Self { ledger: Arc::default(), own: BTreeMap::new(), tokens: 0 };
        let mut add = |numbers: &[usize], place| {
            for &number in numbers {
                let (url, ledger) = (urls[number % urls.len()].clone(), Arc::clone(&crowd.ledger));
                crowd.own.insert(number, Own::start(url, number, place, ledger));
            }
            crowd.wait_until_whole();
        };
        add(&[0], Place::First);
        Vec::from_iter(1..count - 1).chunks(TOGETHER).for_each(|it| add(it, Place::Middle));
        add(&[count - 1], Place::Last);
        crowd
    }

    /// Waits until the running nodes form one chain.
    pub(crate) fn wait_until_whole(&self) {
        let sides = 2 * (self.own.len() - 1);
        eventually(&format!("{} nodes are one chain", self.own.len()), || {
            let book = self.book();
            (book.up.len() == sides && (sides > 0 || book.served.contains(&0))).then_some(())
        });
    }

    pub(crate) fn book(&self) -> std::sync::MutexGuard<'_, Book> {
        self.ledger.book()
    }

    /// Sends a command to every node.
    pub(crate) fn tell(&self, order: &str) {
        self.own.values().for_each(|node| node.tell(order));
    }

    /// Sends a message to the last node and back, and returns the round-trip time.
    pub(crate) fn pass_token(&mut self) -> Duration {
        self.tokens += 1;
        let (token, since) = (format!("T {}", self.tokens), clock::now());
        self.own[&0].tell(&token);
        let home = || self.book().home.get(&token).copied();
        eventually("a token comes home", home) - since
    }

    /// Stops the traffic, waits until every message is delivered, and returns the number sent.
    pub(crate) fn wait_for_messages(&self) -> u64 {
        self.tell("hush");
        eventually("all messages have arrived", || {
            self.book().sums.clear();
            self.tell("sum");
            eventually("all tell their sums", || {
                (self.book().sums.len() == self.own.len()).then_some(())
            });
            let sums = self.book().sums.clone();
            let [to_one, to_all, by_one, _] =
                [0, 1, 2, 3].map(|at| sums.values().map(|sums| sums[at]).sum::<u64>());
            let is_all = sums.values().all(|sums| sums[3] == to_all - sums[1]);
            (to_one == by_one && is_all).then_some(to_one + to_all)
        })
    }

    /// Ends a node as `kill -9` does.
    pub(crate) fn kill(&mut self, number: usize) {
        self.own.remove(&number).expect("it runs");
        self.book().up.retain(|(up, _)| *up != number);
    }

    /// Returns nodes to kill. They have the highest numbers, because the lowest numbers broadcast.
    pub(crate) fn victims(&self, count: usize) -> Vec<usize> {
        self.own.keys().rev().skip(1).take(count).copied().collect()
    }
}
