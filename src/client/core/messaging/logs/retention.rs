//! Decides how long entries are kept: until they are stable, and then as history for nodes that
//! were cut off and return.

use std::{collections::VecDeque, sync::Arc};

use super::{
    ChainLogs, LocalTime, PlantedFault,
    lane::SideMode,
    log::{SenderLog, StoredEntry},
    timing::HISTORY_TIME,
};
use crate::{
    base::ids::Part,
    wire::multicast::{LogOffset, MessageLogId},
};

/// Beyond this many logs, the one that has been idle longest is forgotten.
const LOGS_MAX: usize = 4096;

/// The accounts of all kept entries.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The log of each stable entry, and when it became stable, oldest first.
    history: VecDeque<(MessageLogId, LocalTime)>,
    pub(super) history_bytes: usize,
    pub(super) unstable_bytes: usize,
    /// The number of logs with unstable entries.
    pub(super) active_logs: usize,
    /// The latest signed time of the logs that were forgotten since it was last taken.
    forgotten_at: Option<u64>,
}

impl SenderLog {
    /// Returns whether it is passed on to newcomers. The logs of former members must die out, but
    /// a sender that returns behind a newcomer must still learn of a recent loss.
    pub(super) fn is_alive(&self, now: LocalTime) -> bool {
        let has_loss = !self.loss.lost.is_empty() && self.end > LogOffset::default();
        !self.entries.is_empty() || (has_loss && now < self.active_at + HISTORY_TIME)
    }
}

impl ChainLogs {
    /// Returns a log, which is created if it is unknown.
    pub(super) fn log(&mut self, id: MessageLogId) -> &mut SenderLog {
        if self.logs.len() >= LOGS_MAX && !self.logs.contains_key(&id) {
            self.forget_idlest_log();
        }
        let active_at = self.now;
        self.logs.entry(id).or_insert_with(|| SenderLog { active_at, ..SenderLog::default() })
    }

    /// Appends an entry that starts at the end of its log.
    pub(super) fn append(&mut self, id: MessageLogId, mut entry: StoredEntry) {
        self.note_large_message(id, &entry);
        let (now, is_own, log) = (self.now, id == self.own, self.log(id));
        entry.is_owed = is_own || log.judge(&entry);
        if let Some(proof) = &entry.proof {
            let last = log.entries.back().and_then(|last| last.proof.as_ref());
            let is_shared = last.is_some_and(|last| Arc::ptr_eq(last, proof));
            entry.proof_bytes = if is_shared { 0 } else { size_of_val(&proof.batch.digests[..]) };
            log.signed_at = log.signed_at.max(Some(proof.batch.time));
        }
        let cost = entry.cost();
        let was_idle = log.unstable_bytes == 0;
        entry.sent_at = log.sent_at.map_or(entry.date, |last| last.max(entry.date));
        // Only an addressed message is judged apart from the entries before it.
        if entry.chunk.as_ref().is_none_or(|chunk| chunk.to.is_none()) {
            entry.date = entry.sent_at;
        }
        (log.end, log.sent_at, log.active_at) = (entry.span.end, Some(entry.sent_at), now);
        log.unstable_bytes += cost;
        log.receipts.extend(entry.chunk.iter().find(|it| it.is_received).map(|_| entry.span.start));
        log.entries.push_back(entry);
        self.retention.unstable_bytes += cost;
        self.retention.active_logs += usize::from(was_idle);
        self.touch(id);
        self.evict();
    }

    /// A node that was cut off can look like both ends at once, while its messages are nowhere.
    fn is_end(&self, part: Part) -> bool {
        self.lanes[part].mode == SideMode::End
            && (self.lanes[part.opposite()].mode.has_neighbour() || self.audience.is_empty())
    }

    /// Returns how far the nodes on one side have acknowledged a log.
    pub(super) fn acked(&self, log: &SenderLog, part: Part) -> LogOffset {
        let is_planted = self.is_planted(PlantedFault::HopByHopAck) && log.sender != self.id;
        if self.is_end(part) || is_planted { log.end } else { log.cursors[part].acked }
    }

    /// Returns the number below which they have processed a log's doubted messages after all.
    pub(super) fn confirmed(&self, log: &SenderLog, part: Part) -> u64 {
        if self.is_end(part) { log.doubt } else { log.cursors[part].confirmed }
    }

