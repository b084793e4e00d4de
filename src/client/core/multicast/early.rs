//! Entries that shortcuts have brought. They are delivered ahead of the chain, and never enter a
//! log: acknowledgements, receipts and the history see only the chain's copy. So a shortcut can
//! make a message arrive sooner, and nothing else.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{Multicast, log::StoredEntry, to_millis};
use crate::{
    base::limits::ALONE_LINGER,
    client::core::trust::BatchProof,
    wire::multicast::{EntryFrame, LogOffset, MessageLogId},
};

/// The bound on entries that wait for an earlier one. Each counts with its whole proof.
pub(super) const WAITING_BYTES_MAX: usize = 2 << 20;

/// The chain brings an entry sooner than this.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The entries that wait, with the time of their arrival.
#[derive(Debug, Default)]
pub(super) struct EarlyEntries {
    waiting: BTreeMap<(MessageLogId, LogOffset), (StoredEntry, i64)>,
    pub(super) bytes: usize,
    swept_at: i64,
    /// The end of the last addressed message that was delivered early from each log, and when.
    unreceipted: BTreeMap<MessageLogId, (LogOffset, i64)>,
}

impl Multicast {
    /// Returns whether neither the chain nor a shortcut has brought an entry before.
    pub(crate) fn is_news(&self, frame: &EntryFrame) -> bool {
        let (id, position) = (frame.log, frame.span.start);
        id != self.own
            && self.logs.get(&id).is_none_or(|log| log.end.max(log.delivered_early) <= position)
            && !self.early.waiting.contains_key(&(id, position))
    }

    /// Takes a whole, verified message from a shortcut. Returns whether it is new, and was kept.
    pub(crate) fn handle_early(&mut self, frame: &EntryFrame, proof: &Arc<BatchProof>) -> bool {
        let (now, sent_at) = (self.millis, self.millis - i64::from(frame.age));
        let entry = StoredEntry {
            chunk: frame.chunk.clone(),
            proof: Some(Arc::clone(proof)),
            proof_bytes: size_of_val(&proof.batch.digests[..]),
            ..StoredEntry::hole(frame.span.clone(), sent_at, true)
        };
        self.sweep_early();
        // The age is not signed, so it must not make this node pass over the entry.
        let is_kept = sent_at >= 0
            && self.is_news(frame)
            && self.early.bytes + entry.cost() <= WAITING_BYTES_MAX;
        if is_kept {
            let log = self.log(frame.log);
            log.sender = Some(proof.signer.member);
            log.signed_at = log.signed_at.max(Some(proof.batch.time));
            self.early.bytes += entry.cost();
            self.early.waiting.insert((frame.log, frame.span.start), (entry, now));
            self.inbox.schedule(frame.log);
        }
        is_kept
    }

    /// Drops, once a second, the entries that the chain has passed or never reached.
    fn sweep_early(&mut self) {
        let (now, EarlyEntries { waiting, bytes, swept_at, unreceipted }) =
            (self.millis, &mut self.early);
        if *swept_at + 1000 <= now {
            let is_stale = |(id, position): &(MessageLogId, LogOffset), (_, at): &mut (_, i64)| {
                *at + to_millis(WAIT_MAX) <= now
                    || self.logs.get(id).is_none_or(|log| *position < log.next_to_deliver())
            };
            *bytes -= waiting.extract_if(.., is_stale).map(|(_, it)| it.0.cost()).sum::<usize>();
            unreceipted.retain(|_, (_, at)| now < *at + to_millis(ALONE_LINGER));
            *swept_at = now;
        }
    }

    /// Returns the waiting entry that continues a log.
    pub(super) fn next_early(&self, id: MessageLogId) -> Option<StoredEntry> {
        let position = self.logs.get(&id)?.next_to_deliver();
        self.early.waiting.get(&(id, position)).map(|(entry, _)| entry.clone())
    }

    pub(super) fn pass_early(&mut self, id: MessageLogId, entry: &StoredEntry) {
        self.early.waiting.remove(&(id, entry.span.start));
        self.early.bytes -= entry.cost();
        if entry.chunk.as_ref().is_some_and(|chunk| chunk.to.is_some() && chunk.to == self.id) {
            self.early.unreceipted.insert(id, (entry.span.end, self.millis));
        }
        let log = self.log(id);
        (log.delivered_early, log.is_current) = (entry.span.end, true);
    }

    /// Passes over the chain's copies of what was delivered early.
    pub(super) fn skip_delivered_early(&mut self, id: MessageLogId) {
        let Some(log) = self.logs.get_mut(&id) else { return };
        let reached = log.delivered_early.min(log.end);
        if log.delivered < reached {
            log.delivered = reached;
            self.touch(id);
        }
    }

    /// Returns how many messages of a log have been delivered by the last one that took a shortcut.
    pub(crate) fn delivered_early(&self, id: MessageLogId) -> u64 {
        self.logs.get(&id).map_or(0, |log| log.delivered_early.message())
    }

    /// Returns until when a node that leaves waits for the chain's copy of a message that it has
    /// delivered early. Only that copy gets a receipt.
    pub(crate) fn receipts_due(&self) -> Option<i64> {
        let unreceipted = self.early.unreceipted.iter();
        let owed =
            unreceipted.filter(|(id, it)| self.logs.get(id).is_some_and(|log| log.end < it.0));
        owed.map(|(_, (_, at))| at + to_millis(ALONE_LINGER)).max().filter(|at| self.millis < *at)
    }
}
