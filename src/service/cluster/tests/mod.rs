//! Whole instances on one thread: the real storage over in-memory disks, real Raft, and connections
//! that a test can cut. Randomness is seeded and tokio's clock is paused, so time advances whenever
//! all instances are idle.

mod bootstrap;
mod changes;
mod consistency;
mod diagnosis;
mod elections;
mod follower_guards;
mod handshake;
mod hangups;
mod impostors;
mod incarnations;
mod latency;
mod leadership;
mod moves;
mod old_rules;
mod outcomes;
mod regions;
mod snapshots;
mod thin_lines;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    io,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::sleep,
};

use super::{
    ClientSessions, Cluster, ClusterError, ClusterOptions, LogBounds, MainLoop, RulesOptions,
    Started,
    identity::gate::RaftGate,
    liveness::timeouts::Timeouts,
    membership::bootstrap::Bootstrap,
    rpc::transport::{Lane, NodeName, Stream, Transport},
    service::Service,
};
use crate::{
    base::{
        clock,
        ids::{
            ChainName, HeadAddr, Incarnation, InstanceId, PeerId, SessionId, Socket, Source,
            TailAddr,
        },
        runtime,
    },
    registry::{Command, Policy, Rules},
    storage::{ClusterId, Stores, fault, raft_types::Member, sim_disk::SimDisk},
    telemetry::metrics::Metrics,
};

const CLUSTER: ClusterId = ClusterId(0x7e57);

/// The timeout of every wait, in simulated time.
const PATIENCE: Duration = Duration::from_secs(60);

/// Returns the policy of the instances, which differs from the registry's default.
fn policy() -> Policy {
    Policy { resume_grace_ms: 4321, retention_ms: 20_000, ..Policy::default() }
}

/// Returns where an instance listens at first.
fn address(id: u64) -> String {
    format!("host-{id}:7000")
}

/// Returns a member list to start instances with.
fn list(ids: &[u64]) -> BTreeMap<InstanceId, Member> {
    ids.iter().map(|id| (InstanceId(*id), Member::at(address(*id)))).collect()
}

/// Polls until a condition holds, and panics on a timeout.
#[track_caller]
fn until<'a>(what: &'a str, mut is: impl FnMut() -> bool + 'a) -> impl Future<Output = ()> + 'a {
    let caller = std::panic::Location::caller();
    async move {
        let begun = clock::now();
        while !is() {
            assert!(clock::now() - begun < PATIENCE, "never: {what}, asked for at {caller}");
            sleep(Duration::from_millis(10)).await;
        }
    }
}

async fn seconds(seconds: f64) {
    sleep(Duration::from_secs_f64(seconds)).await;
}

