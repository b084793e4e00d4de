//! One file on a receiver's disk, from its first block until it is verified and has its name.

use std::{fs::File, io, ops::Range};

use emnetchain_common::platform::{disk, files::write_all_at, sync::sync_data};

use super::{
    blocks::{BLOCK_BYTES, BlockSet, block_count, bytes_in},
    content::{ContentCheck, FileContent, STEP_BLOCKS},
    draft::DraftFile,
    inbox::{DownloadError, FilePlace, InboxDir, InboxPath, PlaceSearch},
};

/// Blocks between two syncs. One sync at the end could outlast the sender's timeout. The event
/// queue and the senders' window hold as many, so a disk that is as fast as the line stalls nobody.
pub(super) const SYNC_BLOCKS: u64 = 256;

pub(super) struct Download {
    content: FileContent,
    draft: DraftFile,
    present: BlockSet,
    /// The blocks of an earlier transfer that have not been looked at.
    unscanned: Range<u64>,
    /// The disk space that an earlier transfer has filled.
    inherited_bytes: u64,
    /// Whether any present block is from an earlier transfer.
    has_inherited_blocks: bool,
    check: ContentCheck,
    place: PlaceSearch,
}

impl Download {
    /// Starts with an empty draft.
    pub(super) fn new(path: InboxPath, content: FileContent, draft: DraftFile) -> Self {
        Self {
            content,
            present: BlockSet::default(),
            unscanned: 0..0,
            inherited_bytes: 0,
            has_inherited_blocks: false,
            draft,
            check: ContentCheck::new(content),
            place: PlaceSearch::new(path, content),
        }
    }

    /// Starts with whatever the draft holds.
    pub(super) fn resume(
        path: InboxPath,
        content: FileContent,
        draft: DraftFile,
    ) -> io::Result<Self> {
        let (length, inherited_bytes) =
            (draft.file.metadata()?.len(), disk::allocated(&draft.file)?);
        let is_full = length == content.size;
        let blocks = if is_full { block_count(length) } else { length / BLOCK_BYTES as u64 };
        Ok(Self { unscanned: 0..blocks, inherited_bytes, ..Self::new(path, content, draft) })
    }

    pub(super) fn file(&self) -> &File {
        &self.draft.file
    }

    /// Stores a block, unless it is a duplicate or does not fit the offer.
    pub(super) fn write(&mut self, index: u64, block: &[u8]) -> io::Result<()> {
        if self.content.has_block(index, block) && self.present.insert(index..index + 1) > 0 {
            write_all_at(&self.draft.file, block, bytes_in(index, self.content.size))?;
            if self.blocks().is_multiple_of(SYNC_BLOCKS) {
                sync_data(&self.draft.file)?;
            }
        }
        Ok(())
    }

    /// Returns whether [`Self::step`] can do something without further blocks.
    pub(super) fn has_work(&self) -> bool {
        !self.unscanned.is_empty() || self.check.has_work(self.present.first_missing())
    }

    /// Reads some blocks as the disk has them. Returns the file's place once it is verified.
    pub(super) fn step(&mut self, inbox: &InboxDir) -> Result<Option<FilePlace>, DownloadError> {
        if !self.unscanned.is_empty() {
            self.scan()?;
            return Ok(None);
        }
        match self.check.step(&self.draft.file, self.present.first_missing())? {
            None => Ok(None),
            // The directory may have changed since the offer.
            Some(true) => self.place.step(inbox),
            Some(false) if self.has_inherited_blocks => {
                // A power cut may have torn one of them.
                self.draft.file.set_len(0)?;
                self.present = BlockSet::default();
                self.check = ContentCheck::new(self.content);
                self.inherited_bytes = 0;
                self.has_inherited_blocks = false;
                Ok(None)
            }
            Some(false) => Err(DownloadError::Mismatch),
        }
    }

    /// A block that was never written reads as zeros, so a draft needs no index that a crash could
    /// leave out of date. Real blocks of zeros are sent again.
    fn scan(&mut self) -> io::Result<()> {
        static ZEROS: [u8; BLOCK_BYTES] = [0; _];
        for index in self.unscanned.by_ref().take(STEP_BLOCKS as usize) {
            if !ZEROS.starts_with(&self.content.read_block(&self.draft.file, 0, index)?) {
                self.has_inherited_blocks |= self.present.insert(index..index + 1) > 0;
            }
        }
        Ok(())
    }

