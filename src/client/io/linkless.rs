//! Nodes without links, for the load generator in `benches/service/crowd`. This is not a stable
//! interface.
//!
//! They run the session code and the dialler of a real node. They have no UDP sockets, so each
//! needs a single file descriptor, and thousands fit into a process.

use std::{collections::BTreeMap, io, net::IpAddr, pin::Pin, sync::Arc};

use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{Mutex, Semaphore, mpsc, oneshot},
    task::{JoinSet, yield_now},
    time::{Instant, sleep_until},
};

use super::{
    dial::{self, Destination, Dialled},
    resolver::Resolver,
    task::REQUESTS_MAX,
};
use crate::{
    base::clock,
    client::{
        ChainBuilder, JoinFailed, NodeEvent,
        builder::system_random,
        core::{
            Input,
            action::{Action, ConnectionId},
            linkless::LinklessCore,
            service::ServiceRoute,
        },
    },
};

/// The ports that a node announces. Nothing is bound to them.
const PORTS: [u16; 2] = [4000, 4001];

/// A connection to the service.
pub trait SessionStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> SessionStream for T {}

/// Upgrades a TCP or TLS connection to another transport, such as WebSocket.
pub type StreamUpgrade =
    fn(
        Box<dyn SessionStream>,
    ) -> Pin<Box<dyn Future<Output = io::Result<Box<dyn SessionStream>>> + Send>>;

/// What a node without links reports.
#[derive(Debug)]
#[non_exhaustive]
pub enum LinklessEvent {
    /// It has opened a connection.
    Connected,
    /// Whether it has a session and a complete member list has changed.
    Ready(bool),
    /// An event that a real node would report too.
    Node(NodeEvent),
}

/// What the nodes of one process share.
#[derive(Clone, Debug)]
pub struct LinklessNodes {
    resolver: Resolver,
    dial_permits: Arc<Semaphore>,
    /// Lets one node dial in each round of the scheduler. Real nodes have a machine each, but here
    /// thousands of new handshakes would freeze the nodes whose timeouts are already running.
    dial_turn: Arc<Mutex<()>>,
    upgrade: Option<StreamUpgrade>,
}

/// A connection's task, which ends when this is dropped.
struct LinklessConnection {
    requests: mpsc::Sender<String>,
    /// Dropping it returns the dial permit.
    permit: Option<oneshot::Sender<()>>,
    _task: JoinSet<()>,
}

impl LinklessNodes {
    /// A connection holds one of `dial_permits` until it ends or its node is ready. The caller can
    /// pace the nodes with them, because no timeout runs while a node waits for a permit.
    pub fn new(dial_permits: Arc<Semaphore>, upgrade: Option<StreamUpgrade>) -> Self {
        Self { resolver: Resolver::default(), dial_permits, dial_turn: Arc::default(), upgrade }
    }

