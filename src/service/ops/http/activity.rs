//! Tracks what an HTTP connection is doing, which decides whether the server may close it.
//!
//! The server never closes a connection while it handles a request, because the client could not
//! tell whether its change took effect. It closes only a connection that waits for its client.
//!
//! ```text
//! Unread ──► Waiting ◄──► Handling ──► Streaming
//!               │
//!               └──► Evicted
//! ```
//!
//! The accept loop evicts, and the connection's task begins handling, perhaps on another thread.
//! Both change the stage under one lock, so a request is either evicted or handled, never both.
//!
//! The connection also holds its place and its turn in the [queue](super::queue). It keeps the
//! place after a response, until it is idle or closes.

use std::{future::pending, sync::Arc, time::Duration};

use axum::{
    Extension, Json,
    body::HttpBody as _,
    extract::Request,
    http::{HeaderValue, Method, StatusCode, header},
    middleware::Next,
    response::Response,
};
use tokio::{
    select,
    sync::{OwnedSemaphorePermit, watch},
    time::{sleep, sleep_until},
};

use super::{no_store, queue::RequestQueue};
use crate::{
    base::clock::{self, Instant},
    ops::api::ApiMessage,
    telemetry::metrics::GaugeGuard,
};

/// How long an authorised client of the API may pause before its connection counts as idle. Many
/// clients send a body apart from its headers, and a busy pool reuses a connection within moments.
/// Other clients get no such time, or anybody could occupy all connections.
const API_GRACE: Duration = Duration::from_secs(1);

/// How often a request whose body is overdue checks whether another request needs its turn.
const OVERDUE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionStage {
    /// It is new, and its socket may hold a whole request.
    Unread,
    /// The client is to send a request or its body, or to read a response.
    Waiting { idle_from: Instant, deadline: Instant },
    /// The request waits for its turn, or a handler has all of it. Handlers set their timeouts.
    Handling,
    /// It carries a backup or a watch, which have their own limits, and closes afterwards.
    Streaming { deadline: Instant },
    /// It is to close, to make room for a new connection.
    Evicted,
}

#[derive(Debug)]
struct ActivityState {
    stage: ConnectionStage,
    /// A response from this time on is the connection's last.
    retires_at: Instant,
    place: Option<OwnedSemaphorePermit>,
    turn: Option<OwnedSemaphorePermit>,
    /// Whether the last request was refused, and its client may still be sending the body.
    may_have_unread_body: bool,
}

/// The activity of one connection; clones share it.
#[derive(Clone, Debug)]
pub(super) struct ConnectionActivity {
    lifetime: Duration,
    queue: Arc<RequestQueue>,
    state: watch::Sender<ActivityState>,
}

impl ConnectionActivity {
    pub(super) fn new(lifetime: Duration, queue: Arc<RequestQueue>) -> Self {
        let state = watch::Sender::new(ActivityState {
            stage: ConnectionStage::Unread,
            retires_at: clock::now() + lifetime,
            place: None,
            turn: None,
            may_have_unread_body: false,
        });
        Self { lifetime, queue, state }
    }

    /// Changes something other than the stage. No task waits for that, so none is woken.
    fn update(&self, change: impl FnOnce(&mut ActivityState)) {
        self.state.send_if_modified(|state| {
            change(state);
            false
        });
    }

    fn stage(&self) -> ConnectionStage {
        self.state.borrow().stage
    }

    /// Moves to the stage `next` if the current stage passes `is_allowed`; returns whether it did.
    fn move_if(&self, next: ConnectionStage, is_allowed: fn(ConnectionStage) -> bool) -> bool {
        self.state.send_if_modified(|state| {
            let is_allowed = is_allowed(state.stage);
            if is_allowed {
                state.stage = next;
            }
            is_allowed
        })
    }

    fn waiting(&self, grace: Duration) -> ConnectionStage {
        let now = clock::now();
        ConnectionStage::Waiting { idle_from: now + grace, deadline: now + self.lifetime }
    }

    /// Records that the bytes which arrived with the connection have been read.
    pub(super) fn mark_read(&self) {
        self.move_if(self.waiting(Duration::ZERO), |stage| stage == ConnectionStage::Unread);
    }

    fn wait_for_client(&self, grace: Duration) {
        self.move_if(self.waiting(grace), ConnectionStage::takes_requests);
    }

    /// Keeps the connection open until its request is answered. If the connection was evicted just
    /// before, this never returns, so that the request has no effect.
    pub(super) async fn begin_handling(&self) {
        if !self.move_if(ConnectionStage::Handling, |stage| stage != ConnectionStage::Evicted) {
            pending().await
        }
    }

    /// Exempts the connection from eviction. It is closed after `timeout`, unless that is renewed.
    pub(super) fn begin_stream(&self, timeout: Duration) -> StreamDeadline {
        self.retire();
        let deadline = StreamDeadline(self.clone());
        deadline.renew_for(timeout);
        deadline
    }

    /// Has the connection close after its next response.
    pub(super) fn retire(&self) {
        self.update(|state| state.retires_at = clock::now());
    }

    /// Waits for a request's turn. Returns false at once if the queue has no place for it.
    async fn enter_queue(&self) -> bool {
        if !self.has_place() {
            let Some(place) = self.queue.take_place() else { return false };
            self.update(|state| state.place = Some(place));
        }
        self.begin_handling().await;
        let turn = self.queue.take_turn().await;
        self.update(|state| state.turn = Some(turn));
        true
    }

