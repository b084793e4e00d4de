//! Reads a page of a member list from the replica, and writes it to a connection in chunks.

use std::{
    collections::BTreeSet,
    fmt::Debug,
    sync::{Arc, Mutex},
    time::Duration,
};

use prometheus::IntCounter;
use tokio::sync::watch;

use super::{
    feed::ListFeed,
    lines::{LineCache, LineKey, PagedState, PagedVersion, parts_of, version_of},
};
use crate::{
    base::{
        clock,
        ids::{ChainName, MemberId, MemberIdExt as _, SessionId, Timestamp},
        limits::{MEMBER_PAGE_BYTES_MAX, MEMBER_SHORT_PAGE_MAX, UNSENT_BYTES_MAX},
        mutex,
        room::RoomError,
    },
    net::ratelimit::TokenBucket,
    registry::{Account, Registry, Serial},
    server::{connection::Connection, rooms::RoomService},
    telemetry::metrics::Metrics,
    wire::{
        members::{PageEnd, PageRefusal, PageRequest},
        v2::ServerMessage,
    },
};

/// The instance's rate limit (interval and burst) for pages of more than `MEMBER_SHORT_PAGE_MAX`
/// members. Reading a page blocks Raft from applying entries, so all readers together get only a
/// small share of the time.
const LONG_PAGE_RATE: (Duration, u32) = (Duration::from_millis(10), 50);

/// A page is read and written in chunks, and a chunk ends once it has reached this size. So a
/// client that does not read holds little memory, and half of its send buffer stays free for link
/// updates.
const CHUNK_BYTES: usize = UNSENT_BYTES_MAX / 4;

/// This instance's replica of the registry.
pub(crate) trait RegistryReader: Debug + Send + Sync {
    /// Calls `look` once, with the current log time. No entry is applied meanwhile.
    fn read_registry(&self, look: &mut dyn FnMut(&Registry, Timestamp));

    /// Returns the log time, unless the replica lags.
    fn current_time(&self) -> Option<Timestamp> {
        let mut time = None;
        self.read_registry(&mut |_, now| time = Some(now));
        time
    }
}

/// The replica, rate limit and metrics that the pages of all chains share.
#[derive(Debug)]
pub(super) struct PageSource {
    pub(super) replica: Box<dyn RegistryReader>,
    pub(super) is_enabled: watch::Receiver<bool>,
    long_pages: Mutex<TokenBucket>,
    answered: IntCounter,
    pushed: IntCounter,
    shortened: IntCounter,
}

/// The session that pages are written to.
#[derive(Debug)]
pub(in crate::server) struct PageRecipient {
    pub(in crate::server) session: SessionId,
    pub(in crate::server) connection: Arc<Connection>,
    pub(in crate::server) rooms: Arc<RoomService>,
}

/// Why a page was not written to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum PageStop {
    /// The socket is full. Flush the connection, and continue.
    Blocked,
    /// A write failed, or the client leaves too much unread.
    Broken,
    Refused(PageRefusal),
}

/// Tracks how much of its chain's member list a session has been sent.
#[derive(Debug)]
pub(super) struct ListCursor {
    recipient: PageRecipient,
    /// The client that asked for the list. The session may later sign in as a different client.
    client: Serial,
    request: PageRequest,
    /// The value of the feed's change counter when this cursor last read the feed.
    generation: u64,
    /// The position of the next feed item to process.
    position: u64,
    updates: PendingUpdates,
    /// The end of the last page.
    end: PageEnd,
    /// The version of the state that was sent last.
    version: Option<PagedVersion>,
}

/// The ranks of the changed members that a session is to be sent again. They may take several
/// pages, and are sent in rounds, so that the members with low ranks cannot starve the others.
#[derive(Debug, Default)]
struct PendingUpdates {
    this_round: BTreeSet<Serial>,
    next_round: BTreeSet<Serial>,
}

