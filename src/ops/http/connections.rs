//! Serves the connections of the HTTP port, and keeps their number within its limit.
//!
//! At the limit, a new connection evicts the oldest idle connection of the source (or IPv6 /48)
//! that has the most idle connections. A flood therefore evicts its own connections, and a
//! supervisor or Prometheus is still served. If the connections are busy, new connections wait in
//! the kernel's backlog, and the busy connections close after their responses, so that all take
//! turns. [`super::activity`] decides what is idle.

use std::{future::poll_fn, mem::MaybeUninit, net::IpAddr, pin::pin, time::Duration};

use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use socket2::SockRef;
use tokio::{
    net::TcpStream,
    select,
    task::{AbortHandle, JoinSet},
    time::timeout,
};

use super::{HttpOptions, access::RemoteIp, activity::ConnectionActivity};
use crate::{
    base::{clock, ids::Source},
    net::{eviction::EvictionQueue, fd_budget::FdBudget},
    platform::sockets,
    telemetry::metrics::{GaugeGuard, Metrics},
};

/// Maximum size of the request line and headers; hyper requires at least 8 KiB.
pub(super) const HEAD_BYTES_MAX: usize = 16 * 1024;

/// The bytes of a response that may wait unsent in the kernel.
const UNSENT_BYTES_MAX: u32 = 64 * 1024;

/// How often a waiting connection checks whether another connection has become idle.
const RECHECK_INTERVAL: Duration = Duration::from_millis(20);

/// How long a new connection waits for a busy connection to finish, if few connections are idle.
const PATIENCE: Duration = Duration::from_secs(1);

/// The open connections.
pub(super) struct Connections {
    options: HttpOptions,
    metrics: Metrics,
    /// The streams of the watch that may come on top of the limit.
    spare: usize,
    tasks: JoinSet<()>,
    /// The connections that take requests, the oldest first.
    open: Vec<OpenConnection>,
}

struct OpenConnection {
    source: Source,
    task: AbortHandle,
    activity: ConnectionActivity,
}

impl Connections {
    pub(super) fn new(options: HttpOptions, metrics: Metrics) -> Self {
        Self { options, metrics, spare: FdBudget::spare(), tasks: JoinSet::new(), open: Vec::new() }
    }

    /// Waits until there is room for another connection.
    pub(super) async fn make_room(&mut self) {
        let patient_until = clock::now() + PATIENCE;
        loop {
            while self.tasks.try_join_next().is_some() {}
            self.open.retain(|open| !open.task.is_finished() && open.activity.takes_requests());
            let streams = usize::try_from(self.metrics.watch_streams.get()).unwrap_or_default();
            let limit = self.options.connections_max.saturating_add(streams.min(self.spare));
            // Streams alone must not keep a health check out: they may never end.
            if self.tasks.len() < limit || self.open.is_empty() {
                return;
            }
            if self.evict_idle(clock::now() < patient_until) {
                self.metrics.http_evictions.inc();
                self.tasks.join_next().await;
            } else {
                self.open.iter().for_each(|open| open.activity.retire());
                drop(timeout(RECHECK_INTERVAL, self.tasks.join_next()).await);
            }
        }
    }

    fn evict_idle(&self, is_patient: bool) -> bool {
        let mut idle = EvictionQueue::default();
        for open in self.open.iter().filter(|open| open.activity.is_idle()) {
            idle.enter(open.source, &open.activity);
        }
        // A few idle connections among busy connections are no flood. They may be a scrape whose
        // response is on its way, and a busy connection will be free in a moment.
        if is_patient && 4 * idle.len() < self.open.len() {
            return false;
        }
        let oldest = idle.oldest_of_largest().and_then(|arrival| idle.leave(arrival));
        oldest.is_some_and(|(_, activity)| activity.evict())
    }

    pub(super) fn serve(&mut self, stream: TcpStream, from: IpAddr, router: Router) {
        let counted = GaugeGuard::raise(self.metrics.connections.with_label_values(&["http"]));
        let activity = ConnectionActivity::new(self.options.connection_life_max);
        let router = router.layer(Extension(RemoteIp(from))).layer(Extension(activity.clone()));
        let serving = serve_connection(stream, router, activity.clone(), self.options);
        let task = self.tasks.spawn(async move {
            serving.await;
            drop(counted);
        });
        self.open.push(OpenConnection { source: Source::of(from), task, activity });
    }
}

/// Serves one connection until it closes, is evicted or times out.
async fn serve_connection(
    mut stream: TcpStream,
    router: Router,
    activity: ConnectionActivity,
    options: HttpOptions,
) {
    // An event must not wait for the acknowledgement of the one before.
    drop(stream.set_nodelay(true));
    sockets::limit_unsent(&SockRef::from(&stream), UNSENT_BYTES_MAX);
    // tokio reads nothing from a new socket until its reactor has polled it. A request that has
    // arrived already would be missed below, and its connection would look idle.
    if SockRef::from(&stream).peek(&mut [MaybeUninit::uninit()]).is_ok() {
        drop(stream.readable().await);
    }
    {
        let mut connection = pin!(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(options.request_deadline)
                .max_buf_size(HEAD_BYTES_MAX)
                .serve_connection(TokioIo::new(&mut stream), TowerToHyperService::new(router))
        );
        let serving = poll_fn(|context| {
            let polled = connection.as_mut().poll(context);
            activity.mark_read();
            polled
        });
        // Disconnects and timeouts are routine, so they are not logged.
        select! {
            biased;
            _ = serving => return,
            () = activity.ended() => {}
        }
    }
    if activity.is_evicted() {
        send_eviction(&stream);
    }
}

/// Tells an evicted client that a request which it may be sending just now has no effect.
fn send_eviction(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    // The text must not end up inside an earlier response that the client is slow to read.
    if !matches!(sockets::unacknowledged(&socket), Ok(Some(0))) {
        return;
    }
    let body = r#"{"error":"this instance has too many connections; nothing changed, so retry"}"#;
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/json\r\n\
         cache-control: no-store\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    // A client that is gone needs no answer.
    drop(stream.try_write(response.as_bytes()));
}
