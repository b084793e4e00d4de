//! Records what was sent, delivered and reported, and checks it against the delivery promise.

use std::collections::BTreeMap;

use super::super::{log::ENTRY_OVERHEAD_BYTES, *};
use crate::wire::multicast::CHUNK_BYTES;

struct SentMessage {
    length: usize,
    /// Each addressee that had joined, and whether it had been linked.
    addressees: Vec<(usize, bool)>,
    to: Option<usize>,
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
    pub(super) is_gone: bool,
    pub(super) was_cut_off: bool,
    pub(super) is_linked: bool,
    sent: Vec<SentMessage>,
    /// A flush would have returned for this many of them.
    settled: usize,
    pub(super) losses: LossTally,
    received: BTreeMap<usize, ReceivedFrom>,
    pub(super) partial_bytes_max: usize,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) nodes: Vec<NodeRecord>,
    /// The first violation.
    pub(super) violation: Option<String>,
    pub(super) deliveries: u64,
    pub(super) gaps: u64,
}

impl Ledger {
    pub(super) fn violate(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }

    pub(super) fn join(&mut self) {
        self.nodes.push(NodeRecord::default());
    }

    /// Returns the number of the message.
    pub(super) fn send(&mut self, node: usize, to: Option<usize>, length: usize) -> usize {
        let is_linked = self.nodes[node].is_linked;
        let addressees = (self.nodes.iter().enumerate())
            .filter(|(other, _)| *other != node && to.is_none_or(|to| to == *other))
            .map(|(other, record)| (other, is_linked && record.is_linked))
            .collect();
        self.nodes[node].sent.push(SentMessage { length, addressees, to });
        self.nodes[node].sent.len() - 1
    }

    pub(super) fn deliver(&mut self, node: usize, delivery: &Delivery) {
        let (Delivery::Message { from, .. } | Delivery::Gap { from, .. }) = delivery;
        let sender = from.expect("every node has an id").0 as usize;
        let from = self.nodes[node].received.entry(sender).or_default();
        let Delivery::Message { bytes, is_broadcast, .. } = delivery else {
            (from.is_after_gap, from.had_gap, self.gaps) = (true, true, self.gaps + 1);
            return;
        };
        let number = u64::from_be_bytes(bytes[..8].try_into().unwrap()) as usize;
        let next = from.numbers.last().map_or(0, |last| last + 1);
        let is_after_gap = std::mem::take(&mut from.is_after_gap);
        from.numbers.push(number);
        self.deliveries += 1;
        let sent = &self.nodes[sender].sent;
        let what = if number < next {
            "a duplicate, or out of order"
        } else if (bytes.len(), *is_broadcast) != (sent[number].length, sent[number].to.is_none()) {
            "altered"
        } else if sent[number].to.is_some_and(|to| to != node) {
            "for another node"
        } else if !is_after_gap
            && sent[next..number].iter().any(|it| it.addressees.iter().any(|it| it.0 == node))
        {
            "after a loss without a gap event"
        } else {
            return;
        };
        self.violate(format!("message {number} of node {sender} at node {node} is {what}"));
    }

    /// Takes a node's losses, and checks its memory.
    pub(super) fn observe(&mut self, node: usize, engine: &mut Multicast) {
        let (record, limits) = (&mut self.nodes[node], engine.limits);
        record.losses.add(engine.take_losses());
        record.settled = engine.logs[&engine.own].stable.message() as usize;
        record.partial_bytes_max = record.partial_bytes_max.max(engine.inbox.partial_bytes);
        let kept: usize = engine.logs.values().map(|log| log.unstable_bytes).sum();
        // The history is trimmed in the next turn, so it may hold what has just become stable.
        let is_bounded = kept == engine.retention.unstable_bytes
            && kept <= limits.unstable
            && kept + engine.retention.history_bytes
                <= limits.unstable + limits.history + CHUNK_BYTES + ENTRY_OVERHEAD_BYTES
            && engine.inbox.partial_bytes <= limits.reassembly
            && engine.outbox.queued_bytes <= 2 * RELIABLE_BYTES_MAX;
        if !is_bounded {
            self.violate(format!("node {node} exceeds its memory: {:?}", engine.retention));
        }
    }

    /// Checks that each survivor has all messages whose sender was told of no loss. If `is_benign`,
    /// there was no reason for any loss between survivors.
    pub(super) fn check_losses(&mut self, is_benign: bool) {
        let mut found = None;
        for (sender, record) in self.nodes.iter().enumerate() {
            let LossTally { lost, not_received, alone, .. } = record.losses;
            for (number, message) in record.sent.iter().enumerate().take(record.settled) {
                let is_reported = lost + alone > 0 || (message.to.is_some() && not_received > 0);
                for &(node, was_linked) in &message.addressees {
                    let (receiver, from) =
                        (&self.nodes[node], self.nodes[node].received.get(&sender));
                    if receiver.is_gone
                        || from.is_some_and(|it| it.numbers.binary_search(&number).is_ok())
                    {
                        continue;
                    }
                    let stayed = was_linked && !receiver.was_cut_off;
                    let had_gap = from.is_some_and(|from| from.had_gap);
                    let must_know = stayed || (had_gap && !record.is_gone);
                    if (must_know && !is_reported) || (is_benign && !record.is_gone && alone == 0) {
                        found = Some(format!(
                            "message {number} of node {sender} is lost at node {node}"
                        ));
                    }
                }
            }
        }
        found.into_iter().for_each(|what| self.violate(what));
    }
}
