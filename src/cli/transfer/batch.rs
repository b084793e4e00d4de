//! The files of one transfer at a receiver. Each entry is examined in turn: a folder is created,
//! and a file is found to be there already, refused, or wanted. Entries that are in place or
//! verified get their outcome when they are saved.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::{
    access::PrivateEntries,
    blocks::{BlockSet, block_count},
    content::FileContent,
    download::Download,
    inbox::{DownloadError, FilePlace, InboxDir, InboxPath, PlaceSearch},
    list::FileList,
    message::REQUEST_RANGES_MAX,
    saving::{EntryOutcome, UnsavedEntries},
};

/// The most incomplete files of a transfer. Blocks come in order, so there are few at a time.
const OPEN_DOWNLOADS_MAX: usize = 8;

/// The place of a file that needs no further work, or `None`.
type EntryProgress = Result<Option<FilePlace>, DownloadError>;

pub(super) struct FileBatch {
    pub(super) list: FileList,
    private: PrivateEntries,
    /// The number of entries that have been examined.
    examined: usize,
    /// Of the entry after those.
    search: Option<PlaceSearch>,
    /// The folder of the latest file that was examined, to which no link has led.
    checked_folder: Option<usize>,
    /// The disk's free space at the latest query, less what has been written since.
    free_bytes: u64,
    /// Files of which no block has come, and their sum.
    wanted: BTreeSet<usize>,
    wanted_bytes: u64,
    open: BTreeMap<usize, Download>,
    unsaved: UnsavedEntries,
    /// The blocks of the entries that are unsaved, or have an outcome.
    settled_blocks: u64,
}

