//! Tracks the pages that have changed since the image was last written. Applying an entry only adds
//! page numbers to a set, and a record that changes ten times between two flushes is written once.

use std::{collections::BTreeSet, mem};

use prometheus::IntCounter;

use crate::{
    base::log,
    registry::{Dataset, Serial},
    storage::{
        image_store::{ImagePage, Stamp, Tally, number_of},
        raft_types::SnapshotMeta,
    },
};

/// The target number of pages in a batch. This many dirty pages wake the writer early, because sled
/// frees nothing during a batch, and so needs ten times the batch's size in memory.
pub(super) const BATCH_PAGES: usize = 64;

/// The maximum number of dirty pages while the disk stalls, about 3 MB of page numbers. Beyond it
/// the whole image is rewritten. That takes seconds, during which more pages change.
const PAGES_MAX: usize = 1 << 16;

/// Up to this many pages are encoded under the registry's lock. Larger sets are encoded from a copy
/// of the registry, without the lock. Making the copy costs about as much as encoding this many
/// pages: up to a millisecond with a million records.
const ENCODED_AT_ONCE_MAX: usize = 256;

/// The pages that have changed since the writer last collected them.
#[derive(Debug)]
pub(in crate::storage) struct DirtyPages {
    pages: BTreeSet<u64>,
    /// Whether the whole image must be rewritten.
    needs_rewrite: bool,
    /// Whether an entry was applied since the last collection, even if it changed no record.
    is_dirty: bool,
    writer: WriterState,
    given_up: IntCounter,
}

/// The state of the image writer, which decides whether a change must wake it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriterState {
    /// The writer was woken, and has not collected the changes yet.
    Woken,
    /// The writer will collect the changes when its flush interval ends.
    Scheduled,
    /// The writer found no changes, and sleeps until it is woken.
    Asleep,
}

/// The changes that the image lacks, as of one entry.
#[derive(Debug)]
pub(in crate::storage) enum ImageChanges {
    /// The changed pages, already encoded.
    Pages(Vec<ImagePage>, Stamp),
    /// The numbers of the changed pages, and a copy of the registry to encode them from.
    Numbers(BTreeSet<u64>, Dataset, Stamp),
    /// The whole registry, which replaces the image.
    Whole(Dataset, Stamp),
}

impl DirtyPages {
    /// Starts with no dirty pages if `has_image`, and otherwise schedules a full write.
    pub(in crate::storage) fn new(has_image: bool, given_up: IntCounter) -> Self {
        let (pages, writer) = (BTreeSet::new(), WriterState::Scheduled);
        Self { pages, needs_rewrite: !has_image, is_dirty: !has_image, writer, given_up }
    }

    /// Marks the pages of the changed records as dirty. Returns whether the writer must be woken.
    #[must_use]
    pub(in crate::storage) fn note(&mut self, changed: impl IntoIterator<Item = Serial>) -> bool {
        self.is_dirty = true;
        if !self.needs_rewrite {
            self.pages.extend(changed.into_iter().map(number_of));
        }
        if self.pages.len() > PAGES_MAX {
            log::warn!("the image writer cannot keep up; the image is discarded");
            self.given_up.inc();
            return self.replace();
        }
        let must_wake = match self.writer {
            WriterState::Woken => false,
            WriterState::Scheduled => self.pages.len() >= BATCH_PAGES,
            WriterState::Asleep => true,
        };
        self.wake_if(must_wake)
    }

    /// Records that the registry was replaced; returns whether the writer must be woken.
    #[must_use]
    pub(in crate::storage) fn replace(&mut self) -> bool {
        self.pages.clear();
        self.needs_rewrite = true;
        self.is_dirty = true;
        self.wake_if(self.writer == WriterState::Asleep)
    }

    fn wake_if(&mut self, must_wake: bool) -> bool {
        if must_wake {
            self.writer = WriterState::Woken;
        }
        must_wake
    }

