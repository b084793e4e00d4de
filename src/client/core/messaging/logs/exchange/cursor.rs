//! What one neighbour has been sent and told of one log.

use std::collections::BTreeSet;

use super::{
    super::{LocalTime, store::SenderLog, view::NodeView},
    fetch::Wanted,
    lazy::LazyEntries,
};
use crate::{
    base::ids::Part,
    wire::delivery::{ControlFrame, DoubtVerdict, LogOffset, LogProgress, MessageLogId},
};

/// A neighbour's position in a log, and the work that is pending for it there.
#[derive(Debug, Default)]
pub(super) struct NeighbourCursor {
    /// The neighbour has, or has been sent, all entries before this position.
    pub(super) sent: LogOffset,
    /// When to fetch again the entries that the neighbour lacks, after a fetch has found nothing.
    pub(super) search_at: LocalTime,
    /// Until this time the neighbour is assumed to be getting the log from its other side, because
    /// it has recently reported entries that this node did not send it.
    pub(super) served_until: LocalTime,
    /// The positions of the receipts that have yet to be sent to the neighbour.
    pub(super) receipts: BTreeSet<LogOffset>,
    /// The range that the neighbour has requested with a fetch, and has not been sent yet.
    pub(super) asked: Option<Wanted>,
    pub(super) lazy: LazyEntries,
    /// Whether the next report is to be sent even if it acknowledges nothing new, because the
    /// neighbour would otherwise send this node its own copies of entries that bypassed the chain.
    pub(super) is_report_owed: bool,
    /// Whether the neighbour has reported a doubt. From then on only its verdicts confirm messages.
    pub(super) has_doubt: bool,
    /// The last progress report sent, so that only changes are sent. Its `have` is left at zero,
    /// because a longer log alone is usually no reason for a new report.
    reported: LogProgress,
    reported_doubt: u64,
    reported_verdict: DoubtVerdict,
}

impl NeighbourCursor {
    /// Forgets which progress and doubt the neighbour was told, so that both are sent again.
    pub(super) fn repeat_report(&mut self) {
        self.reported = LogProgress::default();
        self.reported_doubt = 0;
    }

    /// Returns the next frame that updates the neighbour on side `part` about a log. The report
    /// speaks for this node and for all nodes on its opposite side.
    pub(super) fn poll_report(
        &mut self,
        id: MessageLogId,
        log: &SenderLog,
        part: Part,
        view: &NodeView,
    ) -> Option<ControlFrame> {
        // Any report would make the neighbour create the log. Stay silent about a finished log that
        // the neighbour does not know, so that the logs of former members die out.
        if self.sent == LogOffset::default() && !log.is_alive(view.now) {
            return None;
        }
        // A doubt is sent before the progress report that lists the same messages as lost.
        // Otherwise their sender would count them as definitely lost.
        if self.reported_doubt != log.doubt {
            self.reported_doubt = log.doubt;
            return Some(ControlFrame::Doubt(id, log.doubt));
        }
        let confirmed = log.delivered.message().min(log.confirmed_by(part.opposite(), view));
        let verdict = DoubtVerdict { confirmed, missed: log.missed.clone() };
        if log.doubt > 0 && verdict != self.reported_verdict {
            self.reported_verdict = verdict.clone();
            return Some(ControlFrame::Verdict(id, verdict));
        }
        let acked = log.delivered.min(log.acked_by(part.opposite(), view));
        let progress = LogProgress { acked, lost: log.lost.clone(), ..LogProgress::default() };
        let is_owed = std::mem::take(&mut self.is_report_owed);
        if progress == self.reported && !is_owed {
            return None;
        }
        self.reported = progress.clone();
        Some(ControlFrame::Progress(id, LogProgress { have: log.end, ..progress }))
    }
}
