//! Records what was sent, delivered and reported, and checks it against the delivery promise.

use std::collections::{BTreeMap, VecDeque};

use super::{
    super::{
        logs::LossTally,
        receiving::{ArrivedMessage, ReaderEvent},
        reliable::ReliableDelivery,
    },
    world::{SECOND, TICK},
};
use crate::{base::keys::MemberKey, wire::multicast::EntryFrame};

/// The times of the guide: how long an absent member is owed messages, and a node without a
/// neighbour keeps them for a newcomer.
const ABSENCE: u64 = 30 * SECOND;
const KEPT: u64 = 15 * SECOND;

/// What late frames can add up to along a chain.
const TRANSIT: u64 = 6 * SECOND;

/// How long a message waits for one on another path, whose sender may have crashed.
const ORDER_WAIT: u64 = 40 * SECOND;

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
    started_at: u64,
    has_answers: bool,
    key: Option<MemberKey>,
    pub(super) gone_at: Option<u64>,
    pub(super) has_left: bool,
    /// When it last got a message, and how long after that was sent.
    pub(super) latest: Option<(u64, u64)>,
    pub(super) first_at: Option<u64>,
    pub(super) was_cut_off: bool,
    pub(super) is_linked: bool,
    sent: Vec<SentMessage>,
    /// A flush would have returned for this many of them.
    settled: usize,
    /// Further such numbers, each with the part of the log that must be stable for it.
    settling: VecDeque<(usize, u64)>,
    pub(super) losses: LossTally,
    /// Whether its next flush would report messages that were given up.
    has_doubt: bool,
    received: BTreeMap<usize, ReceivedFrom>,
    pub(super) partial_bytes_max: usize,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) nodes: Vec<NodeRecord>,
    /// The first violation.
    pub(super) violation: Option<String>,
    pub(super) deliveries: u64,
    pub(super) unverified: u64,
    pub(super) gaps: u64,
    pub(super) tick: u64,
    /// When the network was last not whole.
    pub(super) disturbed_at: u64,
    /// Whether a message must arrive in time once the network is whole.
    pub(super) is_timed: bool,
    /// Without the service, an addressee's key may not be had.
    pub(super) had_outage: bool,
    /// A forger may drop and delay, so only verified messages are checked and counted as delivered.
    pub(super) is_under_attack: bool,
}

impl Ledger {
    pub(super) fn violate(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }

