//! Serves the connections of the HTTP port, and keeps their number within its limit.
//!
//! At the limit, a new connection evicts the oldest idle connection of the source (or IPv6 /48)
//! that has the most idle connections. A flood therefore evicts its own connections, and a
//! supervisor or Prometheus is still served. [`super::activity`] decides what is idle.
//!
//! Requests that may take long cannot occupy all connections: see [`super::queue`]. So the accept
//! loop waits only for health checks, scrapes and the status page's files.

use std::{
    future::poll_fn,
    mem::MaybeUninit,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use axum::Router;
use hyper::{
    Request,
    body::Incoming,
    server::conn::http1,
    service::{Service as _, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use socket2::SockRef;
use tokio::{
    io::{self, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    select,
    task::{AbortHandle, JoinSet, yield_now},
    time::timeout,
};

use super::{HttpOptions, access::RemoteIp, activity::ConnectionActivity, queue::RequestQueue};
use crate::{
    base::{clock, ids::Source},
    net::eviction::EvictionQueue,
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

/// How long the rest of a refused body is read and discarded.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// The open connections.
pub(super) struct Connections {
    options: HttpOptions,
    metrics: Metrics,
    queue: Arc<RequestQueue>,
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
    /// Requests to the API may use `spare` descriptors beyond the limit.
    pub(super) fn new(options: HttpOptions, spare: usize, metrics: Metrics) -> Self {
        let queue = RequestQueue::new(options.connections_max, spare, metrics.clone());
        Self { options, metrics, queue, tasks: JoinSet::new(), open: Vec::new() }
    }

    /// Accepts a connection, and tells the queue whether the backlog was empty.
    pub(super) async fn accept(
        &self,
        listener: &TcpListener,
    ) -> io::Result<(TcpStream, SocketAddr)> {
        let queue = &self.queue;
        let accepting = poll_fn(|context| {
            let polled = listener.poll_accept(context);
            queue.set_in_burst(polled.is_ready());
            polled
        });
        accepting.await
    }

    /// Waits until there is room for another connection. One eviction is enough even above the
    /// limit, which falls as connections give up their places: the total then does not grow.
    pub(super) async fn make_room(&mut self) {
        let patient_until = clock::now() + PATIENCE;
        loop {
            while self.tasks.try_join_next().is_some() {}
            let has_room = self.tasks.len() < self.queue.connection_limit();
            // Thousands of requests may wait, so not every new connection pays for this scan.
            if !has_room || self.open.len() > 2 * self.tasks.len() {
                self.open.retain(|open| !open.task.is_finished() && open.activity.takes_requests());
            }
            if has_room {
                return;
            }
            let evictable = Vec::from_iter(self.open.iter().filter(|it| !it.activity.has_place()));
            // New connections make room by themselves if they finish, or take a place.
            if evictable.iter().any(|open| open.activity.is_unread()) {
                yield_now().await;
                continue;
            }
            if Self::evict_idle(&evictable, clock::now() < patient_until) {
                self.tasks.join_next().await;
                return;
            }
            evictable.iter().for_each(|open| open.activity.retire());
            drop(timeout(RECHECK_INTERVAL, self.tasks.join_next()).await);
        }
    }

    fn evict_idle(connections: &[&OpenConnection], is_patient: bool) -> bool {
        let mut idle = EvictionQueue::default();
        for open in connections.iter().filter(|open| open.activity.is_idle()) {
            idle.enter(open.source, &open.activity);
        }
        // A few idle connections among busy connections are no flood. They may be a scrape whose
        // response is on its way, and a busy connection will be free in a moment.
        if is_patient && 4 * idle.len() < connections.len() {
            return false;
        }
        let oldest = idle.oldest_of_largest().and_then(|arrival| idle.leave(arrival));
        oldest.is_some_and(|(_, activity)| activity.evict())
    }

    pub(super) fn serve(&mut self, stream: TcpStream, from: IpAddr, router: Router) {
        let counted = GaugeGuard::raise(self.metrics.connections.with_label_values(&["http"]));
        let options = self.options;
        let activity = ConnectionActivity::new(options.connection_life_max, self.queue.clone());
        let own = activity.clone();
        let task = self.tasks.spawn(async move {
            serve_connection(stream, from, router, &own, options).await;
            own.leave_queue();
            drop(counted);
        });
        self.open.push(OpenConnection { source: Source::of(from), task, activity });
    }
}

/// Serves one connection until it closes, is evicted or times out.
async fn serve_connection(
    mut stream: TcpStream,
    from: IpAddr,
    router: Router,
    activity: &ConnectionActivity,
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
    // A layer for these extensions would copy every route for every connection.
    let routes = TowerToHyperService::new(router);
    let service = service_fn(|mut request: Request<Incoming>| {
        request.extensions_mut().insert(RemoteIp(from));
        request.extensions_mut().insert(activity.clone());
        routes.call(request)
    });
    let has_finished = {
        let mut connection = pin!(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(options.request_deadline)
                .max_buf_size(HEAD_BYTES_MAX)
                .serve_connection(TokioIo::new(&mut stream), service)
        );
        let serving = poll_fn(|context| {
            let polled = connection.as_mut().poll(context);
            activity.mark_read();
            polled
        });
        // Disconnects and timeouts are routine, so they are not logged.
        select! {
            biased;
            _ = serving => true,
            () = activity.ended() => false,
        }
    };
    if has_finished && activity.may_have_unread_body() {
        activity.leave_queue();
        select! {
            _ = timeout(LINGER_TIMEOUT, discard_input(&mut stream)) => {}
            () = activity.ended() => {}
        }
    } else if !has_finished && activity.is_evicted() {
        send_eviction(&stream);
    }
}

/// Reads until the client closes. Many clients read the response only after they have sent the
/// whole body, and closing with unread bytes would reset the connection before that.
async fn discard_input(stream: &mut TcpStream) -> io::Result<u64> {
    stream.shutdown().await?;
    io::copy(stream, &mut io::sink()).await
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
