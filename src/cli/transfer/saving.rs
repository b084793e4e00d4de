//! Makes a receiver's entries durable in batches, because a sync takes much longer than receiving a
//! small file. The order is:
//!
//! 1. The verified drafts are synced, so that no power cut leaves a partial file under its name.
//! 2. Each draft gets its name.
//! 3. The folders are synced. Only then has an entry an outcome, which a confirmation needs.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use emnetchain_common::platform::{
    process::descriptors_max,
    sync_batch::{sync_dirs, sync_files},
};

use super::{
    download::{Download, SYNC_BLOCKS},
    draft::IDLE_DRAFTS_MAX,
    inbox::{DownloadError, FilePlace, InboxDir},
};

/// The most entries in a batch. A receiver that is killed leaves this many drafts, which must not
/// displace those of other transfers.
const BATCH_ENTRIES_MAX: usize = IDLE_DRAFTS_MAX / 2;

/// Each draft stays open for its lock. A batch gets this fraction of the process's descriptors, so
/// that the batches of four transfers leave half of them free.
const DESCRIPTOR_SHARES: usize = 8;

/// An entry, and what became of it. A folder that is in place has no outcome.
pub(super) type EntryOutcome = (usize, Result<FilePlace, DownloadError>);

/// The result of [`UnsavedEntries::save`].
#[derive(Default)]
pub(super) struct SavedEntries {
    /// In the order of the list.
    pub(super) outcomes: Vec<EntryOutcome>,
    /// The files whose name was taken at the last moment, and which need another place.
    pub(super) displaced: Vec<(usize, Download)>,
}

/// The entries that lack nothing but a sync.
pub(super) struct UnsavedEntries {
    /// Verified drafts, each with a name that was free.
    drafts: Vec<(usize, Download, FilePlace)>,
    /// The entries that have their name. A folder has no place.
    named: Vec<(usize, Option<FilePlace>)>,
    /// The folders that hold these names, or are such an entry.
    folders: BTreeSet<PathBuf>,
    draft_blocks: u64,
    entries_max: usize,
}

impl UnsavedEntries {
    pub(super) fn new() -> Self {
        Self {
            drafts: Vec::new(),
            named: Vec::new(),
            folders: BTreeSet::new(),
            draft_blocks: 0,
            entries_max: (descriptors_max() / DESCRIPTOR_SHARES).clamp(1, BATCH_ENTRIES_MAX),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.drafts.is_empty() && self.named.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.drafts.len() + self.named.len() >= self.entries_max || self.draft_blocks >= SYNC_BLOCKS
    }

    pub(super) fn add_draft(&mut self, entry: usize, download: Download, place: FilePlace) {
        self.draft_blocks += download.blocks();
        self.drafts.push((entry, download, place));
    }

    /// Adds a file that has its name. Even one that was there already needs the sync, because a
    /// receiver may have been killed just after it renamed the file.
    pub(super) fn add_file(&mut self, entry: usize, place: FilePlace, inbox: &InboxDir) {
        self.folders.insert(inbox.folder_of(&place.path));
        self.named.push((entry, Some(place)));
    }

    pub(super) fn add_folder(&mut self, entry: usize, path: PathBuf) {
        self.folders.extend(path.parent().map(Path::to_owned));
        self.folders.insert(path);
        self.named.push((entry, None));
    }

    /// Saves all entries. A failed sync fails every entry that it was for, and is not retried: the
    /// kernel may have dropped the data, and a second sync would succeed.
    pub(super) fn save(&mut self, inbox: &InboxDir) -> SavedEntries {
        let (mut saved, drafts) = (SavedEntries::default(), std::mem::take(&mut self.drafts));
        self.draft_blocks = 0;
        let synced = sync_files(&Vec::from_iter(drafts.iter().map(|(_, it, _)| it.file())));
        for (entry, mut download, place) in drafts {
            match copy_of(&synced).and_then(|()| download.publish(place, inbox)) {
                Ok(Some(place)) => self.add_file(entry, place, inbox),
                Ok(None) => saved.displaced.push((entry, download)),
                Err(error) => saved.outcomes.push((entry, Err(error))),
            }
        }
        let folders = std::mem::take(&mut self.folders);
        let synced = sync_dirs(&Vec::from_iter(folders.iter().map(PathBuf::as_path)));
        for (entry, place) in self.named.drain(..) {
            let outcome = copy_of(&synced).map(|()| place).transpose();
            saved.outcomes.extend(outcome.map(|outcome| (entry, outcome)));
        }
        saved.outcomes.sort_by_key(|(entry, _)| *entry);
        saved
    }
}

fn copy_of(synced: &io::Result<()>) -> Result<(), DownloadError> {
    synced.as_ref().copied().map_err(|error| io::Error::new(error.kind(), error.to_string()).into())
}
