//! Serves the member lists from this instance's replica, without a log entry.
//!
//! A reader's session was welcomed here, so the replica has applied everything that the client can
//! have seen on earlier connections: its epoch never goes back.
//!
//! Subscribers pull. Arrivals need no record, because they have the highest ranks and a cursor
//! finds them. Departures are kept once for each watched chain. So the dispatcher writes to no
//! subscriber, and a slow one holds no memory and delays no other.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Debug,
    future::pending,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use tokio::{select, sync::watch, time::sleep_until};

use crate::{
    base::{
        clock,
        ids::{ChainName, SessionId},
        limits::{
            MEMBER_DEPARTURES_MAX, MEMBER_PAGE_BYTES_MAX, MEMBER_PUSH_INTERVAL,
            MEMBER_SHORT_PAGE_MAX,
        },
    },
    net::ratelimit::{Rate, TokenBucket},
    registry::{MemberChange, Registry, Rules, Serial},
    telemetry::metrics::{GaugeGuard, Metrics},
    wire::members::{PageEnd, PageMessage, PageRefusal, PageRequest},
};

/// The interval between an instance's long pages, and their burst. Entries wait while a page is
/// read, so all readers together get only a small share of the time.
const LONG_PAGE_RATE: (Duration, u32) = (Duration::from_millis(10), 50);

/// This instance's replica of the registry.
pub(crate) trait RegistryReader: Debug + Send + Sync {
    /// Calls `look` once. No entry is applied meanwhile.
    fn read_registry(&self, look: &mut dyn FnMut(&Registry));
}

/// The member lists of one instance.
#[derive(Debug)]
pub(crate) struct MemberLists {
    replica: Box<dyn RegistryReader>,
    is_enabled: watch::Receiver<bool>,
    metrics: Metrics,
    /// Of the chains that have a subscriber here.
    feeds: Mutex<BTreeMap<ChainName, watch::Sender<Departures>>>,
    long_pages: Mutex<TokenBucket>,
}

/// The latest departures from one chain.
#[derive(Debug, Default)]
struct Departures {
    /// The number of all departures, including those that are no longer kept.
    count: u64,
    /// Client and rank, the oldest first.
    kept: VecDeque<(Serial, Serial)>,
}

/// A session's subscription to its chain.
#[derive(Debug)]
pub(super) struct Subscription {
    lists: Arc<MemberLists>,
    is_enabled: watch::Receiver<bool>,
    /// The client that subscribed. A session may go on to represent another one.
    client: Serial,
    chain: ChainName,
    feed: watch::Receiver<Departures>,
    /// How many of the feed's departures are dealt with.
    position: u64,
    /// The end of the last page.
    end: PageEnd,
    limit: usize,
    next_push_at: Instant,
    _counted: GaugeGuard,
}

impl MemberLists {
    pub(crate) fn new(
        replica: Box<dyn RegistryReader>,
        is_enabled: watch::Receiver<bool>,
        metrics: Metrics,
    ) -> Self {
        let long_pages = Mutex::new(TokenBucket::new(clock::now()));
        Self { replica, is_enabled, metrics, feeds: Mutex::default(), long_pages }
    }

    /// Wakes the subscribers of the chains that an entry has changed.
    pub(crate) fn publish(&self, changes: &[MemberChange]) {
        for change in changes {
            if let Some(feed) = self.feeds().get(&change.chain) {
                feed.send_modify(|departures| departures.record(change));
            }
        }
    }

    /// Answers a request, and starts, continues or ends the session's subscription.
    pub(super) fn answer(
        self: &Arc<Self>,
        session: SessionId,
        request: PageRequest,
        subscription: &mut Option<Box<Subscription>>,
    ) -> Result<Vec<u8>, PageRefusal> {
        let previous = subscription.take().filter(|_| request.watch && request.from > 0);
        let mut page = Vec::new();
        if request.watch {
            let mut current = previous.map_or_else(|| self.subscribe(session), Ok)?;
            (current.end.next, current.limit) = (request.from, request.limit);
            current.read(session, &mut page)?;
            page.extend(PageMessage::End(current.end).encode());
            *subscription = Some(current);
        } else {
            let (_, end) = self.read(session, request.from, request.limit, &mut page)?;
            page.extend(PageMessage::End(end).encode());
        }
        Ok(page)
    }

    fn subscribe(self: &Arc<Self>, session: SessionId) -> Result<Box<Subscription>, PageRefusal> {
        let (client, chain) = self.with_registry(|registry| self.admit(registry, session))?;
        let feed = self.feeds().entry(chain.clone()).or_default().subscribe();
        let position = feed.borrow().count;
        Ok(Box::new(Subscription {
            lists: Arc::clone(self),
            is_enabled: self.is_enabled.clone(),
            client,
            chain,
            feed,
            position,
            end: PageEnd { next: 0, has_more: true, host: None },
            limit: 0,
            next_push_at: clock::now(),
            _counted: GaugeGuard::raise(self.metrics.member_subscriptions.clone()),
        }))
    }