impl FileBatch {
    pub(super) fn new(list: FileList, private: PrivateEntries) -> Self {
        let (wanted, open, settled_blocks) =
            (BTreeSet::new(), BTreeMap::new(), list.blocks(0).start);
        Self {
            list,
            private,
            examined: 0,
            search: None,
            checked_folder: None,
            free_bytes: 0,
            unsaved: UnsavedEntries::new(),
            wanted,
            wanted_bytes: 0,
            open,
            settled_blocks,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.lacks_nothing() && self.unsaved.is_empty()
    }

    fn lacks_nothing(&self) -> bool {
        self.examined == self.list.len() && self.wanted.is_empty() && self.open.is_empty()
    }

    /// Returns whether [`Self::step`] can do something without further blocks.
    pub(super) fn has_work(&self) -> bool {
        self.can_examine() || self.open.values().any(Download::has_work)
    }

    fn can_examine(&self) -> bool {
        self.examined < self.list.len() && self.can_open()
    }

    fn can_open(&self) -> bool {
        self.open.len() < OPEN_DOWNLOADS_MAX
    }

    /// Does a bounded amount of work. Other transfers have yet to write `reserved` bytes.
    pub(super) fn step(&mut self, inbox: &InboxDir, reserved: u64) -> Vec<EntryOutcome> {
        let busy = self.open.iter_mut().find(|(_, it)| it.has_work());
        let (entry, progress) = if let Some((&entry, download)) = busy {
            (entry, download.step(inbox))
        } else if self.can_examine() {
            (self.examined, self.examine(inbox, reserved))
        } else {
            return Vec::new();
        };
        self.advance(entry, progress, inbox)
    }

    /// Works on the next entry. Returns the place of a file that is there already.
    fn examine(&mut self, inbox: &InboxDir, reserved: u64) -> EntryProgress {
        let entry = self.examined;
        if let Some(content) = self.list.content(entry) {
            let (path, folder) = (self.local_path(entry, inbox), self.list.parent(entry));
            // A search would follow a link, and tell the sender which names are free behind it.
            if self.checked_folder != folder {
                inbox.resolve(&path)?;
                self.checked_folder = folder;
            }
            let search = self.search.get_or_insert_with(|| PlaceSearch::new(path.clone(), content));
            match search.step(inbox)? {
                Some(place) if !place.is_existing => {}
                found => return Ok(found),
            }
            self.want(entry, path, content, inbox, reserved)?;
        } else {
            let folder = inbox.create_folder(&self.list.path(entry), self.private.access(entry))?;
            self.unsaved.add_folder(entry, folder);
        }
        self.end_examination();
        Ok(None)
    }

    fn end_examination(&mut self) {
        self.examined += 1;
        self.search = None;
    }

    fn want(
        &mut self,
        entry: usize,
        path: InboxPath,
        content: FileContent,
        inbox: &InboxDir,
        reserved: u64,
    ) -> Result<(), DownloadError> {
        let access = self.private.access(entry);
        let download = match inbox.drafts.resume(&content, access) {
            Some(draft) => Some(Download::resume(path, content, draft)?),
            // No block will come to open it.
            None if content.size == 0 => {
                Some(Download::new(path, content, inbox.drafts.create(&content, access)?))
            }
            None => None,
        };
        let own = download.as_ref().map_or(content.size, Download::lacking_bytes);
        let needed = reserved.saturating_add(self.lacking_bytes() + own);
        if needed > self.free_bytes {
            let Some(free) = inbox.drafts.make_room(needed) else {
                download.map(Download::suspend);
                return Err(DownloadError::NoSpace);
            };
            self.free_bytes = free;
        }
        if let Some(download) = download {
            self.open.insert(entry, download);
        } else {
            self.wanted.insert(entry);
            self.wanted_bytes += content.size;
        }
        Ok(())
    }

    /// Stores a block if its file can be open now. Otherwise a later request asks for it again.
    pub(super) fn write(
        &mut self,
        inbox: &InboxDir,
        block: u64,
        bytes: &[u8],
    ) -> Vec<EntryOutcome> {
        let Some((entry, index)) = self.list.locate(block) else { return Vec::new() };
        self.free_bytes = self.free_bytes.saturating_sub(bytes.len() as u64);
        let progress = self.write_to(entry, inbox, index, bytes);
        self.advance(entry, progress, inbox)
    }

    fn write_to(
        &mut self,
        entry: usize,
        inbox: &InboxDir,
        index: u64,
        bytes: &[u8],
    ) -> EntryProgress {
        if let Some(content) = self.list.content(entry)
            && self.can_open()
            && self.wanted.remove(&entry)
        {
            self.wanted_bytes -= content.size;
            let path = self.local_path(entry, inbox);
            let draft = inbox.drafts.create(&content, self.private.access(entry))?;
            self.open.insert(entry, Download::new(path, content, draft));
        }
        let Some(download) = self.open.get_mut(&entry) else { return Ok(None) };
        download.write(index, bytes)?;
        download.step(inbox)
    }

    /// Records an entry's progress, and saves the unsaved entries if no more should join them.
    fn advance(
        &mut self,
        entry: usize,
        progress: EntryProgress,
        inbox: &InboxDir,
    ) -> Vec<EntryOutcome> {
        let mut outcomes = Vec::new();
        if let Some(result) = progress.transpose() {
            if entry == self.examined {
                self.end_examination();
            }
            self.settled_blocks +=
                self.list.content(entry).map_or_default(|it| block_count(it.size));
            match (result, self.open.remove(&entry)) {
                (Ok(place), Some(download)) if !place.is_existing => {
                    self.unsaved.add_draft(entry, download, place);
                }
                (Ok(place), _) => self.unsaved.add_file(entry, place, inbox),
                (Err(error), _) => outcomes.push((entry, Err(error))),
            }
        }
        if self.unsaved.is_full() || self.lacks_nothing() {
            outcomes.extend(self.save(inbox));
        }
        outcomes
    }

    /// Saves the entries that lack nothing but a sync.
    pub(super) fn save(&mut self, inbox: &InboxDir) -> Vec<EntryOutcome> {
        let saved = self.unsaved.save(inbox);
        for (entry, download) in saved.displaced {
            self.settled_blocks -= download.blocks();
            self.open.insert(entry, download);
        }
        saved.outcomes
    }

    fn local_path(&self, entry: usize, inbox: &InboxDir) -> InboxPath {
        inbox.local_path(&self.list.path(entry))
    }

    /// Keeps the drafts that hold anything, and returns whether there was one.
    pub(super) fn suspend(self) -> bool {
        self.open.into_values().map(Download::suspend).filter(|is_kept| *is_kept).count() > 0
    }

    /// Returns the number of blocks that it no longer needs.
    pub(super) fn blocks(&self) -> u64 {
        self.settled_blocks + self.open.values().map(Download::blocks).sum::<u64>()
    }

    /// Returns the disk space that the examined files still need.
    pub(super) fn lacking_bytes(&self) -> u64 {
        self.wanted_bytes + self.open.values().map(Download::lacking_bytes).sum::<u64>()
    }

    /// Returns the first ranges of blocks that it can take.
    pub(super) fn missing(&self) -> Vec<Range<u64>> {
        let mut missing = BlockSet::default();
        for (entry, download) in &self.open {
            let start = self.list.blocks(*entry).start;
            for range in download.missing().take(REQUEST_RANGES_MAX) {
                missing.insert(start + range.start..start + range.end);
            }
        }
        for entry in self.wanted.iter().take_while(|_| self.can_open()) {
            missing.insert(self.list.blocks(*entry));
        }
        missing.into_ranges().take(REQUEST_RANGES_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::{
        super::{blocks::BLOCK_BYTES, list::ListEntry},
        *,
    };

    fn batch(files: u8, bytes: &[u8]) -> FileBatch {
        let content = Some(FileContent::of(bytes));
        let entry = |number| ListEntry { depth: 0, name: vec![b'a' + number], content };
        let list = FileList::new((0..files).map(entry).collect(), 0).unwrap();
        FileBatch::new(list, PrivateEntries::default())
    }

    #[test]
    fn space_that_other_transfers_need_is_not_free() {
        let dir = tempfile::tempdir().unwrap();
        let outcome = batch(1, b"x").step(&InboxDir::open(dir.path(), false).unwrap(), u64::MAX);
        assert_matches!(outcome[..], [(0, Err(DownloadError::NoSpace))]);
    }

    #[test]
    fn a_name_that_is_taken_while_its_draft_waits_for_the_sync_is_not_overwritten() {
        for keeps_both in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let (inbox, mut batch) =
                (InboxDir::open(dir.path(), keeps_both).unwrap(), batch(3, b"abc"));
            let work = |batch: &mut FileBatch| {
                let steps = std::iter::from_fn(|| batch.has_work().then(|| batch.step(&inbox, 0)));
                Vec::from_iter(steps.flatten())
            };
            work(&mut batch);
            for (block, name, other) in [(0, "a", "abc"), (1, "b", "xyz")] {
                assert!(batch.write(&inbox, block, b"abc").is_empty());
                std::fs::write(dir.path().join(name), other).unwrap();
            }
            let mut outcomes = batch.write(&inbox, 2, b"abc");
            outcomes.extend(work(&mut batch));
            outcomes.sort_by_key(|(entry, _)| *entry);
            let paths = outcomes.into_iter().map(|(_, it)| Some(it.ok()?.path.to_string()));
            let expected = [Some("a"), keeps_both.then_some("b-ba7816bf"), Some("c")];
            assert_eq!(Vec::from_iter(paths), expected.map(|it| it.map(String::from)));
            assert_eq!((batch.is_done(), batch.blocks()), (true, 3));
            assert_eq!(std::fs::read(dir.path().join("b")).unwrap(), b"xyz");
            assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 3 + usize::from(keeps_both));
        }
    }

    #[test]
    fn scattered_blocks_open_few_drafts_and_all_files_still_arrive() {
        let (dir, bytes) = (tempfile::tempdir().unwrap(), vec![1; 2 * BLOCK_BYTES]);
        let (inbox, mut batch) = (InboxDir::open(dir.path(), false).unwrap(), batch(20, &bytes));
        let count = || std::fs::read_dir(&dir).unwrap().count();
        while batch.has_work() {
            assert!(batch.step(&inbox, 0).is_empty());
        }
        for file in (0..20).rev() {
            assert!(batch.write(&inbox, 2 * file, &bytes[..BLOCK_BYTES]).is_empty());
        }
        assert_eq!(count(), OPEN_DOWNLOADS_MAX);
        let mut saved = 0;
        for _round in 0..2 {
            for block in batch.missing().into_iter().flatten() {
                let outcomes = batch.write(&inbox, block, &bytes[..BLOCK_BYTES]);
                saved += outcomes.iter().filter(|(_, outcome)| outcome.is_ok()).count();
            }
        }
        assert_eq!((batch.is_done(), batch.blocks(), saved, count()), (true, 40, 20, 20));
    }
}
