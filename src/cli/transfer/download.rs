//! One file on a receiver's disk, from its offer until it is verified and has its name.

use std::{
    fs::{self, File},
    io,
    ops::Range,
    path::{Path, PathBuf},
};

use indicatif::HumanBytes;
use ring::digest::{Context, SHA256};

use super::{
    blocks::{BlockSet, block_count, block_length, bytes_in},
    draft::DraftName,
    message::{OfferedFile, REQUEST_RANGES_MAX},
    name::{UnsafeName, check_name},
};
use crate::platform::{
    disk,
    files::{read_exact_at, write_all_at},
};

/// Blocks that are hashed in one step. A backlog must not keep the receiver from its events.
const HASH_STEP_BLOCKS: u64 = 16;

/// Blocks between two syncs. One sync at the end could outlast the sender's timeout.
const SYNC_BLOCKS: u64 = 1024;

/// Why a receiver will not have a file. The sender is told, so no text has a local path.
#[derive(Debug, thiserror::Error)]
pub(super) enum DownloadError {
    #[error(transparent)]
    Name(#[from] UnsafeName),
    #[error("the file is larger than the receiver's limit of {}", HumanBytes(*.0))]
    TooLarge(u64),
    #[error("the disk has too little free space")]
    NoSpace,
    #[error("a different file has that name")]
    NameTaken,
    #[error("the data does not match its digest; the file may have changed while it was sent")]
    Mismatch,
    #[error("the file cannot be saved: {0}")]
    Disk(#[from] io::Error),
}

/// What a receiver has room for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DownloadRoom {
    pub(super) size_max: Option<u64>,
    /// Bytes that other downloads have yet to write.
    pub(super) reserved: u64,
}

pub(super) struct Download {
    offer: OfferedFile,
    dir: PathBuf,
    file: File,
    /// `None` if the file has its name already, and is only compared with the offer.
    draft: Option<DraftName>,
    present: BlockSet,
    hasher: Context,
    hashed: u64,
}

impl Download {
    pub(super) fn start(
        dir: &Path,
        offer: &OfferedFile,
        room: DownloadRoom,
    ) -> Result<Self, DownloadError> {
        check_name(&offer.name)?;
        if let Some(limit) = room.size_max.filter(|limit| offer.size > *limit) {
            return Err(DownloadError::TooLarge(limit));
        }
        if let Some(existing) = Self::of_existing(dir, offer)? {
            return Ok(existing);
        }
        if offer.size > disk::size(dir)?.free.saturating_sub(room.reserved) {
            return Err(DownloadError::NoSpace);
        }
        let (file, draft) = DraftName::create(dir)?;
        Ok(Self::new(dir, offer, file, Some(draft)))
    }

