//! The files of one transfer at a receiver. Each entry is examined in turn: a folder is created,
//! and a file is found to be there already, refused, or wanted.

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
};

/// The most drafts of a transfer. Blocks come in order, so few files are incomplete at a time.
const OPEN_DOWNLOADS_MAX: usize = 8;

/// An entry, and what became of it. A folder that is in place has none.
pub(super) type EntryOutcome = (usize, Result<FilePlace, DownloadError>);

pub(super) struct FileBatch {
    pub(super) list: FileList,
    private: PrivateEntries,
    /// The number of entries that have been examined.
    examined: usize,
    /// Of the entry after those.
    search: Option<PlaceSearch>,
    /// Files of which no block has come, and their sum.
    wanted: BTreeSet<usize>,
    wanted_bytes: u64,
    open: BTreeMap<usize, Download>,
    /// The blocks of the entries that have an outcome.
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
            wanted,
            wanted_bytes: 0,
            open,
            settled_blocks,
        }
    }

    pub(super) fn is_done(&self) -> bool {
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
    pub(super) fn step(&mut self, inbox: &InboxDir, reserved: u64) -> Option<EntryOutcome> {
        if let Some((&entry, download)) = self.open.iter_mut().find(|(_, it)| it.has_work()) {
            let outcome = download.step(inbox).transpose()?;
            return Some(self.settle(entry, outcome));
        }
        let entry = self.can_examine().then_some(self.examined)?;
        let outcome = self.examine(entry, inbox, reserved).transpose()?;
        self.examined = entry + 1;
        self.search = None;
        Some(self.settle(entry, outcome))
    }

    /// Returns the place of a file that is there already.
    fn examine(
        &mut self,
        entry: usize,
        inbox: &InboxDir,
        reserved: u64,
    ) -> Result<Option<FilePlace>, DownloadError> {
        if let Some(content) = self.list.content(entry) {
            let path = self.local_path(entry, inbox);
            let search = self.search.get_or_insert_with(|| PlaceSearch::new(path.clone(), content));
            match search.step(inbox)? {
                Some(place) if !place.is_existing => {}
                found => return Ok(found),
            }
            self.want(entry, path, content, inbox, reserved)?;
        } else {
            inbox.create_folder(&self.list.path(entry), self.private.access(entry))?;
        }
        self.examined = entry + 1;
        self.search = None;
        Ok(None)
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
        let draft = match content.size {
            // No block will come to open it.
            0 => Some(inbox.drafts.create(&content, access)?),
            _ => inbox.drafts.resume(&content, access),
        };
        let download = draft.map(|draft| Download::new(path, content, draft)).transpose()?;
        let needed = download.as_ref().map_or(content.size, Download::lacking_bytes);
        if !inbox.drafts.make_room(reserved.saturating_add(self.lacking_bytes() + needed)) {
            download.map(Download::suspend);
            return Err(DownloadError::NoSpace);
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
    ) -> Option<EntryOutcome> {
        let (entry, index) = self.list.locate(block)?;
        let outcome = self.write_to(entry, inbox, index, bytes).transpose()?;
        Some(self.settle(entry, outcome))
    }

    fn write_to(
        &mut self,
        entry: usize,
        inbox: &InboxDir,
        index: u64,
        bytes: &[u8],
    ) -> Result<Option<FilePlace>, DownloadError> {
        if let Some(content) = self.list.content(entry)
            && self.can_open()
            && self.wanted.remove(&entry)
        {
            self.wanted_bytes -= content.size;
            let path = self.local_path(entry, inbox);
            let draft = inbox.drafts.create(&content, self.private.access(entry))?;
            self.open.insert(entry, Download::new(path, content, draft)?);
        }
        let Some(download) = self.open.get_mut(&entry) else { return Ok(None) };
        download.write(index, bytes)?;
        download.step(inbox)
    }

    fn settle(&mut self, entry: usize, outcome: Result<FilePlace, DownloadError>) -> EntryOutcome {
        self.open.remove(&entry);
        self.settled_blocks += self.list.content(entry).map_or_default(|it| block_count(it.size));
        (entry, outcome)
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
        assert_matches!(outcome, Some((0, Err(DownloadError::NoSpace))));
    }

    #[test]
    fn scattered_blocks_open_few_drafts_and_all_files_still_arrive() {
        let (dir, bytes) = (tempfile::tempdir().unwrap(), vec![1; 2 * BLOCK_BYTES]);
        let (inbox, mut batch) = (InboxDir::open(dir.path(), false).unwrap(), batch(20, &bytes));
        let count = || std::fs::read_dir(&dir).unwrap().count();
        while batch.has_work() {
            assert!(batch.step(&inbox, 0).is_none());
        }
        for file in (0..20).rev() {
            assert!(batch.write(&inbox, 2 * file, &bytes[..BLOCK_BYTES]).is_none());
        }
        assert_eq!(count(), OPEN_DOWNLOADS_MAX);
        let mut saved = 0;
        for _round in 0..2 {
            for block in batch.missing().into_iter().flatten() {
                let outcome = batch.write(&inbox, block, &bytes[..BLOCK_BYTES]);
                saved += usize::from(matches!(outcome, Some((_, Ok(_)))));
            }
        }
        assert_eq!((batch.is_done(), batch.blocks(), saved, count()), (true, 40, 20, 20));
    }
}
