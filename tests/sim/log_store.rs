//! Wraps the real Raft log, to report each appended entry and vote to the instance's [`Witness`],
//! and each durable write to its [`Disk`].

use std::{fmt::Debug, io, ops::RangeBounds, sync::Arc};

use emnetchain_common::base::runtime;
use emnetchain_service::storage::{
    LogReader as RealReader, LogStore as RealLog,
    raft_types::{Entry, LogId, TypeConfig, Vote},
};
use openraft::{
    EntryPayload, LogState, OptionalSend, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
    type_config::{TypeConfigExt as _, alias::OneshotReceiverOf},
};
use tokio::sync::mpsc;

use crate::{
    disk::{Disk, Durable},
    planted::Planted,
    witness::Witness,
};

/// The most entries that replication reads at once. It is small, so that a follower catches up in
/// several steps.
const READ_MAX: u64 = 16;

/// A write in progress: its entries, the receiver of its result, and openraft's callback.
type Write = (Vec<LogId>, OneshotReceiverOf<TypeConfig, io::Result<()>>, IOFlushed<TypeConfig>);

/// The observers that the log and its readers report to.
#[derive(Clone)]
struct Observers {
    boot: u64,
    disk: Arc<Disk>,
    witness: Arc<Witness>,
}

/// The Raft log of one boot of an instance.
pub(crate) struct LogStore {
    log: RealLog,
    observers: Observers,
    writes: mpsc::UnboundedSender<Write>,
}

impl LogStore {
    /// Wraps a log that was just opened.
    ///
    /// # Errors
    /// If the log lacks an entry or a vote that was reported as durable before.
    pub(crate) async fn new(
        mut log: RealLog,
        boot: u64,
        disk: Arc<Disk>,
        witness: Arc<Witness>,
    ) -> Result<Self, String> {
        let mut reader = log.get_log_reader().await;
        let text = |error: io::Error| format!("S6: a log can be read: {error}");
        let entries = reader.try_get_log_entries(..).await.map_err(text)?;
        let found = Durable {
            vote: reader.read_vote().await.map_err(text)?,
            purged: log.purged(),
            entries: entries.iter().map(|entry| (entry.log_id.index, entry.log_id)).collect(),
        };
        disk.durable().check_contained_in(&found)?;
        witness.on_log_opened(found.purged.is_none() && !found.entries.contains_key(&0));
        disk.update_durable(boot, |durable| *durable = found);
        let observers = Observers { boot, disk, witness };
        let (writes, under_way) = mpsc::unbounded_channel();
        runtime::spawn(observers.clone().forward_results(under_way));
        Ok(Self { log, observers, writes })
    }
}

impl Observers {
    /// Passes the result of each write on to openraft, in order, and records what is now durable.
    async fn forward_results(self, mut writes: mpsc::UnboundedReceiver<Write>) {
        while let Some((ids, result, callback)) = writes.recv().await {
            if self.witness.planted == Planted::DurableTooEarly {
                callback.io_completed(Ok(()));
                tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                self.disk.update_durable(self.boot, |durable| durable.append(&ids));
                continue;
            }
            let gone = || io::Error::other("the log is gone");
            let result = result.await.unwrap_or_else(|_| Err(gone()));
            if result.is_ok() {
                self.disk.update_durable(self.boot, |durable| durable.append(&ids));
            }
            callback.io_completed(result);
        }
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        self.log.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader { reader: self.log.get_log_reader().await, observers: self.observers.clone() }
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let Observers { boot, disk, witness } = &self.observers;
        if witness.planted != Planted::VoteNotStored {
            self.log.save_vote(vote).await?;
        }
        // Report the vote only now: if the power is cut before it is durable, it was never cast.
        witness.on_vote(vote);
        disk.update_durable(*boot, |durable| durable.vote = Some(*vote));
        Ok(())
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let before = self.log.last();
        let entries = self.observers.witness.alter_appended(entries.into_iter().collect());
        self.observers.witness.on_append(before, &entries);
        let ids = entries.iter().map(|entry| entry.log_id).collect();
        let (done, result) = TypeConfig::oneshot();
        self.log.append(entries, IOFlushed::signal(done)).await?;
        // This cannot fail: the receiving task lives as long as the process.
        drop(self.writes.send((ids, result, callback)));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        // Truncation may delete entries at any moment, so first stop expecting them to be durable.
        self.observers.disk.update_durable(self.observers.boot, |durable| durable.truncate(last));
        self.log.truncate_after(last).await
    }

    async fn purge(&mut self, id: LogId) -> Result<(), io::Error> {
        self.observers.disk.update_durable(self.observers.boot, |durable| durable.purge(id));
        self.log.purge(id).await
    }
}

/// Planted bug: alters every 50th entry on its way to the followers.
fn change(entry: &mut Entry) {
    if let EntryPayload::Normal(proposal) = &mut entry.payload
        && entry.log_id.index.is_multiple_of(50)
    {
        proposal.commands.pop();
    }
}

/// Wraps the real reader of the log.
pub(crate) struct LogReader {
    reader: RealReader,
    observers: Observers,
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.reader.try_get_log_entries(range).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.reader.read_vote().await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let end = end.min(start + READ_MAX);
        let mut entries = self.reader.limited_get_log_entries(start, end).await?;
        self.observers.witness.on_replication_read(start, &entries);
        if self.observers.witness.planted == Planted::EntriesChanged {
            entries.iter_mut().for_each(change);
        }
        Ok(entries)
    }
}
