//! Records what was sent, delivered and reported, and checks it against the delivery promise.
//!
//! The ledger knows the faults of the simulated network and service, the events that programs have
//! read, and the results of their flushes. It never looks into a node. Whatever it lets pass needs
//! an [`Excuse`]; the first excuse that applies is counted.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    super::{
        logs::LossTally,
        receiving::{ArrivedMessage, ReaderEvent},
    },
    world::SECOND,
};
use crate::{base::keys::MemberKey, client::core::tests::histories::guarantees::excuses::Excuse};

/// The times of the manual: how long an absent member is owed messages, and a node without a
/// neighbour keeps them for a newcomer.
const ABSENCE: u64 = 30 * SECOND;
const KEPT: u64 = 15 * SECOND;

/// What late frames can add up to along a chain.
const TRANSIT: u64 = 6 * SECOND;

/// Every addressed message has this text.
pub(super) const PRIVATE: &[u8] = b"private";

pub(super) fn payload(sender: usize, number: usize, is_private: bool, length: usize) -> Vec<u8> {
    let text = if is_private { PRIVATE } else { b"for all" };
    let mut bytes = [&(number as u64).to_be_bytes()[..], text, &[sender as u8]].concat();
    bytes.append(&mut vec![0; length.saturating_sub(bytes.len())]);
    bytes
}

struct SentMessage {
    length: usize,
    /// Each addressee that had joined, and whether it had been linked.
    addressees: Vec<(usize, bool)>,
    to: Option<usize>,
    sent_at: u64,
    /// Whether another node was there, was absent, or had only just left.
    had_company: bool,
    is_delivered: bool,
}

/// What a node has had from one sender.
#[derive(Default)]
struct ReceivedFrom {
    numbers: Vec<usize>,
    /// Whether there was a gap event since the last message, and at any time.
    is_after_gap: bool,
    had_gap: bool,
}

#[derive(Default)]
pub(super) struct NodeRecord {
    pub(super) started_at: u64,
    key: Option<MemberKey>,
    pub(super) gone_at: Option<u64>,
    pub(super) has_left: bool,
    /// When it last got a message, and how long after that was sent.
    pub(super) latest: Option<(u64, u64)>,
    pub(super) first_at: Option<u64>,
    pub(super) was_cut_off: bool,
    pub(super) is_linked: bool,
    sent: Vec<SentMessage>,
    /// Whether it has left a full queue unread for 8 s.
    pub(super) has_stalled: bool,
    /// A flush has returned for this many of its messages.
    flushed: usize,
    /// The sum of what its flushes have reported.
    pub(super) losses: LossTally,
    /// How many messages it had sent when a flush last reported an error that can concern a
    /// broadcast, and an addressed message.
    broadcasts_reported: usize,
    addressed_reported: usize,
    received: BTreeMap<usize, ReceivedFrom>,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) nodes: Vec<NodeRecord>,
    /// The first violation.
    pub(super) violation: Option<String>,
    pub(super) excuses: BTreeSet<Excuse>,
    pub(super) deliveries: u64,
    pub(super) gaps: u64,
    pub(super) tick: u64,
    /// When the network was last not whole.
    pub(super) disturbed_at: u64,
    /// Whether a message must arrive in time once the network is whole.
    pub(super) is_timed: bool,
    /// A forger may drop and delay, so order, gaps and times are not checked.
    pub(super) is_under_attack: bool,
}

impl Ledger {
    pub(super) fn violate(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }

    pub(super) fn join(&mut self, key: MemberKey) {
        self.nodes.push(NodeRecord {
            started_at: self.tick,
            key: Some(key),
            ..NodeRecord::default()
        });
    }

    /// Returns the payload of the message.
    pub(super) fn send(&mut self, node: usize, to: Option<usize>, length: usize) -> Vec<u8> {
        let is_linked = self.nodes[node].is_linked;
        let addressees = (self.nodes.iter().enumerate())
            .filter(|(other, _)| *other != node && to.is_none_or(|to| to == *other))
            .map(|(other, record)| (other, is_linked && record.is_linked))
            .collect();
        let had_company = self.nodes.iter().enumerate().any(|(other, record)| {
            let owed = if record.has_left { SECOND } else { ABSENCE };
            let is_owed = record.gone_at.is_none_or(|at| self.tick < at + owed);
            other != node
                && is_linked
                && record.is_linked
                && is_owed
                && !(record.has_left && self.nodes[node].was_cut_off)
        });
        let (sent_at, is_delivered) = (self.tick, false);
        let message = SentMessage { length, addressees, to, sent_at, had_company, is_delivered };
        self.nodes[node].sent.push(message);
        payload(node, self.nodes[node].sent.len() - 1, to.is_some(), length)
    }

