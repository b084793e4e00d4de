//! The logs of silent and departed members. A room that has had thousands of visitors must cost no
//! more than a young room, and must keep the same promises.
//!
//! A log without entries becomes *dormant* after 40 s without use. The store's loops skip it, and
//! summaries leave it out. It is kept only for its positions, which detect duplicates and gaps.
//!
//! Before the store is full, the node *reviews* its idlest dormant logs: it asks the service about
//! their senders, and forgets the logs of processes that have ended. So the log of a member that is
//! merely silent is forgotten only if the service gives no answers, or a neighbour invents logs.

use std::collections::BTreeMap;

use super::{
    super::timing::{REFRESH_INTERVAL, RETRY_INTERVAL},
    LocalTime, SenderLog,
};
use crate::{
    base::ids::MemberId,
    client::core::bound::TableBound,
    wire::delivery::{LogOffset, MessageLogId},
};

/// The most logs that are kept. To make room, the log that has been idle longest is forgotten.
pub(super) const LOGS_MAX: TableBound = TableBound::new(4096, 24);

/// From this many logs on, each new log causes a review.
const REVIEW_FROM: TableBound = TableBound::new(3072, 5);

/// How many logs one review covers, which is what one request to the service holds.
const REVIEW_LOGS: TableBound = TableBound::new(32, 2);

/// The most dormant logs that a new neighbour is told of. It is far below the number that are kept,
/// because a neighbour that had forgotten such a log would report a false gap.
pub(in super::super) const INTRODUCED_LOGS_MAX: TableBound = TableBound::new(1024, 2);

/// A log whose duplicates the store can no longer recognise.
#[derive(Debug)]
pub(crate) struct ForgottenLog {
    pub(crate) id: MessageLogId,
    /// The latest timestamp in its signatures.
    pub(crate) signed_at: Option<u64>,
    pub(crate) used_at: LocalTime,
}

type Logs = BTreeMap<MessageLogId, SenderLog>;

/// Returns the latest dormant logs that have had an entry since a date, each with the time at which
/// it got its last entry. The earliest is first.
pub(super) fn latest_dormant(logs: &Logs, since: LocalTime) -> Vec<(LocalTime, MessageLogId)> {
    let dormant = logs.iter().filter(|(_, log)| log.is_dormant && log.sent_at >= Some(since));
    let mut latest = Vec::from_iter(dormant.map(|(id, log)| (log.active_at, *id)));
    latest.sort_unstable();
    latest.split_off(latest.len().saturating_sub(INTRODUCED_LOGS_MAX.get()))
}

/// Decides which dormant logs to forget.
#[derive(Debug, Default)]
pub(super) struct LogReview {
    pub(super) has_new_log: bool,
    next_at: LocalTime,
    /// The logs whose senders the service has been asked about.
    pending: Vec<(MemberId, MessageLogId)>,
}

impl LogReview {
    /// Begins a review if one is due. Returns the members to ask the service about, and the logs to
    /// forget at once because their senders are unknown. A log with a timestamp from
    /// `signed_before` on is kept, because only its positions detect its replays.
    pub(super) fn begin(
        &mut self,
        logs: &Logs,
        signed_before: u64,
        now: LocalTime,
    ) -> (Vec<MemberId>, Vec<MessageLogId>) {
        let is_due = logs.len() >= REVIEW_FROM.get() && self.next_at <= now;
        if !is_due || !std::mem::take(&mut self.has_new_log) {
            return Default::default();
        }
        self.next_at = now + RETRY_INTERVAL;
        // An absent member may still have to be told of the latest logs.
        let kept_from = latest_dormant(logs, LocalTime::MIN).first().map(|(at, _)| *at);
        let candidates = logs.iter().filter(|(_, log)| {
            log.is_dormant
                && log.signed_at < Some(signed_before)
                && (log.end == LogOffset::default() || Some(log.active_at) < kept_from)
        });
        let mut idlest = Vec::from_iter(candidates.map(|(id, log)| (log.used_at, *id)));
        idlest.sort_unstable();
        self.pending.clear();
        let mut unknown = Vec::new();
        for (_, id) in idlest.into_iter().take(REVIEW_LOGS.get()) {
            match logs[&id].sender {
                Some(member) => self.pending.push((member, id)),
                None => unknown.push(id),
            }
        }
        (self.pending.iter().map(|(member, _)| *member).collect(), unknown)
    }

    /// Takes the service's answer about a member, and returns the logs to forget. `runs` tells
    /// whether a log's process still runs.
    pub(super) fn end(
        &mut self,
        logs: &mut Logs,
        member: MemberId,
        runs: impl Fn(MessageLogId) -> bool,
        now: LocalTime,
    ) -> Vec<MessageLogId> {
        let mut ended = Vec::new();
        for (_, id) in self.pending.extract_if(.., |it| it.0 == member) {
            let Some(log) = logs.get_mut(&id).filter(|log| log.is_dormant) else { continue };
            if runs(id) {
                log.used_at = now;
                // In a room of thousands, reviews that forget nothing must not load the service.
                self.next_at = now + REFRESH_INTERVAL;
            } else {
                ended.push(id);
            }
        }
        ended
    }
}
