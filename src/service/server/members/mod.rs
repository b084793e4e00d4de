//! Serves the member lists from this instance's replica, without a log entry.
//!
//! A reader's session was welcomed here, so the replica has applied everything that the client can
//! have seen on earlier connections: its epoch never goes back.
//!
//! The dispatcher only records a change. One task for each changed chain then writes to the sockets
//! of its subscribers, in batches and without waking their sessions. So a chain of any size has one
//! place in the runtime's queue, which it shares with raft and the handshakes. That task never
//! waits for a socket: it leaves the rest of a page to the session, and a slow reader delays no
//! other reader. Sessions answer requests themselves, and the sessions of a chain take turns.

mod audience;
mod feed;
mod lines;
mod page;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    future::poll_fn,
    sync::{Arc, Mutex},
    task::Poll,
    time::Duration,
};

use prometheus::IntGauge;
use tokio::{
    select,
    sync::{Notify, watch},
    task::{JoinSet, yield_now},
    time::timeout,
};

pub(crate) use page::RegistryReader;
pub(super) use page::{PageRecipient, PageStop};

use audience::{ListActivity, ListAudience, ListReader};
use feed::FeedItem;
use page::{ListCursor, PageProgress, PageSource};

use crate::{
    base::{
        ids::{ChainName, SessionId},
        mutex,
    },
    registry::{MemberChange, RoomChange},
    telemetry::metrics::{GaugeGuard, Metrics},
    wire::members::{PageRefusal, PageRequest},
};

/// How long a request waits for its turn before it is answered anyway. Its session handles nothing
/// else meanwhile, and a member has only two seconds to answer a probe.
const TURN_TIMEOUT: Duration = Duration::from_millis(500);

/// The member lists of one instance.
#[derive(Debug)]
pub(crate) struct MemberLists {
    source: PageSource,
    subscriptions: IntGauge,
    /// The audience of each chain that has a reader on this instance.
    audiences: Mutex<BTreeMap<ChainName, Arc<ListAudience>>>,
    /// The audiences whose fan-out task [`Self::run`] has yet to start.
    unstarted: Mutex<Vec<Arc<ListAudience>>>,
    has_unstarted: Notify,
}

/// A session's registration as a reader of its chain. Without `watch`, it lasts for one page.
#[derive(Debug)]
pub(super) struct Subscription {
    lists: Arc<MemberLists>,
    session: SessionId,
    chain: ChainName,
    audience: Arc<ListAudience>,
    reader: Arc<Mutex<ListReader>>,
    _counted: Option<GaugeGuard>,
}

/// A page that a session's task is sending.
#[derive(Debug)]
pub(super) struct SessionPage<'a> {
    subscription: &'a Subscription,
    activity: Arc<ListActivity>,
    progress: PageProgress,
    /// The result of the last write.
    pub(super) written: Result<(), PageStop>,
}

/// Stops pushes to a reader when its session stops waiting.
struct IdleGuard<'a>(&'a Mutex<ListReader>);

impl MemberLists {
    pub(crate) fn new(
        replica: Box<dyn RegistryReader>,
        is_enabled: watch::Receiver<bool>,
        metrics: Metrics,
    ) -> Self {
        Self {
            source: PageSource::new(replica, is_enabled, &metrics),
            subscriptions: metrics.member_subscriptions.clone(),
            audiences: Mutex::default(),
            unstarted: Mutex::default(),
            has_unstarted: Notify::new(),
        }
    }

    pub(super) fn replica(&self) -> &dyn RegistryReader {
        &*self.source.replica
    }

    /// Returns whether the operator lets clients list the members of their chain.
    pub(super) fn is_enabled(&self) -> bool {
        *self.source.is_enabled.borrow()
    }

    /// Starts and supervises the fan-out tasks. Returns only if a task panics, with the reason.
    pub(crate) async fn run(self: Arc<Self>) -> String {
        let (mut tasks, mut is_enabled) = (JoinSet::new(), self.source.is_enabled.clone());
        loop {
            select! {
                () = self.has_unstarted.notified() => {
                    let unstarted = std::mem::take(&mut *mutex::lock(&self.unstarted));
                    for audience in unstarted {
                        let lists = Arc::clone(&self);
                        tasks.spawn(async move { audience.push_changes(&lists.source).await });
                    }
                }
                // The next push tells each subscriber that the list is off.
                Ok(()) = is_enabled.changed() => if !self.is_enabled() {
                    mutex::lock(&self.audiences).values().for_each(|it| self.record(it, None));
                },
                Some(ended) = tasks.join_next() => if let Err(panic) = ended {
                    return panic.to_string();
                },
            }
        }
    }

