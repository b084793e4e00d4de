//! The admin HTTP server: its listener, connection limits, route table and health checks.
//!
//! Each submodule contributes its routes to `route_table`, from which both the router and the
//! OpenAPI description are built. [`access`] authorises every request.
//!
//! `connections` limits the connections and their lifetime, without cutting off a request. `queue`
//! keeps requests to the API from delaying health checks and metrics.

pub mod access;
pub mod admin;
pub mod backup;

mod activity;
mod addressee;
mod chains;
mod client;
mod connections;
mod errors;
mod explain;
mod find;
mod join_policy;
mod json;
mod openapi;
mod page;
mod queue;
mod room;
mod route;
mod scrape;
mod sign_in;
#[cfg(test)]
mod tests;
mod watch_stream;

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use axum::{
    Json, Router,
    extract::{RawQuery, State},
    http::{HeaderValue, StatusCode, header},
    middleware,
    response::{IntoResponse, Response},
};
use tokio::{
    net::TcpListener,
    sync::{Semaphore, watch},
    task::spawn_blocking,
    time,
};
use utoipa::{
    PartialSchema as _,
    openapi::path::{ParameterBuilder, ParameterIn},
};

pub use self::addressee::Addressee;
use self::{
    connections::Connections,
    route::{ApiRoute, router_of},
};
use super::{
    Backend, Readiness,
    api::{RelayReport, Status, StatusReport},
};
use crate::{
    base::log::warn,
    cluster::Cluster,
    net::{fd_budget::FdBudget, listen},
    platform::sockets,
    server::RoomOptions,
    storage::RegistryView,
    telemetry::metrics::{Metrics, labels::RELAY_TRANSPORTS},
};

/// The default address of the admin HTTP server.
pub const DEFAULT_ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9180);

/// Where the admin HTTP server listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpAddr {
    /// On this address.
    At(SocketAddr),
    /// On the default address, or on a free port if that is in use.
    Auto,
    /// Disabled.
    Off,
}

/// Limits and access settings of the admin HTTP server.
#[derive(Clone, Copy, Debug)]
pub struct HttpOptions {
    /// Timeout for a request's headers, and for the next request on a keep-alive connection.
    pub request_deadline: Duration,
    /// The age from which a connection is closed after its next response. It is also the time that
    /// a client has to send a request's body, or to read a response.
    pub connection_life_max: Duration,
    /// Maximum number of connections; a further one evicts an idle connection. The default is 128,
    /// or an eighth of the file descriptor limit if that is less. Requests to the API may use spare
    /// descriptors on top of that.
    pub connections_max: usize,
    /// The routes that need no authentication.
    pub open: access::Open,
}

impl Default for HttpOptions {
    fn default() -> Self {
        Self {
            request_deadline: Duration::from_secs(10),
            connection_life_max: Duration::from_secs(60),
            connections_max: FdBudget::of_this_process().operators,
            open: access::Open::default(),
        }
    }
}

/// How long the kernel holds back a new connection that has sent nothing.
const ACCEPT_DEFERRAL: Duration = Duration::from_secs(3);

/// Delay after a failed accept, as when the system is out of file descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The state that all handlers share.
#[derive(Clone)]
pub struct HttpSources {
    metrics: Metrics,
    scrape_cache: scrape::ScrapeCache,
    backups: backup::Backups,
    readiness: watch::Receiver<Readiness>,
    backend: Arc<dyn Backend>,
    replica: Option<RegistryView>,
    /// The source of the warnings in `/readyz?verbose`, and of the refusals that a search finds.
    cluster: Option<Cluster>,
    rooms: watch::Receiver<RoomOptions>,
    watches: watch_stream::WatchLimits,
    token: watch::Receiver<access::AdminToken>,
    addressee: Addressee,
}

impl HttpSources {
    /// Creates the state for serving `backend`. `token` may change at run time.
    pub fn new(
        backend: Arc<dyn Backend>,
        metrics: &Metrics,
        readiness: &watch::Receiver<Readiness>,
        token: watch::Receiver<access::AdminToken>,
    ) -> Self {
        let (metrics, readiness) = (metrics.clone(), readiness.clone());
        Self {
            metrics,
            scrape_cache: scrape::ScrapeCache::default(),
            backups: backup::Backups::new(),
            readiness,
            backend,
            replica: None,
            cluster: None,
            rooms: watch::channel(RoomOptions::default()).1,
            watches: watch_stream::WatchLimits::new(),
            token,
            addressee: Addressee::default(),
        }
    }

