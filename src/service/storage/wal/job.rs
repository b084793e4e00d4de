//! The jobs and results of the log's writer thread, and the state that it shares with its callers.

use std::{
    fmt, io,
    sync::{Mutex, MutexGuard},
};

use openraft::storage::IOFlushed;
use tokio::sync::{Notify, oneshot};

use super::{
    frame::{Encoded, Seal},
    log::Log,
};
use crate::{
    base::mutex,
    storage::raft_types::{LogId, TypeConfig, Vote},
};

/// Tells the caller once the job is durable, or why it will never be.
pub(in crate::storage) type Done = oneshot::Sender<io::Result<()>>;

/// A job of the thread.
#[derive(Debug)]
pub(in crate::storage) enum LogJob {
    /// Write entries that are already in the cache.
    Append(Append),
    /// Make an empty log begin at this index.
    Begin(u64, Done),
    /// Purge the entries up to and including this id.
    Purge(LogId, Done),
    /// Remove the entries after this id.
    Truncate(Option<LogId>, Done),
    /// Save this vote.
    Vote(Vote, Done),
}

/// Entries to be written.
#[derive(Debug)]
pub(in crate::storage) struct Append {
    pub(in crate::storage) first: u64,
    pub(in crate::storage) entries: Vec<Encoded>,
    pub(in crate::storage) flushed: Flushed,
}

/// Completes openraft's callback exactly once. Dropping it before `complete` reports an error.
pub(in crate::storage) struct Flushed(Option<IOFlushed<TypeConfig>>);

impl Flushed {
    pub(in crate::storage) fn new(callback: IOFlushed<TypeConfig>) -> Self {
        Self(Some(callback))
    }

    pub(super) fn complete(mut self, result: io::Result<()>) {
        if let Some(callback) = self.0.take() {
            callback.io_completed(result);
        }
    }
}

impl Drop for Flushed {
    fn drop(&mut self) {
        if let Some(callback) = self.0.take() {
            callback.io_completed(Err(thread_ended()));
        }
    }
}

impl fmt::Debug for Flushed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Flushed")
    }
}

/// Returns the error of a job that will not be carried out.
pub(in crate::storage) fn thread_ended() -> io::Error {
    io::Error::other("the thread that writes the raft log has ended")
}

/// The state that readers, the appender and the writing thread share.
#[derive(Debug)]
pub(in crate::storage) struct SharedLog {
    log: Mutex<Log>,
    pub(in crate::storage) seal: Seal,
    /// Notified when unsynced entries become durable, or when the writer fails or stops.
    pub(in crate::storage) room: Notify,
}

impl SharedLog {
    pub(super) fn new(log: Log, seal: Seal) -> Self {
        Self { log: Mutex::new(log), seal, room: Notify::new() }
    }

    /// Locks the log in memory; never held across a read, a write or a sync.
    pub(in crate::storage) fn lock(&self) -> MutexGuard<'_, Log> {
        mutex::lock(&self.log)
    }

    /// Marks the log as broken, and wakes an append that waits for a sync.
    pub(super) fn abort(&self) {
        self.lock().broken = true;
        self.room.notify_one();
    }
}