    /// Gives up the connection's place and turn.
    pub(super) fn leave_queue(&self) {
        self.update(|state| (state.place, state.turn) = (None, None));
    }

    /// Leaves the queue once the connection is idle. A request whose body is overdue keeps its turn
    /// until the queue is busy, and is then evicted.
    async fn give_way(&self, idle_from: Instant) {
        if self.has_place() {
            sleep_until(idle_from.into()).await;
            while self.state.borrow().turn.is_some() {
                if self.queue.is_busy() && self.evict() {
                    return;
                }
                sleep(OVERDUE_CHECK_INTERVAL).await;
            }
            self.leave_queue();
        }
        pending().await
    }

    pub(super) fn has_place(&self) -> bool {
        self.state.borrow().place.is_some()
    }

    pub(super) fn may_have_unread_body(&self) -> bool {
        self.state.borrow().may_have_unread_body
    }

    pub(super) fn takes_requests(&self) -> bool {
        self.stage().takes_requests()
    }

    pub(super) fn is_unread(&self) -> bool {
        self.stage() == ConnectionStage::Unread
    }

    pub(super) fn is_idle(&self) -> bool {
        self.stage().is_idle()
    }

    /// Has the connection close if it is still idle; returns whether it does.
    pub(super) fn evict(&self) -> bool {
        let is_evicted = self.move_if(ConnectionStage::Evicted, ConnectionStage::is_idle);
        self.queue.metrics.http_evictions.inc_by(is_evicted.into());
        is_evicted
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.stage() == ConnectionStage::Evicted
    }

    /// Waits until the connection is evicted, or its client has let a deadline pass.
    pub(super) async fn ended(&self) {
        let mut state = self.state.subscribe();
        loop {
            let stage = state.borrow_and_update().stage;
            match stage {
                ConnectionStage::Evicted => return,
                ConnectionStage::Unread | ConnectionStage::Handling => _ = state.changed().await,
                ConnectionStage::Waiting { idle_from, deadline } => select! {
                    biased;
                    _ = state.changed() => {}
                    () = sleep_until(deadline.into()) => return,
                    () = self.give_way(idle_from) => {}
                },
                ConnectionStage::Streaming { deadline } => select! {
                    biased;
                    _ = state.changed() => {}
                    () = sleep_until(deadline.into()) => return,
                },
            }
        }
    }
}

impl ConnectionStage {
    fn takes_requests(self) -> bool {
        !matches!(self, Self::Streaming { .. } | Self::Evicted)
    }

    fn is_idle(self) -> bool {
        matches!(self, Self::Waiting { idle_from, .. } if idle_from <= clock::now())
    }
}

/// The deadline of a streamed response, which its source renews as the client reads.
#[derive(Debug)]
pub(super) struct StreamDeadline(ConnectionActivity);

impl StreamDeadline {
    /// Gives the client the time that it has for any response.
    pub(super) fn renew(&self) {
        self.renew_for(self.0.lifetime);
    }

    /// Sets the deadline to `time` from now.
    pub(super) fn renew_for(&self, time: Duration) {
        let streaming = ConnectionStage::Streaming { deadline: clock::now() + time };
        self.0.move_if(streaming, |stage| stage != ConnectionStage::Evicted);
    }
}

/// Middleware for authorised requests. It records on the connection when each begins and ends, and
/// queues the requests that may take long.
pub(super) async fn track(
    Extension(activity): Extension<ConnectionActivity>,
    request: Request,
    next: Next,
) -> Response {
    let is_api = request.uri().path().starts_with("/api/");
    let is_change = is_api && request.method() == Method::POST;
    let queue = &activity.queue;
    let _counted = is_change.then(|| GaugeGuard::raise(queue.metrics.http_changes_pending.clone()));
    let is_digest = request.uri().path() == "/status" && request.uri().query() == Some("digest");
    let is_queued = is_api || is_digest;
    if is_queued && !activity.enter_queue().await {
        activity.retire();
        return too_many_requests(queue.places_max());
    }
    let grace = if is_api { API_GRACE } else { Duration::ZERO };
    if request.body().is_end_stream() {
        activity.begin_handling().await;
    } else {
        // `JsonBody` begins the handling when the body has arrived.
        activity.wait_for_client(grace);
    }
    let response = next.run(request).await;
    let was_busy = queue.is_busy();
    activity.update(|state| state.turn = None);
    // Otherwise the clients that have places could keep them, and the rest would be refused.
    if is_queued && was_busy {
        activity.retire();
    }
    activity.wait_for_client(grace);
    response
}

fn too_many_requests(limit: usize) -> Response {
    let why = format!(
        "this instance holds at most {limit} API requests and watches at once; nothing changed, \
         so retry"
    );
    let headers = [(header::RETRY_AFTER, "1")];
    no_store((StatusCode::SERVICE_UNAVAILABLE, headers, Json(ApiMessage::Error(why))))
}

/// Middleware that marks a connection's last response. The client then knows not to send another
/// request, and hyper closes the connection once the response is written.
pub(super) async fn close_when_due(
    Extension(activity): Extension<ConnectionActivity>,
    request: Request,
    next: Next,
) -> Response {
    let has_body = !request.body().is_end_stream();
    let mut response = next.run(request).await;
    let status = response.status();
    let is_refused = status.is_client_error() || status.is_server_error();
    activity.update(|state| state.may_have_unread_body = has_body && is_refused);
    if status == StatusCode::PAYLOAD_TOO_LARGE || activity.state.borrow().retires_at <= clock::now()
    {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}
