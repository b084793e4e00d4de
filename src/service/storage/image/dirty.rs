//! Tracks the pages that have changed since the image was last written. Applying an entry only adds
//! page numbers to a set, and a record that changes ten times between two flushes is written once.

use std::{collections::BTreeSet, mem};

use prometheus::IntCounter;

use crate::{
    base::log,
    registry::{Image, Serial},
    storage::{
        image_store::{ImagePage, Stamp, Tally, number_of},
        raft_types::SnapshotMeta,
    },
};

/// Pages in a batch; the writer is called before it has rested when this many wait. sled frees
/// nothing during a batch, and so takes ten times its size in memory.
pub(super) const BATCH_PAGES: usize = 64;

/// Pages that may wait while the disk does not answer, some 3 MB of numbers. With more the image
/// is given up, and written again as a whole, which takes seconds, and more changes meanwhile.
const PAGES_MAX: usize = 1 << 16;

/// More pages than these are encoded from a copy of the registry, without its lock. A copy costs
/// about as much: up to a millisecond with a million records.
const ENCODED_AT_ONCE_MAX: usize = 256;

/// The pages that changed since the writer came last.
#[derive(Debug)]
pub(in crate::storage) struct DirtyPages {
    pages: BTreeSet<u64>,
    /// Nothing that the image holds counts any more.
    is_whole: bool,
    /// An entry was applied, though it may have changed no record.
    is_dirty: bool,
    writer: WriterState,
    given_up: IntCounter,
}

/// Where the writer is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriterState {
    /// It was called, and has not come yet.
    Called,
    /// It comes by itself when it has rested.
    Resting,
    /// It found nothing, and comes when it is called.
    Away,
}

/// The changes that the image lacks, as of one entry.
#[derive(Debug)]
pub(in crate::storage) enum ImageChanges {
    /// Pages that overwrite those of the image.
    Pages(Vec<ImagePage>, Stamp),
    /// The same, still to be encoded from this registry.
    Numbers(BTreeSet<u64>, Image, Stamp),
    /// The whole registry, which replaces the image.
    Whole(Image, Stamp),
}

impl DirtyPages {
    /// Begins behind an image that holds all of the registry, or without one.
    pub(in crate::storage) fn new(has_image: bool, given_up: IntCounter) -> Self {
        let (pages, writer) = (BTreeSet::new(), WriterState::Resting);
        Self { pages, is_whole: !has_image, is_dirty: !has_image, writer, given_up }
    }

    /// Notes the records that an entry changed; returns whether the writer must be called.
    #[must_use]
    pub(in crate::storage) fn note(&mut self, changed: impl IntoIterator<Item = Serial>) -> bool {
        self.is_dirty = true;
        if !self.is_whole {
            self.pages.extend(changed.into_iter().map(number_of));
        }
        if self.pages.len() > PAGES_MAX {
            log::warn!("the image writer cannot keep up; the image is discarded");
            self.given_up.inc();
            return self.replace();
        }
        let is_awaited = match self.writer {
            WriterState::Called => false,
            WriterState::Resting => self.pages.len() >= BATCH_PAGES,
            WriterState::Away => true,
        };
        self.call(is_awaited)
    }

    /// Records that the registry was replaced; returns whether the writer must be woken.
    #[must_use]
    pub(in crate::storage) fn replace(&mut self) -> bool {
        self.pages.clear();
        self.is_whole = true;
        self.is_dirty = true;
        self.call(self.writer == WriterState::Away)
    }

    fn call(&mut self, is_awaited: bool) -> bool {
        if is_awaited {
            self.writer = WriterState::Called;
        }
        is_awaited
    }

    /// Hands everything over to the writer; `None` if nothing has changed. The registry is given as
    /// it is now, between two entries.
    pub(in crate::storage) fn take(
        &mut self,
        image: &Image,
        at: &SnapshotMeta,
        tally: Tally,
    ) -> Option<ImageChanges> {
        if !mem::take(&mut self.is_dirty) {
            self.writer = WriterState::Away;
            return None;
        }
        self.writer = WriterState::Resting;
        let stamp = Stamp { at: at.clone(), meta: image.meta.clone(), tally };
        if mem::take(&mut self.is_whole) {
            return Some(ImageChanges::Whole(image.clone(), stamp));
        }
        let numbers = mem::take(&mut self.pages);
        if numbers.len() > ENCODED_AT_ONCE_MAX {
            return Some(ImageChanges::Numbers(numbers, image.clone(), stamp));
        }
        Some(ImageChanges::Pages(pages_of(numbers, image), stamp))
    }
}

/// Encodes pages of a registry.
pub(super) fn pages_of(numbers: impl IntoIterator<Item = u64>, image: &Image) -> Vec<ImagePage> {
    numbers.into_iter().map(|number| ImagePage::of(number, image)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{storage::RunningDigest, telemetry::metrics::Metrics};

    const PAGE_RECORDS: u64 = 16;

    fn take(unsaved: &mut DirtyPages) -> Option<ImageChanges> {
        let image = Image::default();
        unsaved.take(&image, &SnapshotMeta::default(), RunningDigest::of(&image).tally())
    }

    #[test]
    fn the_writer_is_called_once_when_it_is_away_or_much_waits() {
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
        assert!(matches!(take(&mut unsaved), Some(ImageChanges::Numbers(..))));
        let pages = |count: usize| (0..count as u64).map(|page| Serial(page * PAGE_RECORDS));
        let _ = unsaved.note(pages(ENCODED_AT_ONCE_MAX));
        assert!(matches!(take(&mut unsaved), Some(ImageChanges::Pages(..))));
        let _ = unsaved.note(pages(ENCODED_AT_ONCE_MAX + 1));
        assert!(matches!(take(&mut unsaved), Some(ImageChanges::Numbers(..))));
    }

    #[test]
    fn an_image_that_lacks_too_much_is_given_up_and_written_again() {
        let metrics = Metrics::new();
        let mut unsaved = DirtyPages::new(true, metrics.image_given_up.clone());
        let far_apart = (0..=PAGES_MAX as u64).map(|page| Serial(page * PAGE_RECORDS));
        assert!(unsaved.pages.is_empty() && !unsaved.note(far_apart));
        assert_eq!((unsaved.pages.len(), metrics.image_given_up.get()), (0, 1));
        assert!(!unsaved.note([Serial(1)]), "nothing more is gathered");
        assert!(matches!(take(&mut unsaved), Some(ImageChanges::Whole(..))));
        assert!(!unsaved.note([Serial(1)]));
        assert!(matches!(take(&mut unsaved), Some(ImageChanges::Pages(..))));
    }
}
