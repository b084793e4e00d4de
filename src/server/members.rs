//! Serves the member lists from this instance's replica, without a log entry.
//!
//! A reader's session was welcomed here, so the replica has applied everything that the client can
//! have seen on earlier connections: its epoch never goes back.
//!
//! Subscribers pull. Arrivals need no record, because they have the highest ranks and a cursor
//! finds them. Departures and updates are kept once for each watched chain, and a room's state has
//! its version. So the dispatcher writes to no subscriber, and a slow one delays no other.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt::Debug,
    future::pending,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use tokio::{select, sync::watch, time::sleep_until};

use crate::{
    base::{
        clock,
        departure::DepartureReason,
        ids::{ChainName, SessionId, Timestamp},
        limits::{
            MEMBER_DEPARTURES_MAX, MEMBER_PAGE_BYTES_MAX, MEMBER_PUSH_INTERVAL,
            MEMBER_SHORT_PAGE_MAX, UNSENT_BYTES_MAX,
        },
        room::{RoomError, StateBytes},
    },
    net::ratelimit::{Rate, TokenBucket},
    registry::{Account, MemberChange, Registry, RoomChange, Rules, Serial},
    telemetry::metrics::{GaugeGuard, Metrics},
    wire::{
        members::{ListMessage, PageEnd, PageRefusal, PageRequest},
        room::{state_line, state_parts},
    },
};

/// The interval between an instance's long pages, and their burst. Entries wait while a page is
/// read, so all readers together get only a small share of the time.
const LONG_PAGE_RATE: (Duration, u32) = (Duration::from_millis(10), 50);

/// A page is read and written in chunks that take no further message beyond this size. So a client
/// that does not read holds little memory, and half of its send buffer stays free for link updates.
const CHUNK_BYTES: usize = UNSENT_BYTES_MAX / 4;

/// This instance's replica of the registry.
pub(crate) trait RegistryReader: Debug + Send + Sync {
    /// Calls `look` once, with the current log time. No entry is applied meanwhile.
    fn read_registry(&self, look: &mut dyn FnMut(&Registry, Timestamp));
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

/// The latest departures from one chain, and the updates of its members.
#[derive(Debug, Default)]
struct Departures {
    /// The number of all departures, including those that are no longer kept.
    count: u64,
    /// The oldest first.
    kept: VecDeque<FeedItem>,
}

/// A rank, with its client and the reason if its membership has ended.
type FeedItem = (Serial, Option<(Serial, DepartureReason)>);

/// A room's state with its version, or why a page cannot have it.
type PagedState = Result<(u64, StateBytes), RoomError>;

/// A page that is being sent.
#[derive(Debug)]
pub(super) struct PageProgress {
    /// Its end, if it ended here.
    end: PageEnd,
    request: PageRequest,
    listed: usize,
    bytes: usize,
    /// For a pushed page, the end of the one before it.
    previous_end: Option<PageEnd>,
    /// The ranks whose members are to be sent again.
    updated: BTreeSet<Serial>,
    pub(super) is_state_off: bool,
    /// The state that is to follow the members, and how many of its parts are sent.
    state: Option<(PagedState, usize)>,
    is_listed: bool,
    pub(super) is_complete: bool,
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
    request: PageRequest,
    /// The version of the state that was sent last.
    version: Option<Result<u64, RoomError>>,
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

    pub(super) fn replica(&self) -> &dyn RegistryReader {
        &*self.replica
    }

    /// Returns whether the operator lets clients list the members of their chain.
    pub(super) fn is_enabled(&self) -> bool {
        *self.is_enabled.borrow()
    }

    /// Wakes the subscribers of the chains that an entry has changed.
    pub(crate) fn publish(&self, members: &[MemberChange], rooms: &[RoomChange]) {
        let members = members
            .iter()
            .map(|it| (&it.chain, it.why.map(|why| (it.rank, Some((it.client, why))))));
        let rooms = rooms.iter().map(|it| (&it.chain, it.rank.map(|rank| (rank, None))));
        for (chain, item) in members.chain(rooms) {
            if let Some(feed) = self.feeds().get(chain) {
                feed.send_modify(|departures| departures.record(item));
            }
        }
    }

