//! Counts how often a `Gap` or a failed flush is a false alarm. The oracle accepts some false
//! alarms, so only these counts show whether a change has made them more frequent.

use std::fmt;

use super::{
    oracle::Oracle,
    record::{MessageId, Outcome, Seen},
};

/// The alarms in the histories of a run, and how many of them were false.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AlarmCounts {
    pub gaps: usize,
    /// The gaps whose reader has got all that it is owed by the named sender.
    pub false_gaps: usize,
    pub flushes: usize,
    pub failed_flushes: usize,
    /// The failed flushes whose messages have all reached their recipients in the end.
    pub false_failures: usize,
}

impl AlarmCounts {
    pub fn add_history(&mut self, oracle: &Oracle<'_>) {
        for (index, life) in oracle.lives.iter().enumerate() {
            let is_lacked = |id: MessageId, from: Option<u64>| {
                from.is_none_or(|_| oracle.lives[id.0].id == from)
                    && oracle.is_for(id, index)
                    && oracle.arrival(id, index).is_none()
                    && life.start.start <= oracle.sent(id).at
            };
            for (at, seen) in &life.seen {
                let Seen::Gap(from) = *seen else { continue };
                let mut earlier = oracle.messages().filter(|id| oracle.sent(*id).at <= *at);
                self.gaps += 1;
                self.false_gaps += usize::from(!earlier.any(|id| is_lacked(id, from)));
            }
            let mut flushed = 0;
            for call in &life.calls {
                let Some((_, outcome)) = call.result else { continue };
                self.flushes += 1;
                if outcome != Outcome::Flushed {
                    // A flush may report a loss that it has only now learnt of.
                    let first = if outcome == Outcome::Lost { 0 } else { flushed };
                    let is_false = (first..call.sent).all(|it| oracle.has_arrived((index, it)));
                    self.failed_flushes += 1;
                    self.false_failures += usize::from(is_false);
                }
                flushed = call.sent;
            }
        }
    }
}

impl Oracle<'_> {
    /// Returns whether a message has reached somebody, and every process that is owed it.
    fn has_arrived(&self, id: MessageId) -> bool {
        let has = |reader| self.arrival(id, reader).is_some();
        self.everyone().any(has) && self.everyone().all(|it| has(it) || !self.is_owed(id, it))
    }
}

impl fmt::Display for AlarmCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { gaps, false_gaps, flushes, failed_flushes, false_failures } = self;
        writeln!(f, "{false_gaps} of {gaps} gaps are false alarms")?;
        writeln!(f, "{failed_flushes} of {flushes} flushes fail, {false_failures} of them falsely")
    }
}