/// A page that is being sent.
#[derive(Debug)]
pub(super) struct PageProgress {
    /// The end marker that the page would have if it ended now.
    end: PageEnd,
    request: PageRequest,
    is_pushed: bool,
    listed: usize,
    bytes: usize,
    /// The part of `bytes` that is changed members. They have a budget of their own, so that a room
    /// that changes constantly is still listed.
    updated_bytes: usize,
    is_state_off: bool,
    /// The state that is to follow the members, and how many of its parts are sent.
    state: Option<(PagedState, usize)>,
    is_listed: bool,
    is_complete: bool,
}

/// The result of one read of the registry: enough members to fill a chunk, or all that are left.
struct ChunkContent {
    updated: Vec<LineKey>,
    unlisted: Vec<LineKey>,
    /// The room's state. It is read under the same lock as the host, so that a new host sees every
    /// write of earlier hosts.
    state: Option<PagedState>,
}

impl PageSource {
    pub(super) fn new(
        replica: Box<dyn RegistryReader>,
        is_enabled: watch::Receiver<bool>,
        metrics: &Metrics,
    ) -> Self {
        let long_pages = Mutex::new(TokenBucket::new(clock::now()));
        let [answered, pushed, shortened] = ["answered", "pushed", "shortened"]
            .map(|outcome| metrics.member_pages.with_label_values(&[outcome]));
        Self { replica, is_enabled, long_pages, answered, pushed, shortened }
    }

    /// Calls `look` with the session's account, which names the only chain that it may read.
    pub(super) fn read_as<T>(
        &self,
        session: SessionId,
        mut look: impl FnMut(&Registry, &Account) -> Result<T, PageRefusal>,
    ) -> Result<T, PageRefusal> {
        if !*self.is_enabled.borrow() {
            return Err(PageRefusal::Off);
        }
        let mut result = Err(PageRefusal::Unavailable);
        self.replica.read_registry(&mut |registry, _| {
            result = match registry.account_at(session) {
                Some(account) => look(registry, account),
                None => Err(PageRefusal::NotJoined),
            };
        });
        result
    }

    fn admit_long_page(&self) -> bool {
        let is_admitted = mutex::lock(&self.long_pages).take(LONG_PAGE_RATE, clock::now());
        if !is_admitted {
            self.shortened.inc();
        }
        is_admitted
    }
}

impl ListCursor {
    pub(super) fn new(
        recipient: PageRecipient,
        client: Serial,
        request: PageRequest,
        feed: &ListFeed,
    ) -> Self {
        let (generation, position) = (feed.generation, feed.count);
        let end = PageEnd { next: 0, has_more: true, host: None, epoch: None, closed: None };
        let updates = PendingUpdates::default();
        Self { recipient, client, request, generation, position, updates, end, version: None }
    }

    /// Returns whether there may be changes to push. While there are more pages, the client asks
    /// for each page, so that a long list does not queue up in front of its other messages.
    pub(super) fn needs_push(&self, feed: &ListFeed) -> bool {
        !self.end.has_more && (self.generation != feed.generation || self.has_updates())
    }

    /// Returns whether changed members are left for a later page.
    pub(super) fn has_updates(&self) -> bool {
        !(self.updates.this_round.is_empty() && self.updates.next_round.is_empty())
    }

    /// Begins the answer to a request.
    pub(super) fn begin_answer(&mut self, request: PageRequest) -> PageProgress {
        self.request = request;
        self.begin_page(request.from, false)
    }

    /// Begins a page with the changes since the previous page. If nothing has changed, nothing is
    /// sent.
    pub(super) fn begin_push(&self) -> PageProgress {
        self.begin_page(self.end.next, true)
    }

    fn begin_page(&self, from: u64, is_pushed: bool) -> PageProgress {
        PageProgress {
            end: PageEnd { next: from, has_more: true, host: None, epoch: None, closed: None },
            request: self.request,
            is_pushed,
            listed: 0,
            bytes: 0,
            updated_bytes: 0,
            is_state_off: self.request.state && self.recipient.rooms.options().is_state_off,
            state: None,
            is_listed: false,
            is_complete: false,
        }
    }