    /// Runs a node that announces the address `local`, until the service refuses it.
    ///
    /// # Errors
    /// If the builder's URL or options are invalid.
    pub async fn run(
        self,
        builder: ChainBuilder,
        local: IpAddr,
        mut report: impl FnMut(LinklessEvent),
    ) -> Result<(), JoinFailed> {
        let url = builder.urls()?.swap_remove(0);
        // Not shared, or the nodes would resume each other's TLS sessions.
        let tls = builder.tls(url.scheme)?;
        let identity = builder.options.identity(&url.name)?;
        let settings = builder.watch_members(true).settings(&url, identity, PORTS).join;
        let mut core = LinklessCore::new(settings, clock::now(), Arc::new(system_random));
        let (reporter, mut inputs) = mpsc::channel(16);
        let mut connections = BTreeMap::new();
        let base = Destination { tls, resolver: self.resolver.clone(), ..Destination::default() };
        let mut was_ready = false;
        loop {
            let (actions, mut deadline) = core.drive(clock::now());
            for action in actions {
                #[expect(clippy::wildcard_enum_match_arm, reason = "other actions are for links")]
                match action {
                    Action::Connect {
                        connection,
                        to,
                        tried,
                        skipped,
                        is_v4,
                        has_token,
                        request,
                    } => {
                        let secret = url.plaintext_secret(has_token);
                        let to = Destination { to, tried, skipped, is_v4, secret, ..base.clone() };
                        let opened = self.connect(to, connection, request, reporter.clone());
                        connections.insert(connection, opened);
                    }
                    Action::Disconnect(connection) => _ = connections.remove(&connection),
                    Action::Write { connection, request } => {
                        if let Some(connection) = connections.get(&connection) {
                            let _ = connection.requests.try_send(request);
                        }
                    }
                    Action::Discover { .. } => {
                        // Without reflectors, the node announces `local` and sends no STUN request.
                        let route = ServiceRoute { local, reflectors: Vec::new() };
                        deadline = clock::now();
                        core.handle(Input::Discovered(Ok(route)), deadline);
                    }
                    Action::Emit(event @ NodeEvent::Refused(_)) => {
                        report(LinklessEvent::Node(event));
                        return Ok(());
                    }
                    Action::Emit(event) => report(LinklessEvent::Node(event)),
                    _ => {}
                }
            }
            if core.is_ready() {
                connections.values_mut().for_each(|connection| connection.permit = None);
            }
            if std::mem::replace(&mut was_ready, core.is_ready()) != core.is_ready() {
                report(LinklessEvent::Ready(was_ready));
            }
            // Replies come before timeouts: a backlog in this process is not the service's delay.
            let mut next = tokio::select! {
                biased;
                input = inputs.recv() => input,
                () = sleep_until(Instant::from_std(deadline)) => None,
            };
            while let Some(input) = next {
                if let Input::Disconnected { connection, .. } = &input {
                    connections.remove(connection);
                } else if let Input::Connected { .. } = input {
                    report(LinklessEvent::Connected);
                }
                core.handle(input, clock::now());
                next = inputs.try_recv().ok();
            }
        }
    }

    fn connect(
        &self,
        to: Destination,
        connection: ConnectionId,
        request: String,
        reports: mpsc::Sender<Input<'static>>,
    ) -> LinklessConnection {
        let (requests, queue) = mpsc::channel(REQUESTS_MAX);
        let (permit, returned) = oneshot::channel();
        let (permits, upgrade) = (Arc::clone(&self.dial_permits), self.upgrade);
        let dial_turn = Arc::clone(&self.dial_turn);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let held = permits.acquire_owned().await;
            tokio::spawn(async move { drop((returned.await, held)) });
            let turn = dial_turn.lock().await;
            yield_now().await;
            drop(turn);
            let Some(upgrade) = upgrade else {
                return dial::run_connection(to, connection, request, queue, reports).await;
            };
            let why = match dial_upgraded(to, upgrade, connection).await {
                Ok((stream, connected)) => {
                    let _ = reports.send(connected).await;
                    let _ = dial::exchange(stream, connection, request, queue, &reports).await;
                    None
                }
                Err(error) => Some(error.to_string()),
            };
            let _ = reports.send(Input::Disconnected { connection, why }).await;
        });
        LinklessConnection { requests, permit: Some(permit), _task: task }
    }
}

/// As in a web page, the connection counts as established only after TLS and the upgrade.
async fn dial_upgraded(
    to: Destination,
    upgrade: StreamUpgrade,
    connection: ConnectionId,
) -> io::Result<(Box<dyn SessionStream>, Input<'static>)> {
    let Dialled { stream, at, host, name, alternatives, handshake } = to.connect().await?;
    let stream: Box<dyn SessionStream> = match to.tls {
        Some(tls) => Box::new(tls.connect(stream, &host).await.map_err(io::Error::other)?),
        None => Box::new(stream),
    };
    let connected = Input::Connected { connection, at, name, alternatives, handshake };
    Ok((upgrade(stream).await?, connected))
}