    /// Returns whether this node has passed all that the present members have of a log.
    pub(crate) fn has_all_of(&mut self, id: MessageLogId) -> bool {
        self.audience.is_needed = true;
        let Some(log) = self.logs.get(&id) else { return true };
        Part::BOTH.into_iter().all(|part| {
            let cursor = &log.cursors[part];
            let is_level = (cursor.sent, cursor.acked) == (log.end, log.end);
            log.delivered == log.end
                && (self.is_end(part) || self.lanes[part].is_synced && is_level)
        })
    }

    /// Schedules all that may follow from a change to a log.
    pub(super) fn touch(&mut self, id: MessageLogId) {
        let Some(log) = self.logs.get(&id) else { return };
        let stable =
            log.delivered.min(self.acked(log, Part::Tail).min(self.acked(log, Part::Head)));
        if log.delivered < log.end {
            self.inbox.pending.logs.insert(id);
        }
        for part in [Part::Tail, Part::Head] {
            self.lanes[part].schedule(id, log, part);
        }
        if id == self.own {
            let confirmed = self.confirmed(log, Part::Tail).min(self.confirmed(log, Part::Head));
            self.outcomes.count_losses(log, confirmed);
        }
        self.stabilise(id, stable);
    }

    /// Moves the entries before a position to the history.
    pub(super) fn stabilise(&mut self, id: MessageLogId, until: LogOffset) {
        let now = self.now;
        let Some(log) = self.logs.get_mut(&id) else { return };
        while let Some(entry) = log.entries.get(log.stable_count).filter(|it| it.span.end <= until)
        {
            let cost = entry.cost();
            if id == self.own {
                self.outbox.handle_stable(cost, self.now);
                self.outcomes.handle_stable(entry, now);
            }
            (log.stable, log.stable_count) = (entry.span.end, log.stable_count + 1);
            log.unstable_bytes -= cost;
            self.retention.unstable_bytes -= cost;
            self.retention.history_bytes += cost;
            self.retention.history.push_back((id, now));
            self.retention.active_logs -= usize::from(log.unstable_bytes == 0);
        }
    }

    /// Stops waiting for the acknowledgement of a log's entries before a position. The history may
    /// still deliver them.
    pub(super) fn give_up(&mut self, id: MessageLogId, until: LogOffset) {
        let log = self.log(id);
        if log.stable < until {
            tracing::debug!(?id, ?until, "gave up waiting for acknowledgements");
            log.add_doubt(log.stable.messages_until(until));
            self.touch(id);
            self.stabilise(id, until);
        }
    }

    /// Keeps the entries within their bounds.
    pub(super) fn evict(&mut self) {
        while self.retention.unstable_bytes > self.limits.unstable
            && let Some((id, log)) = self.logs.iter().max_by_key(|(_, log)| log.unstable_bytes)
        {
            let middle = log.stable_count.midpoint(log.entries.len() - 1);
            self.give_up(*id, log.entries[middle].span.end);
        }
        let oldest = self.now - HISTORY_TIME;
        let Retention { history, history_bytes, .. } = &mut self.retention;
        while let Some((id, _)) = history
            .pop_front_if(|(_, since)| *since <= oldest || *history_bytes > self.limits.history)
        {
            *history_bytes -= self.logs.get_mut(&id).map_or(0, SenderLog::evict_oldest);
        }
    }

    /// Returns the latest time that a log had signed which has been forgotten since the last call.
    pub(crate) fn take_forgotten(&mut self) -> Option<u64> {
        self.retention.forgotten_at.take()
    }

    fn forget_idlest_log(&mut self) {
        let others = self.logs.iter().filter(|(id, _)| **id != self.own);
        let idlest = others.min_by_key(|(_, log)| (!log.entries.is_empty(), log.active_at));
        let Some((&id, log)) = idlest else { return };
        self.retention.forgotten_at = self.retention.forgotten_at.max(log.signed_at);
        if !log.entries.is_empty() {
            self.stabilise(id, log.end);
            self.retention.history.retain(|(log, _)| *log != id);
        }
        [Part::Tail, Part::Head].into_iter().for_each(|part| self.abandon_fetch(part, id));
        let kept = self.logs.remove(&id).into_iter().flat_map(|log| log.entries);
        self.retention.history_bytes -= kept.map(|entry| entry.cost()).sum::<usize>();
        self.inbox.forget(id);
        self.outbox.large.remove(&id);
        self.lanes.iter_mut().for_each(|lane| lane.forget(id));
    }
}