    /// Counts the first excuse that applies, and returns whether there is any.
    fn excuse(&mut self, candidates: &[(Excuse, bool)]) -> bool {
        let found = candidates.iter().find(|(_, applies)| *applies);
        self.excuses.extend(found.map(|(excuse, _)| *excuse));
        found.is_some()
    }

    pub(super) fn deliver(&mut self, node: usize, arrival: &ReaderEvent) {
        let sender = match *arrival {
            ReaderEvent::Message(ArrivedMessage { from, .. }) => from,
            ReaderEvent::Gap { from, .. } => match from {
                Some(from) => from,
                // A forger can invent a log without a sender.
                None if self.is_under_attack => return,
                None => panic!("every node has an id"),
            },
        };
        let sender = sender.number() as usize;
        let from = self.nodes[node].received.entry(sender).or_default();
        let ReaderEvent::Message(ArrivedMessage { bytes, is_broadcast, key, .. }) = arrival else {
            (from.is_after_gap, from.had_gap, self.gaps) = (true, true, self.gaps + 1);
            return;
        };
        let number = u64::from_be_bytes(bytes[..8].try_into().unwrap()) as usize;
        let next = from.numbers.last().map_or(0, |last| last + 1);
        let is_after_gap = std::mem::take(&mut from.is_after_gap);
        let (is_repeated, had_gap) = (from.numbers.contains(&number), from.had_gap);
        from.numbers.push(number);
        self.deliveries += 1;
        self.nodes[sender].sent[number].is_delivered = true;
        let sent_at = self.nodes[sender].sent[number].sent_at;
        self.nodes[node].latest = Some((self.tick, self.tick - sent_at));
        self.nodes[node].first_at.get_or_insert(self.tick);
        let (sent, started_at) = (&self.nodes[sender].sent, self.nodes[node].started_at);
        let SentMessage { length, to, .. } = sent[number];
        let what = if is_repeated || number < next && !self.is_under_attack {
            "a duplicate, or out of order"
        } else if *bytes != payload(sender, number, to.is_some(), length)
            || *is_broadcast != to.is_none()
            || Some(*key) != self.nodes[sender].key
        {
            "altered"
        } else if to.is_some_and(|to| to != node) {
            "for another node"
        } else if self.is_under_attack {
            return;
        } else if !is_after_gap
            && sent[next..number].iter().any(|it| it.addressees.iter().any(|it| it.0 == node))
        {
            "after a loss without a gap event"
        } else if sent_at < started_at
            && !self.excuse(&[
                (Excuse::SlightlyOlder, started_at <= sent_at + SECOND),
                (Excuse::KeptForNewcomer, started_at <= sent_at + KEPT + TRANSIT),
            ])
        {
            "old, and delivered as new"
        } else if self.is_timed && !self.is_in_time(sender, sent_at, had_gap) {
            "late"
        } else {
            return;
        };
        self.violate(format!("message {number} of node {sender} at node {node} is {what}"));
    }

    /// Judges the delay of a message that arrives now.
    fn is_in_time(&mut self, sender: usize, sent_at: u64, had_gap: bool) -> bool {
        let transit = TRANSIT + self.nodes.len() as u64 * SECOND;
        let overdue = self.tick.saturating_sub(sent_at.max(self.disturbed_at) + transit);
        let is_orphan = self.nodes[sender].gone_at.is_some() || self.nodes[sender].was_cut_off;
        self.tick <= sent_at + transit
            || self.excuse(&[
                (Excuse::Repair, overdue == 0),
                (Excuse::OnlyNewcomers, is_orphan && overdue <= KEPT),
                (Excuse::SilentSender, is_orphan && had_gap && overdue <= ABSENCE + KEPT),
            ])
    }

    /// Takes the result of a flush or a leave that covered a node's first `count` messages.
    pub(super) fn flush_returned(&mut self, node: usize, count: u64, result: LossTally) {
        let record = &mut self.nodes[node];
        record.flushed = record.flushed.max(count as usize);
        let errors = result.lost + result.alone + result.not_confirmed;
        if errors > 0 {
            record.broadcasts_reported = record.sent.len();
        }
        if errors + result.not_received > 0 {
            record.addressed_reported = record.sent.len();
        }
        record.losses.add(result);
    }

    fn has(&self, node: usize, sender: usize, number: usize) -> bool {
        let from = self.nodes[node].received.get(&sender);
        from.is_some_and(|from| from.numbers.binary_search(&number).is_ok())
    }