    /// Moves the synced draft to the free place that [`Self::step`] has returned. Returns `None` if
    /// that has been taken since, and further steps must find another.
    pub(super) fn publish(
        &mut self,
        place: FilePlace,
        inbox: &InboxDir,
    ) -> Result<Option<FilePlace>, DownloadError> {
        match self.draft.publish(&inbox.resolve(&place.path)?) {
            Ok(()) => Ok(Some(place)),
            // Usually a receiver that shares the directory has saved the same file.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                Ok(self.place.step(inbox)?.filter(|place| place.is_existing))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Keeps the draft if it holds anything, and returns whether it did.
    pub(super) fn suspend(self) -> bool {
        (self.blocks() > 0 || !self.unscanned.is_empty()) && self.draft.keep()
    }

    pub(super) fn blocks(&self) -> u64 {
        self.present.count()
    }

    /// Returns the disk space that it still needs.
    pub(super) fn lacking_bytes(&self) -> u64 {
        let held = bytes_in(self.blocks(), self.content.size).max(self.inherited_bytes);
        self.content.size.saturating_sub(held)
    }

    /// Returns the blocks that are known to be missing.
    pub(super) fn missing(&self) -> impl Iterator<Item = Range<u64>> {
        let end = if self.unscanned.is_empty() { block_count(self.content.size) } else { 0 };
        self.present.missing(0..end)
    }
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, fs};

    use tempfile::{TempDir, tempdir};

    use super::{super::access::EntryAccess::Ordinary, *};

    struct Rig {
        inbox: InboxDir,
        dir: TempDir,
    }

    impl Rig {
        fn new() -> Self {
            let dir = tempdir().unwrap();
            Self { inbox: InboxDir::open(dir.path(), false).unwrap(), dir }
        }

        fn start(&self, bytes: &[u8]) -> Download {
            let (content, drafts) = (FileContent::of(bytes), &self.inbox.drafts);
            let draft = drafts.resume(&content, Ordinary);
            let draft = draft.unwrap_or_else(|| drafts.create(&content, Ordinary).unwrap());
            Download::resume(self.inbox.local_path(&[b"f"]), content, draft).unwrap()
        }

        /// Returns the blocks that are missing when all work is done.
        fn work(&self, download: &mut Download) -> Result<Vec<u64>, DownloadError> {
            while download.has_work() {
                if let Some(place) = download.step(&self.inbox)?
                    && (place.is_existing || download.publish(place, &self.inbox)?.is_some())
                {
                    break;
                }
            }
            Ok(download.missing().flatten().collect())
        }

        fn files(&self) -> Vec<(String, Vec<u8>)> {
            let entries = fs::read_dir(&self.dir).unwrap().map(Result::unwrap);
            let name = |it: &fs::DirEntry| it.file_name().into_string().unwrap();
            entries.map(|it| (name(&it), fs::read(it.path()).unwrap())).collect()
        }
    }

    #[test]
    fn blocks_arrive_in_any_order_and_wrong_ones_are_ignored() {
        let (rig, bytes) = (Rig::new(), [&[1; BLOCK_BYTES][..], &[2, 2]].concat());
        let mut download = rig.start(&bytes);
        for (index, block) in
            [(0, &[7][..]), (2, &[]), (u64::MAX, &[7]), (1, &[2, 2]), (1, &[7, 7])]
        {
            download.write(index, block).unwrap();
        }
        assert_eq!(rig.work(&mut download).unwrap(), [0]);
        download.write(0, &bytes[..BLOCK_BYTES]).unwrap();
        assert!(!rig.dir.path().join("f").exists());
        rig.work(&mut download).unwrap();
        drop(download);
        assert!(rig.files() == [("f".into(), bytes)]);
    }

    #[test]
    fn wrong_data_leaves_no_file() {
        let rig = Rig::new();
        let mut download = rig.start(b"right");
        download.write(0, b"wrong").unwrap();
        assert_matches!(rig.work(&mut download), Err(DownloadError::Mismatch));
        drop(download);
        assert!(rig.files().is_empty());
    }

    #[test]
    fn a_name_that_is_taken_meanwhile_is_not_overwritten() {
        for (other, is_confirmed) in [("new", true), ("old", false), ("longer", false)] {
            let rig = Rig::new();
            let mut download = rig.start(b"new");
            download.write(0, b"new").unwrap();
            fs::write(rig.dir.path().join("f"), other).unwrap();
            assert_eq!(rig.work(&mut download).is_ok(), is_confirmed);
            drop(download);
            assert_eq!(rig.files(), [("f".into(), other.into())]);
        }
    }

    #[test]
    fn a_draft_with_holes_is_resumed_and_a_damaged_one_starts_again() {
        for (earlier, missing_after) in [(1, &[][..]), (7, &[0, 1, 2, 3])] {
            let (rig, bytes) = (Rig::new(), vec![1; 4 * BLOCK_BYTES]);
            let write = |download: &mut Download, indexes: &[u64], byte: u8| {
                indexes.iter().for_each(|it| download.write(*it, &[byte; BLOCK_BYTES]).unwrap());
                rig.work(download).unwrap()
            };
            let mut first = rig.start(&bytes);
            write(&mut first, &[0, 2], earlier);
            assert!(first.suspend());
            let mut second = rig.start(&bytes);
            assert_eq!(rig.work(&mut second).unwrap(), [1, 3]);
            assert_eq!(write(&mut second, &[1, 3], 1), missing_after);
            if !missing_after.is_empty() {
                write(&mut second, missing_after, 1);
            }
            drop(second);
            assert!(rig.files() == [("f".into(), bytes)]);
        }
    }
}
