//! The size and digest that identify a file's bytes, and checking a file against them.

use std::{fs::File, io};

use emnetchain_common::platform::files::read_exact_at;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use super::blocks::{block_count, block_length, bytes_in};

/// Blocks that are read in one step. A backlog must not keep a receiver from its events.
pub(super) const STEP_BLOCKS: u64 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileContent {
    pub(super) size: u64,
    /// SHA-256.
    pub(super) digest: [u8; 32],
}

impl FileContent {
    pub(super) fn of(bytes: &[u8]) -> Self {
        let mut hasher = Context::new(&SHA256);
        hasher.update(bytes);
        Self::hashed(bytes.len() as u64, hasher)
    }

    pub(super) fn hashed(size: u64, hasher: Context) -> Self {
        let digest = hasher.finish().as_ref().try_into().expect("SHA-256 has 32 bytes");
        Self { size, digest }
    }

    pub(super) fn hex_digest(&self) -> String {
        let digits = self.digest.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
    }

    /// Returns whether data has the length of this block.
    pub(super) fn has_block(&self, index: u64, block: &[u8]) -> bool {
        !block.is_empty() && block.len() == block_length(index, self.size)
    }

    /// Reads a block from a file in which this content begins at `start`.
    pub(super) fn read_block(&self, file: &File, start: u64, index: u64) -> io::Result<Vec<u8>> {
        let mut block = vec![0; block_length(index, self.size)];
        read_exact_at(file, &mut block, start + bytes_in(index, self.size))?;
        Ok(block)
    }
}

/// Hashes a file as the disk has it, in steps.
pub(super) struct ContentCheck {
    expected: FileContent,
    hasher: Context,
    hashed: u64,
}

impl ContentCheck {
    pub(super) fn new(expected: FileContent) -> Self {
        Self { expected, hasher: Context::new(&SHA256), hashed: 0 }
    }

    /// Returns whether [`Self::step`] gets further with this many leading blocks.
    pub(super) fn has_work(&self, available: u64) -> bool {
        self.hashed < available || self.hashed == block_count(self.expected.size)
    }

    /// Hashes some of the leading blocks. After the last, returns whether the digest matches.
    pub(super) fn step(&mut self, file: &File, available: u64) -> io::Result<Option<bool>> {
        let size = self.expected.size;
        for index in self.hashed..available.min(self.hashed + STEP_BLOCKS) {
            self.hasher.update(&self.expected.read_block(file, 0, index)?);
            self.hashed = index + 1;
        }
        let is_whole = self.hashed == block_count(size);
        Ok(is_whole.then(|| FileContent::hashed(size, self.hasher.clone()) == self.expected))
    }
}
