//! The data of version 0.2.0: its formats, its rules, and the migration to the current format.
//!
//! A directory is read from its newest intact snapshot and every later entry of its raft log
//! ([`directory`]), replayed with the rules of 0.2.0, which produced the responses that clients saw
//! ([`rules`]). The sled image is not read: the log was purged only up to a snapshot. The result
//! becomes the first snapshot of a new history with the same cluster id and members ([`migrate`]),
//! which then replaces the old files ([`install`]).

mod convert;
mod directory;
mod install;
mod migrate;
mod rules;
mod snapshot;
#[cfg(test)]
mod tests;
mod types;

pub(super) use directory::OldDirectory;
pub(super) use install::refuse_unfinished;
pub use migrate::import;
pub(super) use migrate::{export, migrate_at_start};
pub(super) use snapshot::{is_old_backup, load_backup};