    /// Accepts the requests that name one of these paths.
    pub(crate) fn with_addressee(self, addressee: Addressee) -> Self {
        Self { addressee, ..self }
    }

    /// Serves the routes for rooms from this replica.
    pub(crate) fn with_rooms(
        self,
        replica: RegistryView,
        rooms: watch::Receiver<RoomOptions>,
    ) -> Self {
        Self { replica: Some(replica), rooms, ..self }
    }

    /// Lists this cluster's partial failures in `/readyz?verbose`.
    pub(crate) fn with_peer_faults(self, cluster: &Cluster) -> Self {
        Self { cluster: Some(cluster.clone()), ..self }
    }

    /// Returns why the instance is not ready, if it is not.
    fn trouble(&self) -> Option<String> {
        match &*self.readiness.borrow() {
            Readiness::NotReady(why) => Some(why.clone()),
            Readiness::Ready => None,
        }
    }
}

impl std::fmt::Debug for HttpSources {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HttpSources").field("readiness", &self.readiness).finish_non_exhaustive()
    }
}

/// The admin HTTP server: bound, but not yet serving.
#[derive(Debug)]
pub struct HttpServer {
    listener: TcpListener,
    address: SocketAddr,
    options: HttpOptions,
}

impl HttpServer {
    /// Binds the listener; returns `None` for [`HttpAddr::Off`].
    pub fn bind(address: HttpAddr, options: HttpOptions) -> io::Result<Option<Self>> {
        let listener = match address {
            HttpAddr::At(address) => listen::listen(address, |_| Ok(()))?,
            HttpAddr::Auto => bind_default()?,
            HttpAddr::Off => return Ok(None),
        };
        // A pool may open hundreds of connections before it writes to any of them. Accepted at
        // once, they would look idle, and evict each other.
        sockets::defer_accept(&listener, ACCEPT_DEFERRAL);
        let address = listener.local_addr()?;
        Ok(Some(Self { listener, address, options }))
    }

    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until the future is dropped, which closes the listener and all connections.
    pub async fn serve(self, sources: HttpSources) {
        self.serve_with_spare(sources, FdBudget::spare()).await;
    }

    async fn serve_with_spare(self, sources: HttpSources, spare: usize) {
        let metrics = sources.metrics.clone();
        let accepted = metrics.accepted.with_label_values(&["http"]);
        let pauses = metrics.accept_pauses.with_label_values(&["http"]);
        let router = router(sources, self.options.open);
        let mut connections = Connections::new(self.options, spare, metrics);
        let mut is_pausing = false;
        loop {
            let (stream, peer) = match connections.accept(&self.listener).await {
                Ok(accepted) => accepted,
                Err(error) => {
                    pauses.inc();
                    if !is_pausing {
                        warn!(%error, "cannot accept HTTP connections; retrying");
                    }
                    is_pausing = true;
                    time::sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };
            is_pausing = false;
            accepted.inc();
            // Without a yield, so that a burst is accepted whole. If each change ran before the
            // next accept, a health check in the backlog would wait for the CPU time of them all.
            connections.make_room().await;
            connections.serve(stream, peer.ip(), router.clone());
        }
    }
}

fn bind_default() -> io::Result<TcpListener> {
    match listen::listen(DEFAULT_ADDR, |_| Ok(())) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            let listener = listen::listen((DEFAULT_ADDR.ip(), 0).into(), |_| Ok(()))?;
            let address = listener.local_addr()?;
            warn!(
                "{DEFAULT_ADDR} is in use, so the status page and the API are at {address}; to \
                 choose the address, use --http-addr"
            );
            Ok(listener)
        }
        result => result,
    }
}

/// Returns every route. Both the router and the OpenAPI description are built from this list.
fn route_table() -> Vec<ApiRoute> {
    let modules = [
        health_routes(),
        admin::routes(),
        backup::routes(),
        chains::routes(),
        explain::routes(),
        find::routes(),
        join_policy::routes(),
        openapi::routes(),
        page::routes(),
        room::routes(),
        scrape::routes(),
        watch_stream::routes(),
    ];
    modules.into_iter().flatten().collect()
}

