//! `GET /api/v1/watch`: the members, hosts and rooms, and then their changes, as Server-Sent
//! Events.
//!
//! The connection pulls each chunk when it has room for one, so nothing queues up for a slow
//! reader. A stream that cannot go on ends, and its reader learns the rest when it reconnects.

use std::{
    convert::Infallible,
    fmt::Write as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use axum::{
    Extension,
    body::Body,
    extract::{Query, State},
    http::HeaderMap,
    response::Response,
};
use futures_util::stream::unfold;
use serde::Deserialize;
use tokio::{
    select,
    sync::{OwnedSemaphorePermit, Semaphore},
    task::{spawn_blocking, yield_now},
    time::{sleep, sleep_until, timeout},
};
use utoipa::IntoParams;

use super::{
    HttpSources,
    access::RoomManager,
    activity::{ConnectionActivity, StreamDeadline},
    chains::{ApiError, bad_request},
    json::error_response,
    no_store,
    room::{id_of, unavailable, with_room_errors},
    route::ApiRoute,
};
use crate::{
    base::{clock, sanitise::escape_controls},
    net::fd_budget::FdBudget,
    ops::api::{RoomMember, WatchEvent},
    registry::{ChainScope, FeedChange, FeedEvent},
    storage::{FeedId, FeedReader, PendingList, ResetCause},
    telemetry::metrics::GaugeGuard,
};

/// Well below five seconds, the shortest default timeout of common HTTP clients.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// How long a reader may take no chunk.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The time that a reader gets for each event of a list, on top of [`STALL_TIMEOUT`].
///
/// The buffers of sockets and proxies hold thousands of events, and TCP shows no progress until the
/// reader has emptied much of them. A reader that stores each member in a database therefore looks
/// stalled. Dropped in a list, it has no id to resume from, and would start again for ever.
const TIME_PER_LISTED_EVENT: Duration = Duration::from_millis(50);

/// The most time that a reader can save up in this way.
const LIST_ALLOWANCE_MAX: Duration = Duration::from_secs(300);

/// The least time between two writes of changes, so that a busy stream costs few system calls.
const WRITE_INTERVAL: Duration = Duration::from_millis(3);

/// How many streams may be open, if there are enough descriptors.
const STREAMS_MAX: usize = 1024;

/// The events of a list in one chunk.
const CHUNK_EVENTS: usize = 128;

/// How many lists may keep a copy of a large registry.
const COSTLY_LISTS_MAX: usize = 4;

/// The time after which such a list must yield its turn, if another watcher needs it.
const LIST_TURN: Duration = Duration::from_secs(300);

/// How long a watcher waits for a turn.
const LIST_WAIT: Duration = Duration::from_secs(3);

pub(super) fn routes() -> Vec<ApiRoute> {
    let route = ApiRoute::get("/api/v1/watch", "watchRooms", watch)
        .summary("Follow members, hosts and rooms")
        .description(
            "With the header `Last-Event-ID`, any instance continues after that event. Otherwise, \
             or if it cannot, the stream begins with `reset`, then the current state as events, \
             then `listed`. proto-docs/reference/back-end.md describes the events.",
        )
        .query::<WatchQuery>();
    let route = super::openapi::with_events::<WatchEvent>(route);
    vec![with_room_errors(route)]
}

/// The limits that all streams share.
#[derive(Clone, Debug)]
pub(super) struct WatchLimits {
    streams: Arc<Semaphore>,
    costly_lists: Arc<Semaphore>,
    /// Whether the last watcher that needed a turn for a costly list was refused.
    is_turn_wanted: Arc<AtomicBool>,
}

impl WatchLimits {
    pub(super) fn new() -> Self {
        // Without spare descriptors, they leave half of the port's connections to others.
        let spare = FdBudget::spare().min(STREAMS_MAX);
        let streams = spare.max(FdBudget::of_this_process().operators / 2);
        let [streams, costly_lists] =
            [streams, COSTLY_LISTS_MAX].map(|n| Arc::new(Semaphore::new(n)));
        Self { streams, costly_lists, is_turn_wanted: Arc::default() }
    }
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct WatchQuery {
    /// The chain to watch; by default, every chain that the token may manage.
    chain: Option<String>,
}

async fn watch(
    State(sources): State<HttpSources>,
    Extension(manager): Extension<RoomManager>,
    Extension(activity): Extension<ConnectionActivity>,
    Query(query): Query<WatchQuery>,
    headers: HeaderMap,
) -> Response {
    let stream = match WatchStream::open(sources, manager, &activity, query, &headers).await {
        Ok(stream) => stream,
        Err((status, why)) => return error_response(status, why),
    };
    let chunks = unfold(stream, |mut stream| async {
        Some((Ok::<_, Infallible>(stream.next_chunk().await?), stream))
    });
    let headers =
        [("content-type", "text/event-stream; charset=utf-8"), ("x-accel-buffering", "no")];
    no_store((headers, Body::from_stream(chunks)))
}

/// A list that is being sent.
struct OpenList {
    /// Until the `reset` is sent.
    cause: Option<ResetCause>,
    events: Box<dyn Iterator<Item = FeedEvent> + Send>,
    began: Instant,
    turn: Option<OwnedSemaphorePermit>,
}

impl OpenList {
    async fn of(list: PendingList, limits: &WatchLimits) -> Option<Self> {
        let mut turn = None;
        if list.is_costly() {
            let waited = timeout(LIST_WAIT, Arc::clone(&limits.costly_lists).acquire_owned()).await;
            limits.is_turn_wanted.store(waited.is_err(), Ordering::Relaxed);
            turn = Some(waited.ok()?.ok()?);
        }
        let (cause, began) = (Some(list.cause), clock::now());
        spawn_blocking(move || Self { cause, events: list.into_events(), began, turn }).await.ok()
    }

    /// Returns whether this list is to end for another watcher. One list ends for each refusal.
    fn must_yield(&self, limits: &WatchLimits) -> bool {
        self.turn.is_some()
            && clock::now() >= self.began + LIST_TURN
            && limits.is_turn_wanted.swap(false, Ordering::Relaxed)
    }
}

struct WatchStream {
    sources: HttpSources,
    manager: RoomManager,
    reader: FeedReader,
    list: Option<OpenList>,
    /// When the last chunk left.
    written_at: Option<Instant>,
    /// The Unix second in which the credential was last checked. Tokens expire on whole seconds.
    checked_in: u64,
    /// When a slow reader will have read the events of the list that were sent so far.
    list_read_by: Instant,
    deadline: StreamDeadline,
    _counted: (OwnedSemaphorePermit, GaugeGuard),
}

impl WatchStream {
    async fn open(
        sources: HttpSources,
        manager: RoomManager,
        activity: &ConnectionActivity,
        query: WatchQuery,
        headers: &HeaderMap,
    ) -> Result<Self, ApiError> {
        let chain = query.chain.map(|name| manager.chain(&name)).transpose()?;
        let scope = chain.map_or_else(|| manager.scope().clone(), ChainScope::One);
        let last = headers.get("last-event-id").filter(|id| !id.is_empty()).map(|id| {
            let id = id.to_str().ok().and_then(FeedId::parse);
            id.ok_or_else(|| bad_request("`Last-Event-ID` is not the id of an event"))
        });
        let last = last.transpose()?;
        let count = |outcome| sources.metrics.watch_requests.with_label_values(&[outcome]).inc();
        let full = || {
            count("full");
            unavailable("this instance serves as many watchers as it may; try another")
        };
        let permit =
            Arc::clone(&sources.watches.streams).try_acquire_owned().map_err(|_| full())?;
        let begun = sources.caught_up().await?.watch(scope, last);
        let (reader, list) = begun.ok_or_else(|| unavailable("the cluster is not founded yet"))?;
        let outcome = list.as_ref().map_or("resumed", |list| list.cause.as_str());
        let list = match list {
            Some(list) => Some(OpenList::of(list, &sources.watches).await.ok_or_else(full)?),
            None => None,
        };
        count(outcome);
        let _counted = (permit, GaugeGuard::raise(sources.metrics.watch_streams.clone()));
        Ok(Self {
            sources,
            manager,
            reader,
            list,
            written_at: None,
            checked_in: 0,
            list_read_by: clock::now(),
            deadline: activity.begin_stream(STALL_TIMEOUT),
            _counted,
        })
    }

    /// Returns `None` if the stream is to end.
    async fn next_chunk(&mut self) -> Option<String> {
        let mut chunk = String::new();
        while chunk.is_empty() {
            self.wait().await;
            self.check()?;
            match self.list {
                Some(_) => self.write_list(&mut chunk)?,
                None => self.write_changes(&mut chunk)?,
            }
        }
        let now = clock::now();
        self.written_at = Some(now);
        self.deadline.renew_for(self.list_read_by.saturating_duration_since(now) + STALL_TIMEOUT);
        Some(chunk)
    }

    async fn wait(&mut self) {
        let is_idle = self.list.is_none() && self.reader.is_current();
        let Some(written_at) = self.written_at.filter(|_| is_idle) else {
            return yield_now().await;
        };
        select! {
            () = self.reader.changed() => {}
            () = sleep_until((written_at + HEARTBEAT_INTERVAL).into()) => {}
            Ok(()) = self.sources.readiness.changed() => {}
        }
        if let Some(rest) = WRITE_INTERVAL.checked_sub(clock::now() - written_at) {
            sleep(rest).await;
        }
    }

    fn check(&mut self) -> Option<()> {
        let second = clock::unix_seconds();
        if second != self.checked_in {
            self.checked_in = second;
            let HttpSources { token, rooms, .. } = &self.sources;
            self.manager.is_valid(&token.borrow(), &rooms.borrow()).then_some(())?;
        }
        self.sources.trouble().is_none().then_some(())
    }

    fn write_list(&mut self, chunk: &mut String) -> Option<()> {
        let list = self.list.as_mut().filter(|list| !list.must_yield(&self.sources.watches))?;
        if let Some(cause) = list.cause.take() {
            // The reader forgets its id with all else, or it could resume with half a list.
            chunk.push_str("id:\n");
            write_event(chunk, None, &WatchEvent::Reset { why: cause.as_str().into() });
        }
        let now = clock::now();
        for event in list.events.by_ref().take(CHUNK_EVENTS) {
            write_event(chunk, None, &WatchEvent::of(&event));
            let read_by = self.list_read_by.max(now) + TIME_PER_LISTED_EVENT;
            self.list_read_by = read_by.min(now + LIST_ALLOWANCE_MAX);
        }
        if chunk.is_empty() {
            self.list = None;
            write_event(chunk, Some(self.reader.at()), &WatchEvent::Listed);
        }
        Some(())
    }

    fn write_changes(&mut self, chunk: &mut String) -> Option<()> {
        for (id, event) in self.reader.read()? {
            write_event(chunk, Some(id), &WatchEvent::of(&event));
        }
        let is_due = self.written_at.is_none_or(|at| clock::now() >= at + HEARTBEAT_INTERVAL);
        if chunk.is_empty() && is_due && self.reader.is_current() {
            write_event(chunk, Some(self.reader.at()), &WatchEvent::Heartbeat);
        }
        Some(())
    }
}

/// The id comes last, so that no reader has it without the data.
fn write_event(chunk: &mut String, id: Option<FeedId>, event: &WatchEvent) {
    let data = escape_controls(serde_json::to_string(event).expect("strings and numbers encode"));
    chunk.extend(["event: ", event.name(), "\ndata: ", &data, "\n"]);
    id.inspect(|id| _ = writeln!(chunk, "id: {id}"));
    chunk.push('\n');
}

impl WatchEvent {
    fn of(event: &FeedEvent) -> Self {
        let chain = event.chain.shown().to_owned();
        match &event.change {
            FeedChange::Joined(it) => Self::Joined { chain, member: RoomMember::of(it) },
            FeedChange::Updated(it) => Self::Updated { chain, member: RoomMember::of(it) },
            FeedChange::Left(client, why) => {
                Self::Left { chain, id: id_of(*client), why: why.to_string() }
            }
            FeedChange::Host(host) => {
                let (host, epoch) = host.unzip();
                Self::Host { chain, id: host.map(id_of), epoch }
            }
            FeedChange::State(version) => Self::State { chain, version: *version },
            FeedChange::Closed(true) => Self::Closed { chain },
            FeedChange::Closed(false) => Self::Opened { chain },
        }
    }
}
