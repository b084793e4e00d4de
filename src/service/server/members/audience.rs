//! The readers of one chain's list at this instance, and the task that pushes changes to them.
//!
//! Locks are taken in this order: a reader, the line cache, and then at most one other lock.

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{Arc, Mutex, Weak},
    task::Waker,
    time::{Duration, Instant},
};

use tokio::{
    sync::{Notify, Semaphore},
    task::yield_now,
    time::{sleep, timeout_at},
};

use super::{
    feed::ListFeed,
    lines::LineCache,
    page::{ListCursor, PageProgress, PageSource, PageStop},
};
use crate::base::{clock, ids::SessionId, limits::MEMBER_PUSH_INTERVAL, mutex};

/// A chain yields to all other tasks after this many pushed writes, or answered pages. That is a
/// few milliseconds of work at most.
pub(super) const FAN_OUT_BATCH: usize = 64;

/// The pause after each pass over a chain's subscribers, per `FAN_OUT_BATCH` subscribers. It is
/// about the time that their writes take, so that a chain which changes constantly leaves half of
/// its thread free.
const PAUSE_PER_BATCH: Duration = Duration::from_millis(1);

/// The sessions that read one chain's list.
#[derive(Debug, Default)]
pub(super) struct ListAudience {
    pub(super) feed: Mutex<ListFeed>,
    pub(super) readers: Mutex<BTreeMap<SessionId, Arc<Mutex<ListReader>>>>,
    activity: Mutex<Weak<ListActivity>>,
    fan_out: Mutex<FanOut>,
    round_requested: Notify,
}

/// The state that a chain's pages in progress share. It is freed when the last page ends, so it
/// costs an idle chain no memory.
#[derive(Debug)]
pub(super) struct ListActivity {
    pub(super) lines: Mutex<LineCache>,
    /// Limits how many sessions of the chain are runnable with a page to write.
    pub(super) turns: Semaphore,
}

/// The state of the task that runs [`ListAudience::push_changes`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum FanOut {
    #[default]
    Stopped,
    Running,
    /// Running, and must pass over the subscribers once more.
    Requested,
}

/// A reader, shared by its session's task and the chain's fan-out task.
#[derive(Debug)]
pub(super) struct ListReader {
    pub(super) cursor: ListCursor,
    /// The waker of the session's task, set while the task is idle. Pages are pushed only then, so
    /// that no page is written in the middle of an answer or after the session's last message.
    pub(super) idle_task: Option<Waker>,
    /// A pushed page that the session has to finish, because only the session's task can wait for
    /// its socket or end its subscription.
    pub(super) stopped_push: Option<Box<(PageProgress, PageStop)>>,
    next_push_at: Instant,
}

impl ListReader {
    pub(super) fn new(cursor: ListCursor) -> Self {
        Self { cursor, idle_task: None, stopped_push: None, next_push_at: clock::now() }
    }
}

impl ListAudience {
    /// Returns the chain's shared message cache and semaphore, and creates them if they are not in
    /// use. It also trims the cache.
    pub(super) fn activity(&self) -> Arc<ListActivity> {
        let mut shared = mutex::lock(&self.activity);
        let activity = shared.upgrade().unwrap_or_else(|| {
            Arc::new(ListActivity { lines: Mutex::default(), turns: Semaphore::new(FAN_OUT_BATCH) })
        });
        *shared = Arc::downgrade(&activity);
        drop(shared);
        let readers = mutex::lock(&self.readers).len();
        mutex::lock(&activity.lines).trim(readers);
        activity
    }

    /// Requests a pass over the subscribers that pushes the pending changes to them. Returns true
    /// if the caller must start [`Self::push_changes`].
    pub(super) fn request_round(&self) -> bool {
        let previous = std::mem::replace(&mut *mutex::lock(&self.fan_out), FanOut::Requested);
        if previous == FanOut::Running {
            self.round_requested.notify_one();
        }
        previous == FanOut::Stopped
    }

    /// Pushes pages until all idle subscribers are up to date. A subscriber whose session is
    /// handling something else is skipped, and requests another pass when it becomes idle.
    pub(super) async fn push_changes(&self, source: &PageSource) {
        // Keep the message cache alive between the passes over the subscribers.
        let _activity = self.activity();
        loop {
            *mutex::lock(&self.fan_out) = FanOut::Running;
            let next_due = self.push_round(source).await;
            let batches = mutex::lock(&self.readers).len() / FAN_OUT_BATCH;
            if batches > 0 {
                sleep(PAUSE_PER_BATCH * u32::try_from(batches).unwrap_or(u32::MAX)).await;
            }
            match next_due {
                Some(due) => drop(timeout_at(due.into(), self.round_requested.notified()).await),
                None if self.try_stop() => return,
                None => yield_now().await,
            }
        }
    }

    fn try_stop(&self) -> bool {
        let mut fan_out = mutex::lock(&self.fan_out);
        if *fan_out == FanOut::Running {
            *fan_out = FanOut::Stopped;
        }
        *fan_out == FanOut::Stopped
    }

    /// Pushes a page to each subscriber that is due. Returns the time at which the next postponed
    /// push is due.
    async fn push_round(&self, source: &PageSource) -> Option<Instant> {
        let activity = self.activity();
        let subscribers = mutex::lock(&self.readers).len();
        let mut next_due = mutex::lock(&self.feed).release_arrivals(subscribers, clock::now());
        let (mut after, mut writes) = (Bound::Unbounded, 0);
        loop {
            if writes >= FAN_OUT_BATCH {
                writes = 0;
                yield_now().await;
            }
            let Some((session, reader)) = self.next_reader(after) else { return next_due };
            after = Bound::Excluded(session);
            let mut reader = mutex::lock(&reader);
            if reader.idle_task.is_none() || !reader.cursor.needs_push(&mutex::lock(&self.feed)) {
                continue;
            }
            let now = clock::now();
            if now < reader.next_push_at {
                next_due = next_due.into_iter().chain([reader.next_push_at]).min();
                continue;
            }
            reader.next_push_at = now + MEMBER_PUSH_INTERVAL;
            let mut page = reader.cursor.begin_push();
            let written = reader.cursor.write(&mut page, source, &self.feed, &activity.lines);
            writes += page.writes().max(1);
            if let Err(stop) = written {
                reader.stopped_push = Some(Box::new((page, stop)));
                reader.idle_task.take().into_iter().for_each(Waker::wake);
            } else if reader.cursor.has_updates() {
                next_due = next_due.into_iter().chain([reader.next_push_at]).min();
            }
        }
    }

    fn next_reader(&self, after: Bound<SessionId>) -> Option<(SessionId, Arc<Mutex<ListReader>>)> {
        let readers = mutex::lock(&self.readers);
        let (session, reader) = readers.range((after, Bound::Unbounded)).next()?;
        Some((*session, Arc::clone(reader)))
    }
}