    /// Writes as much of a page as the socket accepts without blocking.
    pub(super) fn write(
        &mut self,
        page: &mut PageProgress,
        source: &PageSource,
        feed: &Mutex<ListFeed>,
        lines: &Mutex<LineCache>,
    ) -> Result<(), PageStop> {
        while !page.is_complete {
            let chunk = self.next_chunk(page, source, feed, &mut mutex::lock(lines));
            let chunk = chunk.map_err(PageStop::Refused)?;
            if chunk.is_empty() {
                break;
            }
            if page.is_complete {
                (if page.is_pushed { &source.pushed } else { &source.answered }).inc();
            }
            if !self.recipient.connection.send_chunk(&chunk).ok_or(PageStop::Broken)? {
                return Err(PageStop::Blocked);
            }
        }
        Ok(())
    }

    /// Returns the next messages of a page. It reads the feed's departures first, and then the
    /// registry's members after the cursor. This order misses no departure, because the feed is
    /// never ahead of the registry.
    fn next_chunk(
        &mut self,
        page: &mut PageProgress,
        source: &PageSource,
        feed: &Mutex<ListFeed>,
        lines: &mut LineCache,
    ) -> Result<Vec<u8>, PageRefusal> {
        let mut chunk = Vec::with_capacity(2 * CHUNK_BYTES);
        if !page.is_listed {
            if self.request.watch {
                self.append_departures(page, &mutex::lock(feed), lines, &mut chunk)?;
            }
            let updated = self.updates.due();
            let content = source.read_as(self.recipient.session, |registry, account| {
                if account.client != self.client {
                    return Err(PageRefusal::NotJoined);
                }
                Ok(page.read_content(registry, &account.chain, updated, lines, chunk.len()))
            })?;
            page.append_members(&content, updated, source, lines, &mut chunk);
            if let Some(state) = content.state.filter(|_| page.is_listed) {
                let version = version_of(&state);
                page.state = (self.version.replace(version) != Some(version)).then_some((state, 0));
            }
        }
        page.append_state(lines, &mut chunk);
        page.bytes += chunk.len();
        page.is_complete = page.is_listed && page.state.is_none();
        if page.is_complete {
            if !page.is_pushed || page.bytes > 0 || page.end != self.end {
                chunk.extend_from_slice(lines.end(page.end));
            }
            // A pushed page lacks this field, which must not count as a change.
            self.end = PageEnd { closed: None, ..page.end };
        }
        Ok(chunk)
    }

    /// Appends the departures of members that the client already knows, until the chunk is full.
    /// Members that were only updated are noted, to be sent again.
    fn append_departures(
        &mut self,
        page: &PageProgress,
        feed: &ListFeed,
        lines: &mut LineCache,
        chunk: &mut Vec<u8>,
    ) -> Result<(), PageRefusal> {
        self.generation = feed.generation;
        for (&position, &(rank, end)) in feed.since(self.position).ok_or(PageRefusal::Lagged)? {
            if chunk.len() >= CHUNK_BYTES {
                break;
            }
            match end {
                // Skip members that the client has not been sent. Check both cursors, because a
                // pushed page may have listed more members while the request was in flight.
                _ if rank.0 >= page.end.next.max(self.end.next) => {}
                Some((client, why)) => {
                    let node = MemberId::from_raw(client.0);
                    let left = ServerMessage::Left { node, rank: rank.0, why: Some(why) };
                    chunk.extend_from_slice(lines.departure(position, &left));
                }
                None if page.request.current => self.updates.insert(rank),
                None => {}
            }
            self.position = position + 1;
        }
        Ok(())
    }
}

impl PendingUpdates {
    fn insert(&mut self, rank: Serial) {
        if !self.this_round.contains(&rank) {
            self.next_round.insert(rank);
        }
    }

    /// Returns the rest of the current round, after beginning the next one if it is over.
    fn due(&mut self) -> &mut BTreeSet<Serial> {
        if self.this_round.is_empty() {
            self.this_round = std::mem::take(&mut self.next_round);
        }
        &mut self.this_round
    }
}

impl PageProgress {
    /// Returns about how many socket writes the page has taken so far.
    pub(super) fn writes(&self) -> usize {
        self.bytes.div_ceil(CHUNK_BYTES)
    }