    pub(super) fn join(&mut self, has_answers: bool, key: MemberKey) {
        self.nodes.push(NodeRecord {
            started_at: self.tick,
            has_answers,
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

    /// Checks that a node is sent a chunk only if it is owed that, or has asked for it.
    pub(super) fn transmit(&mut self, node: usize, frame: &EntryFrame) {
        let age = u64::from(frame.age) / TICK.as_millis() as u64;
        // Each link that a request crosses adds half a second.
        let margin = self.nodes.len() as u64 * SECOND / 2;
        // An addressed message keeps its date, although it may enter the log behind newer ones.
        let is_judged =
            !self.is_under_attack && frame.chunk.as_ref().is_some_and(|it| it.to.is_none());
        if is_judged && self.tick + margin < self.nodes[node].started_at + age {
            self.violate(format!("node {node} is sent history that it is not owed"));
        }
    }

    pub(super) fn deliver(&mut self, node: usize, arrival: &ReaderEvent) {
        if let ReaderEvent::Message(ArrivedMessage { key: None, .. }) = arrival {
            self.unverified += 1;
            if self.is_under_attack {
                return;
            }
        }
        let (ReaderEvent::Message(ArrivedMessage { from, .. }) | ReaderEvent::Gap { from, .. }) =
            arrival;
        let sender = from.expect("every node has an id").0 as usize;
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
        let NodeRecord { sent, gone_at, was_cut_off, .. } = &self.nodes[sender];
        // Without its sender, an earlier message is searched for as long as a repair may take.
        let is_orphan = gone_at.is_some() || *was_cut_off;
        let wait = if had_gap { ORDER_WAIT + KEPT } else { KEPT };
        let due = sent_at.max(self.disturbed_at) + if is_orphan { wait } else { 0 };
        let SentMessage { length, to, .. } = sent[number];
        let what = if is_repeated || number < next && !self.is_under_attack {
            "a duplicate, or out of order"
        } else if *bytes != payload(sender, number, to.is_some(), length)
            || *is_broadcast != to.is_none()
            || key.is_some() && *key != self.nodes[sender].key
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
        } else if key.is_none()
            && sent_at >= self.nodes[node].started_at
            && self.nodes.iter().all(|node| node.has_answers)
            && !self.had_outage
        {
            "unverified"
        } else if sent_at + KEPT + TRANSIT < self.nodes[node].started_at {
            "old, and delivered as new"
        } else if self.is_timed && due + TRANSIT + self.nodes.len() as u64 * SECOND < self.tick {
            "late"
        } else {
            return;
        };
        self.violate(format!("message {number} of node {sender} at node {node} is {what}"));
    }

    /// Takes a node's losses, and checks its memory.
    pub(super) fn observe(&mut self, node: usize, engine: &mut ReliableDelivery) {
        let (record, usage) = (&mut self.nodes[node], engine.transport.logs.usage());
        record.losses.add(std::mem::take(engine.transport.logs.losses()));
        let mark = (engine.sending.left_queues().0 as usize, engine.transport.logs.accepted().0);
        if record.settling.back().map_or(record.settled, |last| last.0) < mark.0 {
            record.settling.push_back(mark);
        }
        while let Some((count, _)) =
            record.settling.pop_front_if(|(_, end)| *end <= engine.transport.logs.stable_count().0)
        {
            record.settled = count;
        }
        record.partial_bytes_max = record.partial_bytes_max.max(usage[2]);
        record.has_doubt = engine.transport.logs.has_doubt();
        engine.check_invariants();
    }

    fn has(&self, node: usize, sender: usize, number: usize) -> bool {
        let from = self.nodes[node].received.get(&sender);
        from.is_some_and(|from| from.numbers.binary_search(&number).is_ok())
    }

    /// Checks that each survivor has all messages whose sender was told of no loss. If `is_benign`,
    /// there was no reason for any loss between survivors.
    pub(super) fn check_losses(&mut self, is_benign: bool) {
        let mut found = None;
        for (sender, record) in self.nodes.iter().enumerate() {
            let LossTally { lost, not_received, not_confirmed, alone, .. } = record.losses;
            let is_survivor = record.gone_at.is_none();
            for (number, message) in record.sent.iter().enumerate().take(record.settled) {
                let is_reported = record.has_doubt
                    || lost + alone + not_confirmed > 0
                    || (message.to.is_some() && not_received > 0);
                // A member catches up from those who have the message, and a newcomer does not.
                let may_lack_source = record.was_cut_off
                    && self.nodes.last().is_some_and(|it| message.sent_at < it.started_at);
                let is_owed = is_benign && is_survivor && !may_lack_source;
                for &(node, was_linked) in &message.addressees {
                    let receiver = &self.nodes[node];
                    if receiver.gone_at.is_some() || self.has(node, sender, number) {
                        continue;
                    }
                    let stayed = was_linked && !receiver.was_cut_off;
                    let had_gap = receiver.received.get(&sender).is_some_and(|from| from.had_gap);
                    let must_know = stayed || (had_gap && is_survivor);
                    if (must_know && !is_reported) || (is_owed && (was_linked || alone == 0)) {
                        found = Some(format!(
                            "message {number} of node {sender} is lost at node {node}"
                        ));
                    }
                }
            }
            found = found.or_else(|| self.false_alarm(sender, is_benign));
        }
        found.into_iter().for_each(|what| self.violate(what));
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
        // With an older service or neighbour, an outcome is only an estimate.
        let what = if self.nodes.iter().any(|node| !node.has_answers) {
            return None;
        } else if lost > 0 && !had_gap && (is_benign || count(&is_missed) == 0 && !self.has_gone())
        {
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