    /// Begins the answer to a request, and starts, continues or ends the session's subscription.
    pub(super) fn begin_page(
        self: &Arc<Self>,
        session: SessionId,
        request: PageRequest,
        subscription: &mut Option<Box<Subscription>>,
    ) -> Result<PageProgress, PageRefusal> {
        let previous = subscription.take().filter(|_| request.watch && request.from > 0);
        if request.watch {
            let current =
                subscription.insert(previous.map_or_else(|| self.subscribe(session, request), Ok)?);
            current.request = request;
        }
        Ok(PageProgress::new(request, None))
    }

    /// Returns the next messages of a page. Departures come before the members behind the cursor:
    /// in this order none is missed, because the feed is never ahead of the registry.
    pub(super) fn next_chunk(
        &self,
        session: SessionId,
        page: &mut PageProgress,
        mut subscription: Option<&mut Subscription>,
    ) -> Result<Vec<u8>, PageRefusal> {
        let mut chunk = Vec::new();
        if !page.is_listed {
            self.read_list(session, page, subscription.as_deref_mut(), &mut chunk)?;
        }
        page.append_state(&mut chunk);
        page.bytes += chunk.len();
        page.is_complete = page.is_listed && page.state.is_none();
        if page.is_complete {
            subscription.into_iter().for_each(|subscription| subscription.end = page.end);
            if page.bytes > 0 || page.previous_end != Some(page.end) {
                chunk.extend(ListMessage::End(page.end).encode());
            }
        }
        Ok(chunk)
    }

    fn read_list(
        &self,
        session: SessionId,
        page: &mut PageProgress,
        mut subscription: Option<&mut Subscription>,
        chunk: &mut Vec<u8>,
    ) -> Result<(), PageRefusal> {
        if let Some(subscription) = &mut subscription {
            subscription.read_departures(page, chunk)?;
        }
        let subscriber = subscription.as_ref().map(|it| it.client);
        self.with_registry(|registry| {
            let (client, chain) = self.admit(registry, session)?;
            if subscriber.is_some_and(|subscriber| subscriber != client) {
                return Err(PageRefusal::NotJoined);
            }
            self.read_members(registry, &chain, page, chunk);
            // Read together with the host, so that a new host has all that earlier ones wrote.
            if page.is_listed && page.request.state {
                page.state = Some((page.read_state(registry, &chain), 0));
            }
            Ok(())
        })?;
        if let (Some(subscription), Some((state, _))) = (subscription, &page.state) {
            let version = Some(state.as_ref().map(|(version, _)| *version).map_err(|why| *why));
            page.state
                .take_if(|_| std::mem::replace(&mut subscription.version, version) == version);
        }
        Ok(())
    }

    fn subscribe(
        self: &Arc<Self>,
        session: SessionId,
        request: PageRequest,
    ) -> Result<Box<Subscription>, PageRefusal> {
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
            request,
            version: None,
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
        if !self.is_enabled() {
            return Err(PageRefusal::Off);
        }
        if registry.rules() < Rules::V5 {
            return Err(PageRefusal::OldRules);
        }
        let account = registry.account_at(session).ok_or(PageRefusal::NotJoined)?;
        Ok((account.client, account.chain.clone()))
    }

    /// Appends members until the chunk is full or the page has all of its own.
    fn read_members(
        &self,
        registry: &Registry,
        chain: &ChainName,
        page: &mut PageProgress,
        chunk: &mut Vec<u8>,
    ) {
        let host = registry.chain_members(chain, Serial(0)).next();
        page.end.host = host.map(|(rank, account)| (account.client.0, rank.0));
        while chunk.len() < CHUNK_BYTES
            && let Some(rank) = page.updated.pop_first()
        {
            let member = registry.member_at(rank).map(|it| page.line_of(registry, rank, it));
            chunk.extend(member.unwrap_or_default());
        }
        let mut members = registry.chain_members(chain, Serial(page.end.next));
        page.end.has_more = loop {
            if page.bytes + chunk.len() >= MEMBER_PAGE_BYTES_MAX && page.updated.is_empty() {
                break true;
            }
            if chunk.len() >= CHUNK_BYTES {
                return;
            }
            let Some((rank, account)) = members.next() else { break false };
            if page.listed == page.request.limit
                || (page.listed == MEMBER_SHORT_PAGE_MAX && !self.admit_long_page())
            {
                break true;
            }
            chunk.extend(page.line_of(registry, rank, account));
            (page.end.next, page.listed) = (rank.0 + 1, page.listed + 1);
        };
        page.is_listed = true;
    }