#[track_caller]
fn assert_says(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

/// Returns a CONNECT from a client of the instance's first incarnation.
fn connect(instance: u64, connection: u64) -> Command {
    let (instance, incarnation) = (InstanceId(instance), Incarnation(1));
    let socket = |port| Socket::parse(&format!("10.0.{}.{connection}:{port}", instance.0)).unwrap();
    Command::Connect {
        session: SessionId { instance, incarnation, connection },
        source: Source::of([10, 0, 0, 1].into()),
        chain: ChainName(format!("of-{}", instance.0).into()),
        head: HeadAddr(socket(1)),
        tail: TailAddr(socket(2)),
    }
}

/// Returns a command that stores a 200-byte EMNet entry.
fn add_peer(connection: u64) -> Command {
    let session = SessionId { instance: InstanceId(1), incarnation: Incarnation(1), connection };
    let (source, address) = (Source::of([10, 0, 0, 1].into()), format!("{connection:0>200}"));
    Command::AddPeer { session, source, address, candidate: PeerId((connection % 900_000) as u32) }
}

type Incoming = (Box<dyn Stream>, InstanceId, oneshot::Receiver<()>);

/// A direction between two instances: the dialler and the listener.
type Way = (InstanceId, InstanceId);

type Listening = (InstanceId, mpsc::UnboundedSender<Incoming>);

/// The network between the instances; clones share it.
#[derive(Clone, Default)]
struct Wires(Arc<Mutex<Wired>>);

#[derive(Default)]
struct Wired {
    listeners: BTreeMap<String, Listening>,
    /// The directions in which attempts to connect time out.
    cut: BTreeSet<Way>,
    /// The directions in which the listener fails to authenticate the dialler.
    distrusted: BTreeSet<Way>,
    /// The addresses whose names do not resolve.
    unresolved: BTreeSet<String>,
    /// Whether new connections for entries fail, while votes and heartbeats get through.
    blocks_entries: bool,
    /// Whether new connections for probes hang.
    blocks_probes: bool,
    /// A connection breaks when its sender is dropped.
    open: Vec<(Way, oneshot::Sender<()>)>,
    /// The round trip to each instance that is far from the others.
    round_trips: BTreeMap<InstanceId, Duration>,
    /// The instances whose connections have a limited rate.
    lines: BTreeMap<InstanceId, latency::ThinLine>,
    /// The directions in which a firewall rejects attempts to connect.
    rejected: BTreeSet<Way>,
    /// Until when thin lines hold back the leader's heartbeats, as TCP does after a loss.
    calls_held_until: Option<clock::Instant>,
}

impl Wires {
    /// Closes the connections that `from` has opened to `to`, and blocks new connections. Unblocks
    /// them if `cut` is false.
    fn set_cut(&self, from: u64, to: u64, cut: bool) {
        let (mut wired, way) = (self.0.lock().unwrap(), (InstanceId(from), InstanceId(to)));
        if cut {
            wired.cut.insert(way);
            wired.open.retain(|(open, _)| *open != way);
        } else {
            wired.cut.remove(&way);
        }
    }

    /// Closes the connections that `from` has opened to `to`, and makes `to` reject the certificate
    /// of `from`.
    fn distrust(&self, from: u64, to: u64) {
        self.0.lock().unwrap().distrusted.insert((InstanceId(from), InstanceId(to)));
        self.set_cut(from, to, true);
        self.set_cut(from, to, false);
    }

    /// Cuts or heals both directions.
    fn set_apart(&self, a: u64, b: u64, cut: bool) {
        self.set_cut(a, b, cut);
        self.set_cut(b, a, cut);
    }

    /// Finds the listener at an address, and whether `from` is cut off from it.
    fn find(&self, from: InstanceId, address: &str) -> (Option<Listening>, bool) {
        let wired = self.0.lock().unwrap();
        let found = wired.listeners.get(address).cloned();
        let is_cut = found.as_ref().is_some_and(|(id, _)| wired.cut.contains(&(from, *id)));
        (found, is_cut)
    }

    /// Makes the listener at `at` listen at `also` too.
    fn listen_also(&self, at: &str, also: &str) {
        let mut wired = self.0.lock().unwrap();
        let listening = wired.listeners[at].clone();
        wired.listeners.insert(also.to_owned(), listening);
    }

    fn silence(&self, id: InstanceId) {
        let mut wired = self.0.lock().unwrap();
        wired.listeners.retain(|_, (listening, _)| *listening != id);
        wired.open.retain(|((from, to), _)| *from != id && *to != id);
    }
}

/// An instance's transport over the test network.
struct Wire(Wires, InstanceId);

impl Transport for Wire {
    fn connect(
        &self,
        target: InstanceId,
        member: &Member,
        lane: Lane,
    ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let (wires, from, address) = (self.0.clone(), self.1, member.raft_addr.clone());
        Box::pin(async move {
            let round_trip = wires.round_trip((from, target));
            if let Some(round_trip) = round_trip {
                sleep(round_trip).await; // TCP
            }
            if wires.0.lock().unwrap().unresolved.contains(&address) {
                return Err(io::Error::new(io::ErrorKind::NotFound, "its name cannot be resolved"));
            }
            if lane == Lane::Probe && wires.0.lock().unwrap().blocks_probes {
                std::future::pending::<()>().await;
            }
            let (listening, is_cut) = wires.find(from, &address);
            if is_cut || (lane == Lane::Append && wires.0.lock().unwrap().blocks_entries) {
                seconds(0.4).await;
                return Err(io::Error::new(io::ErrorKind::TimedOut, "no connection in time"));
            }
            let refused = || io::Error::new(io::ErrorKind::ConnectionRefused, "Connection refused");
            let is_rejected = wires.0.lock().unwrap().rejected.contains(&(from, target));
            let (id, listener) = listening.filter(|_| !is_rejected).ok_or_else(refused)?;
            let (mut near, far) = tokio::io::duplex(256 * 1024);
            if let Some(round_trip) = round_trip {
                sleep(round_trip).await; // TLS
                near = latency::delayed(near, round_trip, wires.line((from, target), lane));
            }
            let (keeps, broken) = oneshot::channel();
            let incoming: Incoming = (Box::new(far), from, broken);
            listener.send(incoming).map_err(|_| refused())?;
            wires.0.lock().unwrap().open.push(((from, id), keeps));
            Ok(Box::new(near) as Box<dyn Stream>)
        })
    }
}

/// The configuration and the disk that an instance is started with.
struct Given {
    id: u64,
    founding: Bootstrap,
    address: String,
    /// The address to pass to `set_listen_addr`.
    listens: Option<SocketAddr>,
    disk: SimDisk,
    rules: RulesOptions,
    bounds: LogBounds,
    /// Whether the instance only votes and replicates, and so leaves the rules as they are.
    only_replicates: bool,
}

impl Given {
    /// Returns the settings for an instance with an empty disk and the member list `ids`.
    fn with(id: u64, ids: &[u64]) -> Self {
        Self {
            id,
            founding: Bootstrap::With(list(ids)),
            address: address(id),
            listens: None,
            disk: SimDisk::new(id),
            rules: RulesOptions::default(),
            bounds: LogBounds::default(),
            only_replicates: false,
        }
    }

    fn alone(id: u64) -> Self {
        Self { founding: Bootstrap::Alone(Member::at(address(id))), ..Self::with(id, &[]) }
    }

    fn on(self, disk: SimDisk) -> Self {
        Self { disk, ..self }
    }
}

/// A running instance.
struct Instance {
    id: InstanceId,
    cluster: Cluster,
    disk: SimDisk,
    /// The status message that the instance shows while it joins the cluster.
    progress: watch::Receiver<String>,
    /// The current incarnation, and why the previous incarnation ended.
    life: watch::Receiver<(Option<Incarnation>, &'static str)>,
    /// The error with which the instance exited, if any.
    ended: watch::Receiver<Option<String>>,
    process: runtime::Process,
    wires: Wires,
}

impl std::ops::Deref for Instance {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Instance {
    async fn start(wires: &Wires, given: Given) -> Self {
        let (id, wires, disk) = (InstanceId(given.id), wires.clone(), given.disk.clone());
        let (said, progress) = watch::channel(String::new());
        let (lives, life) = watch::channel((None, ""));
        let (ends, ended) = watch::channel(None);
        let (starts, started) = oneshot::channel();
        let process = runtime::Process::default();
        let transport = Arc::new(Wire(wires.clone(), id));
        let network = wires.clone();
        tokio::spawn(process.run(async move {
            let lived = Box::pin(live(given, transport, network, starts, said, lives)).await;
            ends.send_replace(lived.err());
            std::future::pending::<()>().await; // keep the state alive for the test to inspect
        }));
        let cluster = started.await.expect("it starts");
        Self { id, cluster, disk, progress, life, ended, process, wires }
    }

    /// Returns whether the instance has an active incarnation.
    fn serves(&self) -> bool {
        self.life.borrow().0.is_some()
    }

    /// Returns the number of the active incarnation, or 0 if there is none.
    fn life(&self) -> u64 {
        self.life.borrow().0.map_or_default(|life| life.0)
    }

    /// Returns why the previous incarnation ended.
    fn was_over(&self) -> &'static str {
        self.life.borrow().1
    }

    fn says(&self) -> String {
        self.progress.borrow().clone()
    }

    fn why_ended(&self) -> Option<String> {
        self.ended.borrow().clone()
    }

    /// Kills the instance, and returns its disk as a killed process leaves it.
    fn stop(self) -> SimDisk {
        self.wires.silence(self.id);
        let disk = self.disk.after_kill();
        self.process.kill();
        disk
    }

    /// Writes commands at the leader.
    async fn write(&self, commands: Vec<Command>) {
        use super::replication::proposer::EntryWriter as _;
        let begun = clock::now();
        while let Err(error) = self.router.write(None, commands.clone()).await {
            assert!(clock::now() - begun < PATIENCE, "it is never written: {error}");
        }
    }

    /// Returns the number of EMNet entries in this instance's registry.
    fn peers(&self) -> u64 {
        self.view().read(|registry| registry.totals().peers)
    }

    fn member(&self, id: u64) -> Option<Member> {
        self.members().remove(&InstanceId(id))
    }
}

async fn live(
    given: Given,
    transport: Arc<dyn Transport>,
    wires: Wires,
    starts: oneshot::Sender<Cluster>,
    said: watch::Sender<String>,
    lives: watch::Sender<(Option<Incarnation>, &'static str)>,
) -> Result<(), String> {
    let text = |error: ClusterError| error.to_string();
    let (id, metrics) = (InstanceId(given.id), Metrics::new());
    let (effects, mut applied) = mpsc::channel(64);
    let (faults, mut fault) = fault::channel();
    let (disk, path) = (given.disk.share(), Path::new("/data"));
    let stores = Stores::open_on(disk, path, id, Some(CLUSTER), effects, &metrics, &faults);
    let Stores { log, machine, view, inbox, guard, pulses, .. } = stores.unwrap();
    runtime::spawn(async move { while applied.recv().await.is_some() {} });
    let options = ClusterOptions {
        cluster: CLUSTER,
        instance: id,
        store: log.store(),
        transport,
        guard,
        inbox,
        log_bounds: given.bounds,
        pulses,
        rules: given.rules,
        gate: RaftGate::default(),
        patience: Timeouts::default(),
        faults,
        metrics: metrics.clone(),
    };
    let started = Box::pin(Cluster::start(options, log, machine, view)).await;
    let Started { cluster, service } = started.map_err(text)?;
    assert!(starts.send(cluster.clone()).is_ok(), "the test waits");
    if let Some(at) = given.listens {
        cluster.set_listen_addr(at);
    }
    let (listener, incoming) = mpsc::unbounded_channel();
    if !given.address.is_empty() {
        wires.0.lock().unwrap().listeners.insert(given.address, (id, listener));
    }
    // The tests write through the router. The sender only keeps the main loop running.
    let (_commands, queue) = mpsc::channel(1);
    let sessions = RecordedSessions(lives);
    let living = async {
        if given.only_replicates {
            return Box::pin(cluster.bootstrap(given.founding, &said)).await.map_err(text);
        }
        let main_loop = MainLoop::new(cluster.clone(), sessions, given.founding, policy(), said);
        Box::pin(main_loop.run(queue)).await.map_err(text)
    };
    let keep = Box::pin(cluster.clone().run());
    let keeping = async { keep.await.map_err(|error| error.to_string()) };
    let failing = async { Err::<(), _>(fault.wait().await.to_string()) };
    let ended: Result<_, String> =
        tokio::try_join!(serve(service, incoming, id, wires), keeping, failing, living);
    ended.map(drop)
}

/// Has no clients; records the current incarnation, and why the previous incarnation ended.
struct RecordedSessions(watch::Sender<(Option<Incarnation>, &'static str)>);

impl ClientSessions for RecordedSessions {
    fn open(&self, incarnation: Incarnation) {
        self.0.send_modify(|shown| shown.0 = Some(incarnation));
    }

    fn close(&self, reason: &'static str) {
        self.0.send_replace((None, reason));
    }

    fn disconnect_all(&self) {}

    async fn stopping(&self) {
        std::future::pending().await
    }
}

async fn serve(
    service: Service,
    mut incoming: mpsc::UnboundedReceiver<Incoming>,
    id: InstanceId,
    wires: Wires,
) -> Result<(), String> {
    let service = Arc::new(service);
    while let Some((stream, peer, broken)) = incoming.recv().await {
        let (service, metrics) = (Arc::clone(&service), service.options.metrics.clone());
        let is_known = !wires.0.lock().unwrap().distrusted.contains(&(peer, id));
        runtime::spawn(async move {
            tokio::select! {
                biased;
                _ = broken => {}
                served = service.serve(stream, |name: NodeName| is_known && name.node == peer) => {
                    if let Some(reason) = served.err().and_then(|error| error.refusal()) {
                        metrics.raft_refused.with_label_values(&[reason]).inc();
                    }
                }
            }
        });
    }
    std::future::pending().await
}

/// Bootstraps a cluster of these instances, and waits until they all serve.
async fn found(wires: &Wires, ids: &[u64]) -> Vec<Instance> {
    found_with(wires, ids, |given| given).await
}

/// Bootstraps a cluster and waits until it serves, as [`found`] does. Its probes cannot connect, so
/// its instances exchange no status reports, and the leader does not hand the leadership to a
/// better connected voter.
async fn found_without_reports(wires: &Wires, ids: &[u64]) -> Vec<Instance> {
    wires.0.lock().unwrap().blocks_probes = true;
    found(wires, ids).await
}

async fn found_with(wires: &Wires, ids: &[u64], change: impl Fn(Given) -> Given) -> Vec<Instance> {
    let mut instances = Vec::new();
    for id in ids {
        instances.push(Instance::start(wires, change(Given::with(*id, ids))).await);
    }
    until("all serve", || instances.iter().all(Instance::serves)).await;
    instances
}

/// Returns the leader's index in `instances`, once they all agree on the leader.
async fn leader(instances: &[Instance]) -> usize {
    let mut at = None;
    until("all know the same leader", || {
        let known: Vec<_> = instances.iter().map(|it| it.status().leader).collect();
        at = instances.iter().position(|it| known.iter().all(|leader| *leader == Some(it.id)));
        at.is_some()
    })
    .await;
    at.unwrap()
}

/// Transfers the leadership to instance `id`, and returns its index in `instances`.
async fn lead(instances: &[Instance], id: u64) -> usize {
    use super::membership::change::Change;
    let id = InstanceId(id);
    let by = leader(instances).await;
    let changed = instances[by].change(Change::TransferLeader(Some(id))).await;
    assert_eq!(changed, Ok(format!("instance {} leads", id.0)));
    let at = leader(instances).await;
    assert_eq!(instances[at].id, id);
    at
}
