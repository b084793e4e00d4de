//! The files and folders of a transfer, and which of its blocks belong to each.

use std::ops::Range;

use indicatif::{HumanBytes, HumanCount};
use ring::digest::SHA256_OUTPUT_LEN;
use serde::{Deserialize, Serialize};

use super::{blocks::block_count, content::FileContent};

/// The most files and folders in a transfer.
pub(super) const ENTRIES_MAX: usize = 100_000;

/// The most folders above an entry.
pub(super) const DEPTH_MAX: usize = 32;

/// Enough for 255 characters of any script, which some systems allow.
const SOURCE_NAME_BYTES_MAX: usize = 1024;

/// A receiver holds the list in memory.
pub(super) const LIST_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ListError {
    #[error("there are more than {} files and folders", HumanCount(ENTRIES_MAX as u64))]
    TooMany,
    #[error("folders are nested more than {DEPTH_MAX} deep")]
    TooDeep,
    #[error("the list of files is larger than {}", HumanBytes(LIST_BYTES_MAX))]
    TooLong,
    #[error("a name is empty, or longer than {SOURCE_NAME_BYTES_MAX} bytes")]
    Name,
    #[error("the list of files is invalid")]
    Invalid,
}

/// A file or a folder. The entries of a folder follow it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ListEntry {
    /// The number of folders above it.
    pub(super) depth: usize,
    /// As the sender's system has it. It is never used as a path.
    pub(super) name: Vec<u8>,
    /// `None` for a folder.
    pub(super) content: Option<FileContent>,
}

/// How much a list holds, apart from folders.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ListTotals {
    pub(super) files: u64,
    pub(super) bytes: u64,
}

/// Checks entries against the limits of a list, one at a time. It needs no digests, so a sender can
/// do that before it reads any file.
#[derive(Debug, Default)]
pub(super) struct ListBudget {
    entries: usize,
    bytes: u64,
}

impl ListBudget {
    /// Counts an entry. `size` is `None` for a folder.
    pub(super) fn add(
        &mut self,
        depth: usize,
        name: &[u8],
        size: Option<u64>,
    ) -> Result<(), ListError> {
        // The encoding has seven bits of a number in each byte.
        let number = |it: u64| u64::from(it.max(1).ilog2() / 7 + 1);
        let name_bytes = name.len() as u64;
        let content = 1 + size.map_or_default(|size| number(size) + SHA256_OUTPUT_LEN as u64);
        self.entries += 1;
        self.bytes += number(depth as u64) + number(name_bytes) + name_bytes + content;
        if self.entries > ENTRIES_MAX {
            Err(ListError::TooMany)
        } else if depth > DEPTH_MAX {
            Err(ListError::TooDeep)
        } else if !(1..=SOURCE_NAME_BYTES_MAX).contains(&name.len()) {
            Err(ListError::Name)
        } else if self.bytes > LIST_BYTES_MAX {
            Err(ListError::TooLong)
        } else {
            Ok(())
        }
    }
}

#[derive(Debug)]
struct PlacedEntry {
    entry: ListEntry,
    parent: Option<usize>,
    blocks: Range<u64>,
}

/// Entries within the limits. Each file starts a new block.
#[derive(Debug)]
pub(super) struct FileList {
    entries: Vec<PlacedEntry>,
    pub(super) totals: ListTotals,
}

impl FileList {
    pub(super) fn new(entries: Vec<ListEntry>, first_block: u64) -> Result<Self, ListError> {
        Self::collect(entries.into_iter().map(Ok), first_block)
    }

    pub(super) fn encode(entries: &[ListEntry]) -> Vec<u8> {
        let encode = |it| postcard::to_vec(it).expect("every entry can be encoded");
        entries.iter().flat_map(encode).collect()
    }

    /// Decodes the first blocks of a transfer. Those of the files follow them.
    pub(super) fn decode(mut bytes: &[u8]) -> Result<Self, ListError> {
        let first_block = block_count(bytes.len() as u64);
        let entries = std::iter::from_fn(|| {
            (!bytes.is_empty()).then(|| {
                let (entry, rest) = postcard::take_from_bytes(bytes).or(Err(ListError::Invalid))?;
                bytes = rest;
                Ok(entry)
            })
        });
        Self::collect(entries, first_block)
    }