    fn with_registry<T>(
        &self,
        mut look: impl FnMut(&Registry) -> Result<T, PageRefusal>,
    ) -> Result<T, PageRefusal> {
        let mut result = Err(PageRefusal::Unavailable);
        self.replica.read_registry(&mut |registry, _| result = look(registry));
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
    fn record(&mut self, item: Option<FeedItem>) {
        if let Some(item) = item {
            if self.kept.len() == MEMBER_DEPARTURES_MAX {
                self.kept.pop_front();
            }
            self.kept.push_back(item);
            self.count += 1;
        }
    }

    /// Returns those after the first `position`, unless some of them are no longer kept.
    fn since(&self, position: u64) -> Option<impl Iterator<Item = &FeedItem>> {
        let new = usize::try_from(self.count - position).ok()?;
        Some(self.kept.range(self.kept.len().checked_sub(new)?..))
    }
}

impl Subscription {
    /// Waits until [`Self::begin_push`] is due. While there are more pages, the client asks for
    /// each, so that a long list does not queue up in front of its other messages. Cancel safe.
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

    /// Begins a page with the changes since the last one. It has no bytes if there are none.
    pub(super) fn begin_push(&mut self) -> PageProgress {
        self.next_push_at = clock::now() + MEMBER_PUSH_INTERVAL;
        PageProgress::new(PageRequest { from: self.end.next, ..self.request }, Some(self.end))
    }

    /// Appends the new departures of members that were sent, until the chunk is full, and notes
    /// their updates.
    fn read_departures(
        &mut self,
        page: &mut PageProgress,
        chunk: &mut Vec<u8>,
    ) -> Result<(), PageRefusal> {
        let departures = self.feed.borrow_and_update();
        for &(rank, end) in departures.since(self.position).ok_or(PageRefusal::Lagged)? {
            if chunk.len() >= CHUNK_BYTES {
                break;
            }
            match end {
                // A request may have crossed a pushed page, which has listed more.
                _ if rank.0 >= page.end.next.max(self.end.next) => {}
                Some((client, why)) => {
                    let (node, rank, why) = (client.0, rank.0, Some(why));
                    chunk.extend(ListMessage::Left { node, rank, why }.encode());
                }
                None => page.updated.extend(page.request.current.then_some(rank)),
            }
            self.position += 1;
        }
        Ok(())
    }
}

impl PageProgress {
    fn new(request: PageRequest, previous_end: Option<PageEnd>) -> Self {
        Self {
            end: PageEnd { next: request.from, has_more: true, host: None },
            request,
            listed: 0,
            bytes: 0,
            previous_end,
            updated: BTreeSet::new(),
            is_state_off: false,
            state: None,
            is_listed: false,
            is_complete: false,
        }
    }

    /// Older watchers would take other data for another member, so they get that of its CONNECT.
    fn line_of(&self, registry: &Registry, rank: Serial, account: &Account) -> Vec<u8> {
        let attributes = registry.attributes_of(account.client);
        let changed = attributes.filter(|_| self.request.current).and_then(|it| it.data.as_ref());
        let member = ListMessage::Member {
            node: account.client.0,
            rank: rank.0,
            name: &account.profile.name,
            data: changed.unwrap_or(&account.profile.data),
            key: account.keys.as_ref().map(|bound| bound.keys.signing),
            user: attributes.and_then(|it| it.user.as_deref()),
            grants: attributes.map(|it| it.grants).unwrap_or_default(),
        };
        member.encode()
    }

    fn read_state(&self, registry: &Registry, chain: &ChainName) -> PagedState {
        if self.is_state_off {
            return Err(RoomError::Disabled);
        }
        if registry.rules() < Rules::V7 {
            return Err(RoomError::Unsupported);
        }
        let state = registry.room(chain).map(|room| (room.state.version, room.state.data.clone()));
        Ok(state.unwrap_or_default())
    }

    /// Appends the next part of the state, if the chunk has room.
    fn append_state(&mut self, chunk: &mut Vec<u8>) {
        let Some((state, sent)) = self.state.as_mut().filter(|_| chunk.len() < CHUNK_BYTES / 2)
        else {
            return;
        };
        chunk.extend(state_line(state, *sent));
        *sent += 1;
        if *sent == state.as_ref().map_or(1, |(_, data)| state_parts(data.0.len())) {
            self.state = None;
        }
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
