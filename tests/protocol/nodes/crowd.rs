//! Starts and controls all nodes of the test. They form one chain, and half of them run in Python.

use std::{
    collections::BTreeMap,
    io::{BufRead as _, BufReader, Write as _},
    process::{ChildStdin, Stdio},
    sync::Arc,
    thread,
    time::Duration,
};

use emnetchain_common::base::clock;

use super::{
    ledger::{Book, Ledger},
    own::{Own, Place},
};
use crate::support::{eventually, process::ChildGuard, python::python};

/// How many nodes join at once, and how many Python nodes share a process. A Python node that will
/// be killed gets a separate process.
const TOGETHER: usize = 10;

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/protocol/nodes/nodes.py");

/// A Python process that runs one or more nodes.
#[derive(Debug)]
struct Process {
    _child: ChildGuard,
    orders: ChildStdin,
}

impl Process {
    fn start(url: &str, numbers: &[usize], ledger: &Arc<Ledger>) -> Self {
        let mut command = python();
        command.args([PROGRAM, url]).args(numbers.iter().map(ToString::to_string));
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = piped.spawn().expect("python3 can be started");
        let (orders, told) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        let ledger = Arc::clone(ledger);
        thread::spawn(move || {
            BufReader::new(told).lines().map_while(Result::ok).for_each(|line| ledger.hear(&line));
        });
        Self { _child: ChildGuard(child), orders }
    }
}

/// The running nodes, by number. The first and the last node are never killed.
#[derive(Debug)]
pub(crate) struct Crowd {
    ledger: Arc<Ledger>,
    own: BTreeMap<usize, Own>,
    /// The Python processes, by the number of their first node.
    processes: BTreeMap<usize, Process>,
    /// The nodes that the test will kill. Each has its own thread or process.
    victims: Vec<usize>,
    living: usize,
    tokens: usize,
}

impl Crowd {
    /// Builds a chain of `count` nodes, `victims` of which will be killed (half of them in Python).
    pub(crate) fn join(urls: &[String], count: usize, victims: usize) -> Self {
        let ledger = Arc::new(Ledger::default());
        let (own, processes) = (BTreeMap::new(), BTreeMap::new());
        let mut crowd = Self { ledger, own, processes, victims: Vec::new(), living: 0, tokens: 0 };
        let url = |number: usize| urls[number % urls.len()].clone();
        crowd.add_own(url(0), 0, Place::First);
        crowd.wait_until_whole();
        let last = count - 1;
        let mut pythons: Vec<usize> = (1..last).filter(|number| number % 2 == 1).collect();
        let others: Vec<usize> = (1..last).filter(|it| !pythons.contains(it)).collect();
        for numbers in others.chunks(TOGETHER) {
            for number in numbers {
                crowd.add_own(url(*number), *number, Place::Middle);
            }
            crowd.wait_until_whole();
        }
        // Take the victims from the highest numbers, because the lowest numbers broadcast.
        let alone = pythons.split_off(pythons.len().saturating_sub(victims / 2));
        for numbers in alone.chunks(1).chain(pythons.chunks(TOGETHER)) {
            let process = Process::start(&url(numbers[0]), numbers, &crowd.ledger);
            crowd.processes.insert(numbers[0], process);
            crowd.living += numbers.len();
            crowd.wait_until_whole();
        }
        let others = crowd.own.keys().rev().copied().take(victims - alone.len());
        crowd.victims = others.chain(alone).collect();
        crowd.add_own(url(last), last, Place::Last);
        crowd.wait_until_whole();
        crowd
    }

    fn add_own(&mut self, url: String, number: usize, place: Place) {
        self.own.insert(number, Own::start(url, number, place, Arc::clone(&self.ledger)));
        self.living += 1;
    }

    /// Waits until the running nodes form one chain.
    pub(crate) fn wait_until_whole(&self) {
        let sides = 2 * (self.living - 1);
        eventually(&format!("{} nodes are one chain", self.living), || {
            let book = self.book();
            (book.up.len() == sides && (sides > 0 || book.served.contains(&0))).then_some(())
        });
    }

    pub(crate) fn book(&self) -> std::sync::MutexGuard<'_, Book> {
        self.ledger.book()
    }

    /// Sends a command to every node.
    pub(crate) fn tell(&mut self, order: &str) {
        self.own.values().for_each(|node| node.tell(order));
        for process in self.processes.values_mut() {
            writeln!(process.orders, "{order}").expect("it lives");
        }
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
    pub(crate) fn wait_for_messages(&mut self) -> u64 {
        self.tell("hush");
        eventually("all messages have arrived", || {
            self.book().sums.clear();
            self.tell("sum");
            eventually("all tell their sums", || {
                (self.book().sums.len() == self.living).then_some(())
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
        if self.own.remove(&number).is_none() {
            drop(self.processes.remove(&number).expect("it has a process of its own"));
        }
        self.living -= 1;
        self.book().up.retain(|(up, _)| *up != number);
    }

    pub(crate) fn victims(&self) -> Vec<usize> {
        self.victims.clone()
    }
}
