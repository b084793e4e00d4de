//! Sums up which messages this node has had, for its farewell.

use std::{cmp::Reverse, ops::Range};

use super::{super::LocalTime, StoredEntry};
use crate::{
    base::{
        farewell::{HELD_MESSAGES_MAX, HeldMessage},
        ids::MemberId,
    },
    wire::delivery::{HoleCause, MessageKind, MessageLogId},
};

/// The newest message of each log for all members, and for each recipient that has not confirmed
/// it. Only the newest of these are kept, as many as fit into a farewell.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct HeldMessages(Vec<(HeldMessage, LocalTime)>);

impl HeldMessages {
    /// Adds an entry, unless no member could miss it.
    pub(super) fn add_entry(&mut self, log: MessageLogId, sender: MemberId, entry: &StoredEntry) {
        let is_missable = match &entry.chunk {
            Some(chunk) if chunk.to.is_some() => !chunk.is_received,
            Some(chunk) => chunk.kind == MessageKind::Plain,
            // A hole may hide a message for any member. A hole from before this process is not
            // added, because the node that had its messages has named them, or still will.
            None => entry.is_owed && entry.cause != HoleCause::Omitted,
        };
        if is_missable {
            self.add((log, sender), entry.recipient(), entry.messages(), entry.date);
        }
    }

    pub(in super::super) fn add(
        &mut self,
        (MessageLogId(log), sender): (MessageLogId, MemberId),
        to: Option<MemberId>,
        messages: Range<u64>,
        date: LocalTime,
    ) {
        let (sender, to) = (sender.number(), to.map(MemberId::number));
        let new = HeldMessage { log, sender, to, count: messages.end, age_ms: 0 };
        match self.0.iter_mut().find(|(it, _)| it.has_same_route(&new)) {
            Some((known, latest)) => (*known, *latest) = (new, date.max(*latest)),
            None => self.0.push((new, date)),
        }
        if self.0.len() > HELD_MESSAGES_MAX {
            self.0.sort_by_key(|(_, date)| Reverse(*date));
            self.0.pop();
        }
    }

    pub(in super::super) fn with_ages(self, now: LocalTime) -> Vec<HeldMessage> {
        let aged = |(it, date)| HeldMessage { age_ms: now.millis_since(date), ..it };
        self.0.into_iter().map(aged).collect()
    }
}