fn health_routes() -> Vec<ApiRoute> {
    let verbose = ParameterBuilder::new()
        .name("verbose")
        .parameter_in(ParameterIn::Query)
        .schema(Some(String::schema()))
        .description(Some(
            "Adds a line that starts with `warning: ` for each network fault between this instance \
             and another instance. The query must be exactly `?verbose`, without `=`.",
        ));
    let digest = ParameterBuilder::new()
        .name("digest")
        .parameter_in(ParameterIn::Query)
        .schema(Some(String::schema()))
        .description(Some(
            "Adds `registry`, a digest of the registry, which may take seconds. The query must be \
             exactly `?digest`, without `=`; any other query is ignored.",
        ));
    vec![
        ApiRoute::get("/livez", "getLiveness", livez).summary("Liveness probe").text(
            200,
            "text/plain",
            "The process is running.",
        ),
        ApiRoute::get("/readyz", "getReadiness", readyz)
            .summary("Readiness probe")
            .parameter(verbose.build())
            .text(200, "text/plain", "The instance can serve clients.")
            .text(503, "text/plain", "The instance cannot serve clients; the body says why."),
        ApiRoute::get("/status", "getStatus", status)
            .summary("Get the status of the instance and its cluster")
            .parameter(digest.build())
            .json::<StatusReport>("The status as this instance sees it."),
    ]
}

fn router(sources: HttpSources, open: access::Open) -> Router {
    let throttle = access::TokenThrottle::new(sources.metrics.clone());
    let control = access::AccessControl {
        token: sources.token.clone(),
        rooms: sources.rooms.clone(),
        open,
        throttle,
    };
    router_of(route_table())
        .fallback(not_found)
        .layer(middleware::from_fn(activity::track))
        .layer(middleware::from_fn_with_state(control, access::authorise))
        .layer(middleware::from_fn_with_state(sources.addressee.clone(), addressee::check))
        .layer(middleware::map_response(errors::to_json))
        .layer(middleware::from_fn(activity::close_when_due))
        .with_state(sources)
}

async fn livez() -> Response {
    no_store("alive\n")
}

async fn readyz(State(sources): State<HttpSources>, RawQuery(query): RawQuery) -> Response {
    let readiness = sources.readiness.borrow().clone();
    match readiness {
        Readiness::NotReady(why) => no_store((StatusCode::SERVICE_UNAVAILABLE, why + "\n")),
        // Programs compare the plain response with "ready".
        Readiness::Ready => {
            let cluster = sources.cluster.filter(|_| query.as_deref() == Some("verbose"));
            let faults = cluster.iter().flat_map(Cluster::warnings);
            no_store(faults.fold("ready\n".to_owned(), |text, it| format!("{text}warning: {it}\n")))
        }
    }
}

/// Allows one digest at a time, because each occupies a whole core.
static DIGESTING: Semaphore = Semaphore::const_new(1);

async fn status(State(sources): State<HttpSources>, RawQuery(query): RawQuery) -> Response {
    let registry = match query.as_deref() {
        Some("digest") => {
            let _turn = DIGESTING.acquire().await;
            let backend = Arc::clone(&sources.backend);
            spawn_blocking(move || backend.digest()).await.ok()
        }
        Some(_) | None => None,
    };
    let trouble = sources.trouble();
    let status = Status { registry, trouble, ..sources.backend.status() };
    let warnings = sources.cluster.iter().flat_map(Cluster::warnings).collect();
    no_store(Json(StatusReport { status, warnings, relay: relay_report(&sources) }))
}

fn relay_report(sources: &HttpSources) -> Option<RelayReport> {
    let count = |gauge: i64| u64::try_from(gauge).unwrap_or(0);
    let metrics = &sources.metrics;
    let allocations = RELAY_TRANSPORTS
        .map(|transport| count(metrics.relay_allocations.with_label_values(&[transport]).get()));
    Some(RelayReport {
        links: sources.replica.as_ref()?.read(|registry| registry.links_by_path().relayed),
        allocations: allocations.iter().sum(),
        allocations_max: count(metrics.relay_allocations_max.get()),
    })
}

async fn not_found() -> Response {
    let names =
        "try /, /livez, /metrics, /readyz or /status; /api/v1/openapi.json lists all routes";
    json::error_response(StatusCode::NOT_FOUND, format!("no such path; {names}"))
}

/// Adds `Cache-Control: no-store`.
fn no_store(response: impl IntoResponse) -> Response {
    let mut response = response.into_response();
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
