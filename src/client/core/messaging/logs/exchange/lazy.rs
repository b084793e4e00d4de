//! Lazy forwarding. A neighbour gets most small entries straight from their sender, or along a
//! tree. This node sends it such an entry only if the neighbour does not report having it in time.

use std::{collections::VecDeque, ops::Range, time::Duration};

use super::super::{LocalTime, timing::TRANSIT_TIME};
use crate::wire::delivery::LogOffset;

/// How long a neighbour has to report an entry, in addition to the round trip of its link. This
/// covers the batching of its reports, and a retransmission on its link to the sender.
const REPORT_WAIT: Duration = Duration::from_millis(200);

/// How long this node's own report may wait for another frame to share its packet.
pub(super) const REPORT_DELAY: Duration = Duration::from_millis(80);

/// The latest unbroken run of a log's entries that the neighbour also gets by another path.
#[derive(Debug, Default)]
pub(super) struct LazyEntries {
    /// Consecutive ranges of the log, each with the time at which this node got it.
    spans: VecDeque<(Range<LogOffset>, LocalTime)>,
}

impl LazyEntries {
    pub(super) fn push(&mut self, span: Range<LogOffset>, now: LocalTime) {
        if self.spans.back().is_some_and(|(last, _)| last.end != span.start) {
            self.spans.clear();
        }
        while self.spans.pop_front_if(|(_, at)| *at + TRANSIT_TIME <= now).is_some() {}
        self.spans.push_back((span, now));
    }

    /// Returns until when the `unsent` rest of the log is withheld, if it is at all.
    ///
    /// It is not withheld if it contains any entry that only the chain brings, such as a large
    /// message. Entries are sent in order, so that message would otherwise wait at every hop.
    pub(super) fn withheld_until(
        &self,
        unsent: Range<LogOffset>,
        round_trip: Duration,
    ) -> Option<LocalTime> {
        self.spans.back().filter(|(last, _)| last.end == unsent.end)?;
        let index = self.spans.partition_point(|(span, _)| span.end <= unsent.start);
        let (_, at) = self.spans.get(index).filter(|(span, _)| span.contains(&unsent.start))?;
        Some(*at + (REPORT_WAIT + round_trip).min(TRANSIT_TIME))
    }
}