    /// Records the changes of an entry, to be pushed to the subscribers of their chains.
    pub(crate) fn publish(&self, members: &[MemberChange], rooms: &[RoomChange]) {
        let audiences = mutex::lock(&self.audiences);
        // Updates come first, because only a later departure removes one from the feed.
        for change in rooms {
            let Some(audience) = audiences.get(&change.chain) else { continue };
            self.record(audience, change.rank.map(|rank| (rank, None)));
        }
        for change in members {
            let Some(audience) = audiences.get(&change.chain) else { continue };
            if let Some(why) = change.why {
                self.record(audience, Some((change.rank, Some((change.client, why)))));
                let subscribers = mutex::lock(&audience.readers).len();
                mutex::lock(&audience.feed).trim(subscribers);
            } else {
                mutex::lock(&audience.feed).record_arrival();
                self.request_round(audience);
            }
        }
    }

    /// Adds a session to the readers of its chain. It must have dropped any earlier subscription.
    pub(super) fn subscribe(
        self: &Arc<Self>,
        recipient: PageRecipient,
        request: PageRequest,
    ) -> Result<Box<Subscription>, PageRefusal> {
        let session = recipient.session;
        let (client, chain) =
            self.source.read_as(session, |_, it| Ok((it.client, it.chain.clone())))?;
        let mut audiences = mutex::lock(&self.audiences);
        let audience = Arc::clone(audiences.entry(chain.clone()).or_default());
        let cursor = ListCursor::new(recipient, client, request, &mutex::lock(&audience.feed));
        let reader = Arc::new(Mutex::new(ListReader::new(cursor)));
        mutex::lock(&audience.readers).insert(session, Arc::clone(&reader));
        Ok(Box::new(Subscription {
            lists: Arc::clone(self),
            session,
            chain,
            audience,
            reader,
            _counted: request.watch.then(|| GaugeGuard::raise(self.subscriptions.clone())),
        }))
    }

    fn record(&self, audience: &Arc<ListAudience>, item: Option<FeedItem>) {
        mutex::lock(&audience.feed).record(item);
        self.request_round(audience);
    }

    fn request_round(&self, audience: &Arc<ListAudience>) {
        if audience.request_round() {
            mutex::lock(&self.unstarted).push(Arc::clone(audience));
            self.has_unstarted.notify_one();
        }
    }
}

impl Subscription {
    /// Waits for the session's turn, and writes as much of the answer as the socket accepts.
    pub(super) async fn answer(&self, request: PageRequest) -> SessionPage<'_> {
        let activity = self.audience.activity();
        let _turn = timeout(TURN_TIMEOUT, activity.turns.acquire()).await;
        let progress = mutex::lock(&self.reader).cursor.begin_answer(request);
        let activity = Arc::clone(&activity);
        let mut page = SessionPage { subscription: self, activity, progress, written: Ok(()) };
        page.write();
        if page.progress.is_large() {
            // Hold the semaphore's permit until all other tasks have run. Without this yield, the
            // permit would be released within the same poll, and so would limit nothing.
            yield_now().await;
        }
        page
    }

    /// Lets the chain's task push pages while this future is pending. It completes when there is an
    /// unfinished page for [`Self::take_stopped_push`]. Cancel safe.
    pub(super) async fn allow_pushes(&self) {
        let _idle = IdleGuard(&self.reader);
        poll_fn(|context| {
            let mut reader = mutex::lock(&self.reader);
            if reader.stopped_push.is_some() {
                return Poll::Ready(());
            }
            reader.idle_task = Some(context.waker().clone());
            // The chain's push task skips a session that is not idle, so ask it for any missed
            // changes.
            if reader.cursor.needs_push(&mutex::lock(&self.audience.feed)) {
                self.lists.request_round(&self.audience);
            }
            Poll::Pending
        })
        .await;
    }

    /// Takes over the page that the chain's task could not finish, if there is one.
    pub(super) fn take_stopped_push(&self) -> Option<SessionPage<'_>> {
        let (progress, stop) = *mutex::lock(&self.reader).stopped_push.take()?;
        let activity = self.audience.activity();
        Some(SessionPage { subscription: self, activity, progress, written: Err(stop) })
    }
}

impl SessionPage<'_> {
    /// Writes as much of the rest as the socket accepts without blocking.
    pub(super) fn write(&mut self) {
        let Subscription { lists, audience, reader, .. } = self.subscription;
        let (cursor, lines) = (&mut mutex::lock(reader).cursor, &self.activity.lines);
        self.written = cursor.write(&mut self.progress, &lists.source, &audience.feed, lines);
    }
}

impl Drop for IdleGuard<'_> {
    fn drop(&mut self) {
        mutex::lock(self.0).idle_task = None;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        // Locked first, so that nobody subscribes to an audience that is being removed.
        let mut audiences = mutex::lock(&self.lists.audiences);
        let mut readers = mutex::lock(&self.audience.readers);
        readers.remove(&self.session);
        if readers.is_empty() {
            audiences.remove(&self.chain);
        }
    }
}