    /// Returns the session's client, and the only chain that it may read.
    fn admit(
        &self,
        registry: &Registry,
        session: SessionId,
    ) -> Result<(Serial, ChainName), PageRefusal> {
        if !*self.is_enabled.borrow() {
            return Err(PageRefusal::Off);
        }
        if registry.rules() < Rules::V5 {
            return Err(PageRefusal::OldRules);
        }
        let account = registry.account_at(session).ok_or(PageRefusal::NotJoined)?;
        Ok((account.client, account.chain.clone()))
    }

    /// Appends the MEMBER messages of a page. Returns the session's client, and the page's end.
    fn read(
        &self,
        session: SessionId,
        from: u64,
        limit: usize,
        page: &mut Vec<u8>,
    ) -> Result<(Serial, PageEnd), PageRefusal> {
        self.with_registry(|registry| {
            let (client, chain) = self.admit(registry, session)?;
            let host = registry.chain_members(&chain, Serial(0)).next();
            let host = host.map(|(rank, account)| (account.client.0, rank.0));
            let mut end = PageEnd { next: from, has_more: false, host };
            for (count, (rank, account)) in registry.chain_members(&chain, Serial(from)).enumerate()
            {
                end.has_more = count == limit
                    || page.len() >= MEMBER_PAGE_BYTES_MAX
                    || (count == MEMBER_SHORT_PAGE_MAX && !self.admit_long_page());
                if end.has_more {
                    break;
                }
                let (name, data) = (&account.profile.name, &account.profile.data);
                let (node, rank) = (account.client.0, rank.0);
                page.extend(PageMessage::Member { node, rank, name, data }.encode());
                end.next = rank + 1;
            }
            Ok((client, end))
        })
    }

    fn with_registry<T>(
        &self,
        mut look: impl FnMut(&Registry) -> Result<T, PageRefusal>,
    ) -> Result<T, PageRefusal> {
        let mut result = Err(PageRefusal::Unavailable);
        self.replica.read_registry(&mut |registry| result = look(registry));
        result
    }

    fn admit_long_page(&self) -> bool {
        let (rate, now) = (Rate::every(LONG_PAGE_RATE.0, LONG_PAGE_RATE.1), clock::now());
        let mut bucket = self.long_pages.lock().expect("no task panics while holding it");
        let is_admitted = bucket.wait(rate, now).is_zero();
        match is_admitted {
            true => bucket.charge(rate, now),
            false => self.metrics.member_pages.with_label_values(&["shortened"]).inc(),
        }
        is_admitted
    }

    fn feeds(&self) -> MutexGuard<'_, BTreeMap<ChainName, watch::Sender<Departures>>> {
        self.feeds.lock().expect("no task panics while holding it")
    }
}

impl Departures {
    fn record(&mut self, change: &MemberChange) {
        if change.has_ended {
            if self.kept.len() == MEMBER_DEPARTURES_MAX {
                self.kept.pop_front();
            }
            self.kept.push_back((change.client, change.rank));
            self.count += 1;
        }
    }

    /// Returns those after the first `position`, unless some of them are no longer kept.
    fn since(&self, position: u64) -> Option<impl Iterator<Item = &(Serial, Serial)>> {
        let new = usize::try_from(self.count - position).ok()?;
        Some(self.kept.range(self.kept.len().checked_sub(new)?..))
    }
}

impl Subscription {
    /// Waits until [`Self::push`] is due. While there are more pages, the client asks for each, so
    /// that a long list does not queue up in front of its other messages. Cancel safe.
    pub(super) async fn changed(&mut self) {
        if self.end.has_more {
            return pending().await;
        }
        sleep_until(self.next_push_at.into()).await;
        select! {
            biased;
            // Cannot fail: the feed stays while it has a subscriber.
            _ = self.feed.changed() => {}
            Ok(()) = self.is_enabled.changed() => {}
        }
    }

    /// Returns a page with the changes since the last one; it is empty if there are none.
    pub(super) fn push(&mut self, session: SessionId) -> Result<Vec<u8>, PageRefusal> {
        let (before, mut page) = (self.end, Vec::new());
        self.next_push_at = clock::now() + MEMBER_PUSH_INTERVAL;
        self.read(session, &mut page)?;
        if !page.is_empty() || self.end != before {
            page.extend(PageMessage::End(self.end).encode());
        }
        Ok(page)
    }

    /// Appends the departures of listed members, and then the members behind the cursor. In this
    /// order none is missed, because the feed is never ahead of the registry.
    fn read(&mut self, session: SessionId, page: &mut Vec<u8>) -> Result<(), PageRefusal> {
        {
            let departures = self.feed.borrow_and_update();
            let new = departures.since(self.position).ok_or(PageRefusal::Lagged)?;
            for (client, rank) in new.filter(|(_, rank)| rank.0 < self.end.next) {
                page.extend(PageMessage::Left { node: client.0, rank: rank.0 }.encode());
            }
            self.position = departures.count;
        }
        let (client, end) = self.lists.read(session, self.end.next, self.limit, page)?;
        self.end = end;
        if client == self.client { Ok(()) } else { Err(PageRefusal::NotJoined) }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut feeds = self.lists.feeds();
        // Released under the lock, so that one of two last subscribers sees that none is left.
        self.feed = watch::channel(Departures::default()).1;
        if feeds.get(&self.chain).is_some_and(|feed| feed.receiver_count() == 0) {
            feeds.remove(&self.chain);
        }
    }
}
