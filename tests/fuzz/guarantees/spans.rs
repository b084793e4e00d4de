//! Sets of periods.

use std::ops::Range;

use super::Millis;

pub(super) type Span = Range<Millis>;

/// Periods, sorted by their starts. They may overlap, and an empty period marks an instant.
#[derive(Clone, Debug, Default)]
pub(super) struct Spans(Vec<Span>);

impl FromIterator<Span> for Spans {
    fn from_iter<T: IntoIterator<Item = Span>>(spans: T) -> Self {
        Self::default().with(spans)
    }
}

impl Spans {
    pub(super) fn with(&self, others: impl IntoIterator<Item = Span>) -> Self {
        let mut all = Vec::from_iter(self.0.iter().cloned().chain(others));
        all.sort_by_key(|span| span.start);
        Self(all)
    }

    pub(super) fn touching(&self, period: Span) -> impl Iterator<Item = &Span> {
        self.0.iter().filter(move |span| span.start <= period.end && period.start <= span.end)
    }

    pub(super) fn touches(&self, period: Span) -> bool {
        self.touching(period).next().is_some()
    }

    /// Returns the length of the longest part of `period` that none of these periods covers.
    pub(super) fn longest_break(&self, period: Span) -> Millis {
        let (mut longest, mut free_from) = (0, period.start);
        for span in self.touching(period.clone()) {
            longest = longest.max(span.start.saturating_sub(free_from));
            free_from = free_from.max(span.end);
        }
        longest.max(period.end.saturating_sub(free_from))
    }

    /// Merges periods that are at most `distance` apart.
    pub(super) fn bridged(mut self, distance: Millis) -> Self {
        self.0.dedup_by(|next, last| {
            let is_near = next.start <= last.end + distance;
            if is_near {
                last.end = last.end.max(next.end);
            }
            is_near
        });
        self
    }
}