    fn collect(
        entries: impl Iterator<Item = Result<ListEntry, ListError>>,
        mut next_block: u64,
    ) -> Result<Self, ListError> {
        let (mut placed, mut folders, mut totals) = (Vec::new(), Vec::new(), ListTotals::default());
        let mut budget = ListBudget::default();
        for entry in entries {
            let entry = entry?;
            budget.add(entry.depth, &entry.name, entry.content.map(|it| it.size))?;
            if entry.depth > folders.len() {
                return Err(ListError::Invalid);
            }
            folders.truncate(entry.depth);
            let (parent, start) = (folders.last().copied(), next_block);
            if let Some(FileContent { size, .. }) = entry.content {
                totals.files += 1;
                totals.bytes = totals.bytes.checked_add(size).ok_or(ListError::Invalid)?;
                next_block += block_count(size);
            } else {
                folders.push(placed.len());
            }
            placed.push(PlacedEntry { entry, parent, blocks: start..next_block });
        }
        if placed.is_empty() {
            return Err(ListError::Invalid);
        }
        Ok(Self { entries: placed, totals })
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn content(&self, entry: usize) -> Option<FileContent> {
        self.entries[entry].entry.content
    }

    /// Returns the folder that holds an entry, unless that is the receiver's directory.
    pub(super) fn parent(&self, entry: usize) -> Option<usize> {
        self.entries[entry].parent
    }

    /// Returns the names of the folders above an entry, and then its own.
    pub(super) fn path(&self, entry: usize) -> Vec<&[u8]> {
        let upwards = std::iter::successors(Some(entry), |it| self.entries[*it].parent);
        let mut names: Vec<_> = upwards.map(|it| &self.entries[it].entry.name[..]).collect();
        names.reverse();
        names
    }

    pub(super) fn blocks(&self, entry: usize) -> Range<u64> {
        self.entries[entry].blocks.clone()
    }

    /// Returns the number of blocks in the whole transfer.
    pub(super) fn block_count(&self) -> u64 {
        self.entries.last().map_or_default(|it| it.blocks.end)
    }

    /// Returns the entry that a block belongs to, and the block's index within it.
    pub(super) fn locate(&self, block: u64) -> Option<(usize, u64)> {
        let entry = self.entries.partition_point(|it| it.blocks.end <= block);
        Some((entry, block.checked_sub(self.entries.get(entry)?.blocks.start)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzz::Target;

    fn entry(depth: usize, name: &str, size: Option<u64>) -> ListEntry {
        let content = size.map(|size| FileContent { size, digest: [9; _] });
        ListEntry { depth, name: name.into(), content }
    }

    fn example() -> Vec<u8> {
        let files = [entry(1, "a", Some(65_537)), entry(1, "e", Some(0)), entry(0, "b", Some(1))];
        FileList::encode(&[&[entry(0, "d", None)], &files[..]].concat())
    }

    #[test]
    fn the_encoding_and_the_order_of_blocks_are_the_documented_ones() {
        let bytes = example();
        assert!(
            bytes.starts_with(&[&b"\0\x01d\0\x01\x01a\x01\x81\x80\x04"[..], &[9; 32]].concat())
        );
        let list = FileList::decode(&bytes).unwrap();
        let places = [0, 1, 2, 3, 4].map(|block| list.locate(block));
        assert_eq!(places, [None, Some((1, 0)), Some((1, 1)), Some((3, 0)), None]);
        assert_eq!((list.path(2), list.path(3)), (vec![&b"d"[..], b"e"], vec![&b"b"[..]]));
        assert_eq!((list.block_count(), list.totals), (4, ListTotals { files: 3, bytes: 65_538 }));
    }

    #[test]
    fn a_file_list_beyond_the_limits_is_rejected() {
        let error = |it: &[ListEntry]| FileList::decode(&FileList::encode(it)).err();
        let nested: Vec<_> = (0..=DEPTH_MAX + 1).map(|depth| entry(depth, "d", None)).collect();
        let many = vec![entry(0, "d", None); ENTRIES_MAX + 1];
        for (entries, why) in [(nested, ListError::TooDeep), (many, ListError::TooMany)] {
            assert_eq!((error(&entries[..entries.len() - 1]), error(&entries)), (None, Some(why)));
        }
        for name in ["", &"x".repeat(1025)] {
            assert_eq!(error(&[entry(0, name, None)]), Some(ListError::Name));
        }
        let (huge, inner) = (entry(0, "f", Some(u64::MAX)), entry(1, "f", Some(0)));
        for entries in [&[][..], &[huge.clone(), huge.clone()], &[huge, inner]] {
            assert_eq!(error(entries), Some(ListError::Invalid));
        }
    }

    #[test]
    fn the_budget_counts_the_bytes_of_the_encoding() {
        for size in [None, Some(0), Some(127), Some(128), Some(1 << 35), Some(u64::MAX)] {
            for name in [1, 127, 128, 1024].map(|length| "x".repeat(length)) {
                let mut budget = ListBudget::default();
                budget.add(DEPTH_MAX, name.as_bytes(), size).unwrap();
                let encoded = FileList::encode(&[entry(DEPTH_MAX, &name, size)]);
                assert_eq!(budget.bytes, encoded.len() as u64, "{size:?} {name}");
            }
        }
    }

    #[test]
    fn fuzz_file_lists() {
        Target::new("file-list", 256 * 1024).with([example()]).run(20_000, |bytes, _| {
            let Ok(list) = FileList::decode(bytes) else { return false };
            for entry in 0..list.len() {
                assert!(list.path(entry).len() <= DEPTH_MAX + 1);
                let first = list.blocks(entry).next();
                assert!(first.is_none_or(|block| list.locate(block) == Some((entry, 0))));
            }
            true
        });
    }
}
