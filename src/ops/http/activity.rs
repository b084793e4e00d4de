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

use std::{future::pending, time::Duration};

use axum::{
    Extension,
    body::HttpBody as _,
    extract::{Request, State},
    http::{HeaderValue, Method, header},
    middleware::Next,
    response::Response,
};
use prometheus::IntGauge;
use tokio::{select, sync::watch, time::sleep_until};

use crate::{
    base::clock::{self, Instant},
    telemetry::metrics::GaugeGuard,
};

/// How long an authorised client of the API may pause before its connection counts as idle. Many
/// clients send a body apart from its headers, and a busy pool reuses a connection within moments.
/// Other clients get no such time, or anybody could occupy all connections.
const API_GRACE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionStage {
    /// It is new, and its socket may hold a whole request.
    Unread,
    /// The client is to send a request or its body, or to read a response.
    Waiting { idle_from: Instant, deadline: Instant },
    /// A handler has the whole request. Handlers have their own timeouts.
    Handling,
    /// It carries a backup or a watch, which have their own limits, and closes afterwards.
    Streaming { deadline: Instant },
    /// It is to close, to make room for a new connection.
    Evicted,
}

#[derive(Clone, Copy, Debug)]
struct ActivityState {
    stage: ConnectionStage,
    /// A response from this time on is the connection's last.
    retires_at: Instant,
}

/// The activity of one connection; clones share it.
#[derive(Clone, Debug)]
pub(super) struct ConnectionActivity {
    lifetime: Duration,
    state: watch::Sender<ActivityState>,
}

impl ConnectionActivity {
    pub(super) fn new(lifetime: Duration) -> Self {
        let (stage, retires_at) = (ConnectionStage::Unread, clock::now() + lifetime);
        Self { lifetime, state: watch::Sender::new(ActivityState { stage, retires_at }) }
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
        // No task waits for this change, so none is woken.
        self.state.send_if_modified(|state| {
            state.retires_at = clock::now();
            false
        });
    }

    pub(super) fn takes_requests(&self) -> bool {
        self.stage().takes_requests()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.stage().is_idle()
    }

    /// Has the connection close if it is still idle; returns whether it does.
    pub(super) fn evict(&self) -> bool {
        self.move_if(ConnectionStage::Evicted, ConnectionStage::is_idle)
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
                ConnectionStage::Waiting { deadline, .. }
                | ConnectionStage::Streaming { deadline } => select! {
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

/// Middleware for authorised requests, which records on the connection when each begins and ends.
pub(super) async fn track(
    State(changes_pending): State<IntGauge>,
    Extension(activity): Extension<ConnectionActivity>,
    request: Request,
    next: Next,
) -> Response {
    let is_api = request.uri().path().starts_with("/api/");
    let is_change = is_api && request.method() == Method::POST;
    let _counted = is_change.then(|| GaugeGuard::raise(changes_pending));
    let grace = if is_api { API_GRACE } else { Duration::ZERO };
    if request.body().is_end_stream() {
        activity.begin_handling().await;
    } else {
        // `JsonBody` begins the handling when the body has arrived.
        activity.wait_for_client(grace);
    }
    let response = next.run(request).await;
    activity.wait_for_client(grace);
    response
}

/// Middleware that marks a connection's last response. The client then knows not to send another
/// request, and hyper closes the connection once the response is written.
pub(super) async fn close_when_due(
    Extension(activity): Extension<ConnectionActivity>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = next.run(request).await;
    if activity.state.borrow().retires_at <= clock::now() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}