    /// Starts to verify the file that has the offered name, so that sending a file twice succeeds.
    fn of_existing(dir: &Path, offer: &OfferedFile) -> Result<Option<Self>, DownloadError> {
        let path = dir.join(&offer.name);
        match fs::symlink_metadata(&path) {
            Ok(found) if found.is_file() && found.len() == offer.size => {
                let mut download = Self::new(dir, offer, File::open(path)?, None);
                download.present.insert(0..block_count(offer.size));
                Ok(Some(download))
            }
            Ok(_) => Err(DownloadError::NameTaken),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn new(dir: &Path, offer: &OfferedFile, file: File, draft: Option<DraftName>) -> Self {
        let (present, hasher) = (BlockSet::default(), Context::new(&SHA256));
        Self { offer: offer.clone(), dir: dir.to_owned(), file, draft, present, hasher, hashed: 0 }
    }

    /// Stores a block, unless it is a duplicate or does not fit the offer.
    pub(super) fn write(&mut self, index: u64, block: &[u8]) -> Result<(), DownloadError> {
        let is_valid = !block.is_empty() && block.len() == block_length(index, self.offer.size);
        if is_valid && self.present.insert(index..index + 1) > 0 {
            write_all_at(&self.file, block, bytes_in(index, self.offer.size))?;
            if self.blocks().is_multiple_of(SYNC_BLOCKS) {
                self.file.sync_data()?;
            }
        }
        Ok(())
    }

    /// Returns whether [`Self::advance`] can do something without further blocks.
    pub(super) fn has_work(&self) -> bool {
        self.hashed < self.present.first_missing() || self.hashed == block_count(self.offer.size)
    }

    /// Hashes some blocks as the file has them. Returns true once it is verified and has its name.
    pub(super) fn advance(&mut self) -> Result<bool, DownloadError> {
        let size = self.offer.size;
        for index in self.hashed..self.present.first_missing().min(self.hashed + HASH_STEP_BLOCKS) {
            let mut block = vec![0; block_length(index, size)];
            read_exact_at(&self.file, &mut block, bytes_in(index, size))?;
            self.hasher.update(&block);
            self.hashed = index + 1;
        }
        if self.hashed < block_count(size) {
            return Ok(false);
        }
        let is_intact = self.hasher.clone().finish().as_ref() == self.offer.digest;
        match &self.draft {
            None if is_intact => Ok(true),
            None => Err(DownloadError::NameTaken),
            Some(_) if !is_intact => Err(DownloadError::Mismatch),
            Some(draft) => {
                match self.file.sync_all().and_then(|()| draft.publish(&self.offer.name)) {
                    Ok(()) => Ok(true),
                    // Perhaps by the same file from another sender.
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                        *self = Self::of_existing(&self.dir, &self.offer)?.ok_or(error)?;
                        Ok(false)
                    }
                    Err(error) => Err(error.into()),
                }
            }
        }
    }

    /// Returns whether the file was there before.
    pub(super) fn is_existing(&self) -> bool {
        self.draft.is_none()
    }

    pub(super) fn blocks(&self) -> u64 {
        self.present.count()
    }

    pub(super) fn bytes(&self) -> u64 {
        bytes_in(self.blocks(), self.offer.size)
    }

    /// Returns the first ranges that are missing.
    pub(super) fn missing(&self) -> Vec<Range<u64>> {
        self.present.missing(0..block_count(self.offer.size)).take(REQUEST_RANGES_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use tempfile::{TempDir, tempdir};

    use super::{super::blocks::BLOCK_BYTES, *};

    fn start(dir: &TempDir, bytes: &[u8]) -> Result<Download, DownloadError> {
        let digest = ring::digest::digest(&SHA256, bytes).as_ref().try_into().unwrap();
        let offer = OfferedFile { name: "f".into(), size: bytes.len() as u64, digest };
        Download::start(dir.path(), &offer, DownloadRoom::default())
    }

    fn finish(mut download: Download) -> Result<(), DownloadError> {
        while !download.advance()? {
            assert!(download.has_work());
        }
        Ok(())
    }

    fn names(dir: &TempDir) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn blocks_arrive_in_any_order_and_wrong_ones_are_ignored() {
        let (dir, bytes) = (tempdir().unwrap(), [[1; BLOCK_BYTES], [2; BLOCK_BYTES]].concat());
        let bytes = &bytes[..BLOCK_BYTES + 2];
        let mut download = start(&dir, bytes).unwrap();
        for (index, block) in
            [(0, &[7][..]), (2, &[]), (u64::MAX, &[7]), (1, &[2, 2]), (1, &[7, 7])]
        {
            download.write(index, block).unwrap();
        }
        assert_eq!(download.missing().into_iter().flatten().collect::<Vec<_>>(), [0]);
        assert!(!download.has_work() && !download.advance().unwrap());
        download.write(0, &bytes[..BLOCK_BYTES]).unwrap();
        assert!(!dir.path().join("f").exists());
        finish(download).unwrap();
        assert!(fs::read(dir.path().join("f")).unwrap() == bytes && names(&dir) == ["f"]);
    }

    #[test]
    fn wrong_data_leaves_no_file() {
        let dir = tempdir().unwrap();
        let mut download = start(&dir, b"right").unwrap();
        download.write(0, b"wrong").unwrap();
        assert!(matches!(finish(download), Err(DownloadError::Mismatch)));
        assert!(names(&dir).is_empty());
    }

    #[test]
    fn a_name_that_is_taken_meanwhile_is_not_overwritten() {
        for (other, is_confirmed) in [("new", true), ("old", false), ("longer", false)] {
            let dir = tempdir().unwrap();
            let mut download = start(&dir, b"new").unwrap();
            download.write(0, b"new").unwrap();
            fs::write(dir.path().join("f"), other).unwrap();
            assert_eq!(finish(download).is_ok(), is_confirmed);
            assert_eq!(fs::read_to_string(dir.path().join("f")).unwrap(), other);
            assert_eq!(names(&dir), ["f"]);
        }
    }

    #[test]
    fn space_that_other_downloads_need_is_not_free() {
        let dir = tempdir().unwrap();
        let offer = OfferedFile { name: "f".into(), size: 1, digest: [0; _] };
        let room = DownloadRoom { size_max: None, reserved: u64::MAX };
        assert!(matches!(Download::start(dir.path(), &offer, room), Err(DownloadError::NoSpace)));
    }
}
