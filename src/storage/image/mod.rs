//! The image: the registry as sled keeps it, written behind, for a quick start.
//!
//! Nothing depends on it for durability. Every entry is in the raft log before it is applied, and
//! the log is purged only behind a snapshot file that sled has no part in; so a lost image costs
//! a slower start and nothing else. That is why sled may be here at all: version 0.34 opens a cut
//! file *silently* as an older or an empty one, its `flush` does not reach the disk's own cache,
//! and it panics on many a damaged byte. So
//!
//! - everything is in one tree, and each batch carries, beside its records, a *stamp*: the log
//!   position, the number of records and a digest over all of them. A scan at open counts and
//!   digests again; what does not agree with its stamp, or has none, is no image.
//! - after sled's `flush` we sync the data file through our own handle (`DiskImage::flush`).
//! - values are cut into pieces of 6 KiB, because sled moves large leaves into `blobs/`, which it
//!   never syncs. A file found there makes the image worthless.
//! - opening happens on a thread of its own, which may panic or hang.
//!
//! | key | value |
//! |---|---|
//! | `R`, number as u64 big-endian | an [`ImagePage`](super::ImagePage) of up to 16 records |
//! | `S` | the [`Stamp`](super::Stamp) |
//! | one of these, and the number of the piece as u8 | what follows the first 6 KiB |
//!
//! A stamp is its crc32 (little-endian), its format (u32, little-endian), and the cluster and
//! itself by [`crate::base::codec`]. The checksum covers the rest.
//!
//! The way of a change: an entry notes the pages that it changed ([`unsaved`]), and the writer,
//! which rests most of the time, fetches them ([`writer`]). No entry waits for it.

mod database;
pub(super) mod dirs;
mod dirty;
mod open;
mod sled_store;
mod writer;

pub(super) use database::Options;
#[cfg(test)]
pub(super) use database::{SyncFn, record_key};
pub(super) use dirty::{ImageChanges, Unsaved};
pub(super) use sled_store::SledStore;
pub use writer::ImageProgress;
pub(super) use writer::{ImageBell, Start, spawn};
