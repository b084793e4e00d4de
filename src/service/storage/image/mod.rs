//! The *image*: a write-behind copy of the registry in sled, which only speeds up startup.
//!
//! Durability does not depend on the image. Every entry is in the raft log before it is applied,
//! and the log is purged only up to a snapshot file that does not use sled, so losing the image
//! costs only a slower start. That matters because sled 0.34 *silently* opens a truncated file as
//! an older or empty database, its `flush` does not flush the drive's cache, and it panics on some
//! corrupt bytes. Therefore:
//!
//! - Everything is in one tree, and each batch includes a *stamp*: the log position, the record
//!   count and a digest of all records. Opening recomputes both, and discards an image that does
//!   not match its stamp.
//! - After sled's `flush`, the data file is synced through our own handle.
//! - Values are split into pieces of 6 KiB, because sled moves large leaves into `blobs/`, which it
//!   never syncs. A file found there invalidates the image.
//! - Opening runs on its own thread, which may panic or hang.
//!
//! | key | value |
//! |---|---|
//! | `R`, number as u64 big-endian | an [`ImagePage`](super::ImagePage) of up to 16 records |
//! | `S` | the [`Stamp`](super::Stamp) |
//! | either key, then the piece number as u8 | a later piece of a value over 6 KiB |
//!
//! A stamp is its crc32 (little-endian), its format (u32, little-endian), and the cluster id and
//! the stamp encoded by [`crate::base::codec`]. The checksum covers the rest.
//!
//! Applying an entry marks pages as dirty ([`dirty`]), and the [`writer`] collects them
//! periodically. No entry waits for the writer.

mod database;
pub(super) mod dirs;
mod dirty;
mod open;
mod panics;
mod sled_store;
mod writer;

pub(super) use database::Options;
#[cfg(test)]
pub(super) use database::{SyncFn, record_key};
pub(super) use dirty::{DirtyPages, ImageChanges};
pub(super) use sled_store::SledStore;
pub use writer::ImageProgress;
pub(super) use writer::{ImageNotifier, Start, spawn};
