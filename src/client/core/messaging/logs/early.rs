//! Entries that shortcuts have brought. They are delivered ahead of the chain, and enter their log
//! only if the chain fails to bring them: otherwise every link would carry them both ways.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    BatchProof, ChainLogs, LocalTime,
    log::StoredEntry,
    timing::{HISTORY_TIME, RETRY_INTERVAL, TRANSIT_TIME},
};
use crate::{
    base::limits::ALONE_LINGER,
    wire::multicast::{EntryFrame, LogOffset, MessageLogId},
};

/// The bound on entries that wait for the chain. Each counts with its whole proof.
pub(super) const WAITING_BYTES_MAX: usize = 2 << 20;

/// The entries that wait, with the time of their arrival.
#[derive(Debug, Default)]
pub(super) struct EarlyEntries {
    waiting: BTreeMap<(MessageLogId, LogOffset), (StoredEntry, LocalTime)>,
    pub(super) bytes: usize,
    pub(super) sweep_at: Option<LocalTime>,
}

impl ChainLogs {
    /// Returns whether neither the chain nor a shortcut has brought an entry before.
    pub(crate) fn is_news(&self, frame: &EntryFrame) -> bool {
        let (id, position) = (frame.log, frame.span.start);
        id != self.own
            && self.logs.get(&id).is_none_or(|log| log.end.max(log.delivered_early) <= position)
            && !self.early.waiting.contains_key(&(id, position))
    }

    /// Takes a whole, verified message from a shortcut. Returns whether it is new, and was kept.
    pub(crate) fn handle_early(&mut self, frame: &EntryFrame, proof: &Arc<BatchProof>) -> bool {
        let date = self.now.minus_millis(frame.age);
        let entry = StoredEntry {
            chunk: frame.chunk.clone(),
            proof: Some(Arc::clone(proof)),
            proof_bytes: size_of_val(&proof.batch.digests[..]),
            ..StoredEntry::hole(frame.span.clone(), date, true)
        };
        // The age is not signed, so it must not make this node pass over the entry.
        let is_kept = date >= LocalTime::START
            && self.is_news(frame)
            && self.early.bytes + entry.cost() <= WAITING_BYTES_MAX;
        if is_kept {
            let log = self.log(frame.log);
            log.sender = Some(proof.signer.member);
            log.signed_at = log.signed_at.max(Some(proof.batch.time));
            self.early.bytes += entry.cost();
            self.early.waiting.insert((frame.log, frame.span.start), (entry, self.now));
            self.early.sweep_at.get_or_insert(self.now + RETRY_INTERVAL);
            self.inbox.pending.logs.insert(frame.log);
        }
        is_kept
    }

    /// Drops the entries that the chain has brought, and appends those for which it is overdue.
    pub(super) fn sweep_early(&mut self) {
        if self.early.sweep_at.is_none_or(|at| self.now < at) {
            return;
        }
        for ((id, position), (entry, at)) in std::mem::take(&mut self.early.waiting) {
            let end = self.log(id).end;
            self.early.bytes -= entry.cost();
            if position == end && at + TRANSIT_TIME <= self.now {
                self.append(id, entry);
            } else if position >= end && self.now < at + HISTORY_TIME {
                self.early.bytes += entry.cost();
                self.early.waiting.insert((id, position), (entry, at));
            }
        }
        self.early.sweep_at = (self.early.bytes > 0).then(|| self.now + RETRY_INTERVAL);
    }

    /// Returns the waiting entry that continues a log.
    pub(super) fn next_early(&self, id: MessageLogId) -> Option<StoredEntry> {
        let position = self.logs.get(&id)?.next_to_deliver();
        self.early.waiting.get(&(id, position)).map(|(entry, _)| entry.clone())
    }

    /// Passes over the chain's copies of what was delivered early.
    pub(super) fn skip_delivered_early(&mut self, id: MessageLogId) {
        let Some(log) = self.logs.get_mut(&id) else { return };
        let reached = log.delivered_early.min(log.end);
        if log.delivered < reached {
            log.deliver_until(reached, self.id.filter(|_| self.is_receiving));
            self.touch(id);
        }
    }

    /// Notes that a log's first `count` messages have come hop by hop, and so need no place in it.
    /// Returns whether a shortcut has delivered them.
    pub(crate) fn handle_hop_by_hop(&mut self, id: MessageLogId, count: u64) -> bool {
        let passed = (id, LogOffset::default())..(id, LogOffset::of_message(count));
        let passed = self.early.waiting.extract_if(passed, |_, _| true);
        self.early.bytes -= passed.map(|(_, (entry, _))| entry.cost()).sum::<usize>();
        self.logs.get(&id).is_some_and(|log| count <= log.delivered_early.message())
    }

    /// Returns whether a message that this node has delivered early has yet to get its receipt.
    pub(crate) fn owes_receipt(&self) -> bool {
        self.early.waiting.iter().any(|((id, position), (entry, at))| {
            let ahead = self.logs.get(id).map(|log| log.end..log.delivered_early);
            entry.chunk.as_ref().is_some_and(|chunk| chunk.to.is_some() && chunk.to == self.id)
                && ahead.is_some_and(|it| it.contains(position) && self.now < *at + ALONE_LINGER)
        })
    }
}