    /// Checks that each survivor has all flushed messages, and that no sender had a false alarm. If
    /// `is_benign`, the buffers had their real sizes, and no fault exceeded the manual's times.
    pub(super) fn check_losses(&mut self, is_benign: bool) {
        for sender in 0..self.nodes.len() {
            for number in 0..self.nodes[sender].flushed {
                for addressee @ (node, _) in self.nodes[sender].sent[number].addressees.clone() {
                    if self.nodes[node].gone_at.is_none()
                        && !self.has(node, sender, number)
                        && !self.may_miss(sender, number, addressee, is_benign)
                    {
                        self.violate(format!(
                            "message {number} of node {sender} is lost at node {node}"
                        ));
                    }
                }
            }
            if let Some(what) = self.false_alarm(sender, is_benign) {
                self.violate(what);
            }
        }
    }

    /// A missed message needs an excuse, and a second excuse if no flush has reported it.
    fn may_miss(
        &mut self,
        sender: usize,
        number: usize,
        (node, was_linked): (usize, bool),
        is_benign: bool,
    ) -> bool {
        let (record, receiver) = (&self.nodes[sender], &self.nodes[node]);
        let (message, is_survivor) = (&record.sent[number], record.gone_at.is_none());
        // A member catches up from members that have the message, and a newcomer does not have it.
        let may_lack_source = record.was_cut_off
            && self.nodes.last().is_some_and(|it| message.sent_at < it.started_at);
        let for_loss = [
            (Excuse::ToldAlone, !was_linked && record.losses.alone > 0),
            (Excuse::UnreadQueue, !is_benign && receiver.has_stalled),
            (Excuse::NoHolder, !is_survivor || may_lack_source),
            // Tight limits leave room for only two chunks of history.
            (Excuse::HistoryFull, !is_benign),
        ];
        let reported = if message.to.is_some() {
            record.addressed_reported
        } else {
            record.broadcasts_reported
        };
        let had_gap = receiver.received.get(&sender).is_some_and(|from| from.had_gap);
        let could_be_told = had_gap && is_survivor;
        let for_silence = [
            (Excuse::FlushSkipsJoining, !could_be_told && !was_linked),
            (Excuse::FlushSkipsAbsent, !could_be_told && receiver.was_cut_off),
        ];
        self.excuse(&for_loss) && (number < reported || self.excuse(&for_silence))
    }

    /// Checks that what a sender was told is true, and has stayed so.
    fn false_alarm(&self, sender: usize, is_benign: bool) -> Option<String> {
        let record = &self.nodes[sender];
        let count = |is_counted: &dyn Fn(usize, &SentMessage) -> bool| {
            record.sent.iter().enumerate().filter(|(number, it)| is_counted(*number, it)).count()
                as u64
        };
        let is_missed = |number, message: &SentMessage| {
            !message.is_delivered
                || (0..self.nodes.len()).any(|node| {
                    let had_gap =
                        self.nodes[node].received.get(&sender).is_some_and(|it| it.had_gap);
                    had_gap && !self.has(node, sender, number)
                })
        };
        let to = |message: &SentMessage| message.to.map(|to| self.nodes.get(to));
        let has_left = |it: &SentMessage| to(it).is_some_and(|to| to.is_none_or(|to| to.has_left));
        let was_away = |it: &SentMessage| {
            let is_new = it.addressees.iter().any(|(_, was_linked)| !was_linked);
            to(it).flatten().is_some_and(|to| is_new || to.was_cut_off || record.was_cut_off)
        };
        let had_gap =
            self.nodes.iter().any(|it| it.received.get(&sender).is_some_and(|it| it.had_gap));
        let LossTally { lost, not_received, not_confirmed, alone, .. } = record.losses;
        let what =
            if lost > 0 && !had_gap && (is_benign || count(&is_missed) == 0 && !self.has_gone()) {
                "lost"
            } else if not_received > count(&|_, it| has_left(it)) {
                "not received"
            } else if alone > count(&|_, it| !(it.is_delivered || is_benign && it.had_company)) {
                "alone"
            } else if is_benign && not_confirmed > count(&|_, it| was_away(it)) {
                "not confirmed"
            } else {
                return None;
            };
        Some(format!("node {sender} has a false alarm, {what}: {:?}", record.losses))
    }

    /// A node that has gone may have missed a message without reading its gap event.
    fn has_gone(&self) -> bool {
        self.nodes.iter().any(|node| node.gone_at.is_some())
    }
}