    /// Returns whether the page has reached `MEMBER_SHORT_PAGE_MAX` members, or has more bytes than
    /// one chunk.
    pub(super) fn is_large(&self) -> bool {
        self.listed >= MEMBER_SHORT_PAGE_MAX || self.writes() > 1
    }

    /// Reads the members that may fit into a chunk that already holds `bytes`. It encodes nothing,
    /// because reading the registry blocks Raft from applying entries.
    fn read_content(
        &mut self,
        registry: &Registry,
        chain: &ChainName,
        due: &mut BTreeSet<Serial>,
        lines: &mut LineCache,
        mut bytes: usize,
    ) -> ChunkContent {
        let host =
            registry.host_of(chain).map(|(client, epoch)| (MemberId::from_raw(client.0), epoch));
        (self.end.host, self.end.epoch) = host.unzip();
        self.end.closed = (self.request.closed && !self.is_pushed)
            .then(|| registry.room(chain).is_some_and(|room| room.is_closed));
        let mut select = |member: (Serial, &Account)| {
            (bytes < CHUNK_BYTES).then(|| {
                let (key, length) = lines.refresh(registry, member, self.request.current);
                bytes += length;
                key
            })
        };
        let (mut updated, mut gone) = (Vec::new(), Vec::new());
        for &rank in due.iter().take_while(|_| self.updated_bytes < MEMBER_PAGE_BYTES_MAX) {
            match registry.member_at(rank).map(|account| select((rank, account))) {
                Some(Some(key)) => updated.push(key),
                Some(None) => break,
                None => gone.push(rank),
            }
        }
        for rank in gone {
            due.remove(&rank);
        }
        // Read an extra member, to find out whether another page follows.
        let wanted = self.request.limit - self.listed + 1;
        let unlisted = registry.chain_members(chain, Serial(self.end.next)).take(wanted);
        let unlisted = unlisted.map_while(select).collect();
        let state = self.request.state.then(|| self.read_state(registry, chain));
        ChunkContent { updated, unlisted, state }
    }

    fn read_state(&self, registry: &Registry, chain: &ChainName) -> PagedState {
        if self.is_state_off {
            return Err(RoomError::Disabled);
        }
        let state = registry.room(chain).map(|room| (room.state.version, room.state.data.clone()));
        Ok(state.unwrap_or_default())
    }

    /// Appends members until the chunk is full or the page has all its members.
    fn append_members(
        &mut self,
        content: &ChunkContent,
        due: &mut BTreeSet<Serial>,
        source: &PageSource,
        lines: &mut LineCache,
        chunk: &mut Vec<u8>,
    ) {
        for &key in &content.updated {
            if chunk.len() >= CHUNK_BYTES {
                break;
            }
            let line = lines.member(key);
            chunk.extend_from_slice(line);
            self.updated_bytes += line.len();
            due.remove(&key.rank);
        }
        let mut unlisted = content.unlisted.iter();
        self.end.has_more = loop {
            if self.bytes + chunk.len() - self.updated_bytes >= MEMBER_PAGE_BYTES_MAX {
                break true;
            }
            if chunk.len() >= CHUNK_BYTES {
                return;
            }
            let Some(&key) = unlisted.next() else { break false };
            if self.listed == self.request.limit
                || (self.listed == MEMBER_SHORT_PAGE_MAX && !source.admit_long_page())
            {
                break true;
            }
            chunk.extend_from_slice(lines.member(key));
            self.end.next = key.rank.0 + 1;
            self.listed += 1;
        };
        self.is_listed = true;
    }

    /// Appends the next part of the room's state, if a part is pending and the chunk is less than
    /// half full.
    fn append_state(&mut self, lines: &mut LineCache, chunk: &mut Vec<u8>) {
        let Some((state, sent)) = self.state.as_mut().filter(|_| chunk.len() < CHUNK_BYTES / 2)
        else {
            return;
        };
        chunk.extend_from_slice(lines.state_part(state, *sent));
        *sent += 1;
        if *sent == parts_of(state) {
            self.state = None;
        }
    }
}