    /// Takes all changes for the writer, or returns `None` if there are none. The arguments must
    /// describe the current registry, with no entry partly applied.
    pub(in crate::storage) fn take(
        &mut self,
        dataset: &Dataset,
        at: &SnapshotMeta,
        tally: Tally,
    ) -> Option<ImageChanges> {
        if !mem::take(&mut self.is_dirty) {
            self.writer = WriterState::Asleep;
            return None;
        }
        self.writer = WriterState::Scheduled;
        let stamp = Stamp { at: at.clone(), meta: dataset.meta.clone(), tally };
        if mem::take(&mut self.needs_rewrite) {
            return Some(ImageChanges::Whole(dataset.clone(), stamp));
        }
        let numbers = mem::take(&mut self.pages);
        if numbers.len() > ENCODED_AT_ONCE_MAX {
            return Some(ImageChanges::Numbers(numbers, dataset.clone(), stamp));
        }
        Some(ImageChanges::Pages(pages_of(numbers, dataset), stamp))
    }
}

/// Encodes pages of a registry.
pub(super) fn pages_of(
    numbers: impl IntoIterator<Item = u64>,
    dataset: &Dataset,
) -> Vec<ImagePage> {
    numbers.into_iter().map(|number| ImagePage::of(number, dataset)).collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::{storage::RunningDigest, telemetry::metrics::Metrics};

    const PAGE_RECORDS: u64 = 16;

    fn take(unsaved: &mut DirtyPages) -> Option<ImageChanges> {
        let dataset = Dataset::default();
        unsaved.take(&dataset, &SnapshotMeta::default(), RunningDigest::of(&dataset).tally())
    }

    #[test]
    fn the_writer_is_woken_once_when_asleep_or_a_batch_is_full() {
        let mut unsaved = DirtyPages::new(true, Metrics::new().image_given_up.clone());
        assert!(take(&mut unsaved).is_none(), "the image holds all");
        assert!(unsaved.note([]), "an entry that changes no record moves the position");
        assert!(!unsaved.note([Serial(1)]) && !unsaved.note([Serial(2)]), "it was called");
        let Some(ImageChanges::Pages(pages, _)) = take(&mut unsaved) else {
            panic!("nothing changed")
        };
        assert_eq!(pages.len(), 1, "neighbours share a page");
        assert!(!unsaved.note([Serial(3)]), "it comes by itself");
        let many = BATCH_PAGES as u64 * PAGE_RECORDS;
        assert!(unsaved.note((0..many).map(Serial)), "but it should not rest now");
        assert!(!unsaved.note((0..8 * many).map(Serial)));
        assert_matches!(take(&mut unsaved), Some(ImageChanges::Numbers(..)));
        let pages = |count: usize| (0..count as u64).map(|page| Serial(page * PAGE_RECORDS));
        let _ = unsaved.note(pages(ENCODED_AT_ONCE_MAX));
        assert_matches!(take(&mut unsaved), Some(ImageChanges::Pages(..)));
        let _ = unsaved.note(pages(ENCODED_AT_ONCE_MAX + 1));
        assert_matches!(take(&mut unsaved), Some(ImageChanges::Numbers(..)));
    }

    #[test]
    fn too_many_dirty_pages_cause_a_full_rewrite() {
        let metrics = Metrics::new();
        let mut unsaved = DirtyPages::new(true, metrics.image_given_up.clone());
        let far_apart = (0..=PAGES_MAX as u64).map(|page| Serial(page * PAGE_RECORDS));
        assert!(unsaved.pages.is_empty() && !unsaved.note(far_apart));
        assert_eq!((unsaved.pages.len(), metrics.image_given_up.get()), (0, 1));
        assert!(!unsaved.note([Serial(1)]), "nothing more is gathered");
        assert_matches!(take(&mut unsaved), Some(ImageChanges::Whole(..)));
        assert!(!unsaved.note([Serial(1)]));
        assert_matches!(take(&mut unsaved), Some(ImageChanges::Pages(..)));
    }
}
