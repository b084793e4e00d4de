//! One simulated instance: the real storage, cluster and session code on a simulated disk and
//! network. [`Instance`] lasts for the whole run. Each start, called a *boot*, creates a new
//! [`Process`].

use std::{
    collections::BTreeMap,
    future::Future,
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use emnetchain_common::base::{
    ids::{InstanceId, StoreId},
    limits::PROPOSER_QUEUE_MAX,
    runtime,
};
use emnetchain_service::{
    cluster::{
        Bootstrap, Cluster, ClusterOptions, LogBounds, MainLoop, RulesOptions, Started,
        identity::gate::RaftGate,
        liveness::timeouts::Timeouts,
        rpc::transport::NodeName,
        service::{ServeError, Service},
    },
    registry::{Command, Policy, Rules, queue::Queued},
    server::{Outbox, Phase, Protocol, ServerOptions, SessionFactory},
    storage::{ClusterId, LogGuard, StallMonitors, Stores, fault, raft_types::Member},
    telemetry::metrics::Metrics,
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};

use crate::{
    client_stream::ClientEnd,
    disk::{Disk, ROOT},
    log_store::LogStore,
    mailbox::{Mailbox, Notice},
    network::{Incoming, Network},
    now_ms,
    oracle::Oracle,
    planted::Planted,
    witness::Witness,
};

/// The capacity of the queue that carries the effects of applied entries to the witness. The
/// witness empties the queue after each entry.
const EFFECTS_MAX: usize = 64;

/// The log is compacted early, so that a lagging instance often needs a snapshot.
const LOG_BOUNDS: LogBounds = LogBounds { snapshot_after_entries: 60, entries_kept: 20 };

/// The settings and simulated surroundings that all instances share.
#[derive(Clone)]
pub(crate) struct Shared {
    pub(crate) cluster: ClusterId,
    pub(crate) network: Network,
    pub(crate) oracle: Arc<Oracle>,
    pub(crate) mailbox: Mailbox,
    pub(crate) members: BTreeMap<InstanceId, Member>,
    pub(crate) policy: Policy,
    pub(crate) planted: Planted,
    /// The newest rules version that a new instance supports. `None` means this build's newest.
    pub(crate) newest: Option<Rules>,
}

/// An instance, running or not.
pub(crate) struct Instance {
    id: InstanceId,
    /// The instance's address in the network. It differs from `id` only in `strangers.rs`.
    pub(crate) host: InstanceId,
    disk: Arc<Disk>,
    shared: Shared,
    /// The initial member list in the instance's configuration.
    pub(crate) list: BTreeMap<InstanceId, Member>,
    /// The newest rules version that the instance supports. `None` means this build's newest.
    pub(crate) newest: Option<Rules>,
    /// Set by a scenario: the instance may exit permanently with an error that contains this text.
    pub(crate) expected_exit: Option<&'static str>,
    exit_message: Arc<Mutex<Option<String>>>,
    running: Option<Running>,
    /// Whether the instance was a member of the cluster at the last check.
    is_member: bool,
    is_retired: bool,
}

/// The handles by which the simulator controls and observes a running process.
struct Running {
    witness: Arc<Witness>,
    progress: watch::Receiver<String>,
    doors: SessionFactory,
    commands: mpsc::Sender<Queued>,
    metrics: Metrics,
    cluster: Arc<OnceLock<Cluster>>,
    phase: watch::Sender<Phase>,
    process: runtime::Process,
}

impl Instance {
    pub(crate) fn new(id: InstanceId, disk: Arc<Disk>, shared: Shared) -> Self {
        let is_member = shared.members.contains_key(&id);
        let list = shared.members.clone();
        let (newest, expected_exit, exit_message) = (shared.newest, None, Arc::default());
        let (running, is_retired) = (None, false);
        Self {
            id,
            host: id,
            disk,
            shared,
            list,
            newest,
            expected_exit,
            exit_message,
            running,
            is_member,
            is_retired,
        }
    }

    /// Simulates installing another release: from its next start on, the instance supports rules
    /// versions up to `newest`.
    pub(crate) fn install(&mut self, newest: Option<Rules>) {
        self.newest = newest;
        self.exit_message.lock().unwrap().take();
    }

    /// Sets the policy that the instance is configured with from its next start on.
    pub(crate) fn set_policy(&mut self, policy: Policy) {
        self.shared.policy = policy;
    }

    /// Whether the instance has exited permanently, with the error that its scenario expects.
    pub(crate) fn has_exited(&self) -> bool {
        self.exit_message().is_some()
    }

    /// Returns the error with which the instance has exited permanently, if any.
    pub(crate) fn exit_message(&self) -> Option<String> {
        self.exit_message.lock().unwrap().clone()
    }

    /// Returns the instance's own explanation of why it does not serve.
    pub(crate) fn status_text(&self) -> String {
        let Some(running) = &self.running else { return String::new() };
        let trouble = self.cluster().and_then(Cluster::unready_reason).unwrap_or_default();
        format!("{} {trouble}", *running.progress.borrow())
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether the instance has been removed from the cluster.
    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired
    }

    /// Records whether the instance is a cluster member. Returns true if it has just been removed.
    pub(crate) fn set_member(&mut self, is_member: bool) -> bool {
        let was_member = std::mem::replace(&mut self.is_member, is_member);
        self.is_retired |= was_member && !is_member;
        was_member && !is_member
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.witness.open_incarnation().is_some())
    }

    /// Returns the instance's handle on the cluster, once Raft has started.
    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        self.running.as_ref()?.cluster.get()
    }

    pub(crate) fn metrics(&self) -> Option<&Metrics> {
        self.running.as_ref().map(|running| &running.metrics)
    }

    /// Passes a back end's command to the proposer. It is lost if the instance does not serve.
    pub(crate) fn propose(&self, command: Command) {
        if let Some(running) = self.running.as_ref().filter(|_| self.is_serving()) {
            drop(running.commands.try_send(command.into()));
        }
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.process.is_paused())
    }

    /// Pauses or resumes the instance's process, as SIGSTOP and SIGCONT do.
    pub(crate) fn set_paused(&self, paused: bool) {
        let Some(running) = &self.running else { return };
        if paused {
            running.process.pause();
        } else {
            running.process.resume();
        }
        running.witness.set_paused(paused);
        self.shared.oracle.set_running(self.id, !paused);
    }

    /// Makes a running instance refuse new clients, and tell its clients to move elsewhere.
    pub(crate) fn drain(&self) {
        if let Some(running) = &self.running {
            // The watch channel would wake the sessions in random order, so first wake them in a
            // fixed order.
            if !running.process.is_paused() {
                running.process.resume();
            }
            running.phase.send_replace(Phase::Drained);
        }
    }

    /// Corrupts the instance's registry in memory, so that it diverges from the other replicas.
    pub(crate) fn damage(&self) {
        self.running.as_ref().expect("it runs").witness.corrupt_registry();
    }

    /// Runs a task in the instance's process. Does nothing unless Raft has started there.
    pub(crate) fn spawn<F>(&self, work: impl FnOnce(Cluster) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if let (Some(running), Some(cluster)) = (&self.running, self.cluster()) {
            tokio::spawn(running.process.run(work(cluster.clone())));
        }
    }

    pub(crate) fn has_good_disk(&self) -> bool {
        self.disk.is_good()
    }

    pub(crate) fn disk(&self) -> &Arc<Disk> {
        &self.disk
    }

    pub(crate) fn start(&mut self) {
        let (boot, disk) = self.disk.open();
        self.shared.oracle.on_start(self.id, self.newest.unwrap_or(Rules::NEWEST));
        let (effects, said) = mpsc::channel(EFFECTS_MAX);
        let Shared { oracle, planted, .. } = self.shared.clone();
        let (progress, shown) = watch::channel(String::new());
        let (commands, queue) = mpsc::channel(PROPOSER_QUEUE_MAX);
        let commands = corrupt_commands(planted, commands);
        let cluster = Arc::new(OnceLock::new());
        let tasks = runtime::Process::default();
        let (metrics, (reporter, mut failure)) = (Metrics::new(), fault::channel());
        let outbox = Arc::new(Outbox::new(self.id, metrics.clone()));
        let (_, options) = watch::channel(ServerOptions::default());
        let (phase, phases) = watch::channel(Phase::Serving);
        let (reports, sessions) = (commands.clone(), Arc::clone(&outbox));
        let doors =
            SessionFactory::new(commands.clone(), sessions, options, metrics.clone(), phases);
        let witness = Witness::new((self.id, boot), planted, oracle, outbox, reports, said);
        let process = Process {
            id: self.id,
            host: self.host,
            shared: self.shared.clone(),
            boot,
            disk: Arc::clone(&self.disk),
            witness: Arc::clone(&witness),
            cluster: Arc::clone(&cluster),
            metrics: metrics.clone(),
            tasks: tasks.clone(),
            list: self.list.clone(),
            newest: self.newest,
            progress,
            expected_exit: self.expected_exit,
            exit_message: Arc::clone(&self.exit_message),
        };
        let running = Running {
            witness,
            progress: shown,
            doors,
            commands,
            metrics: metrics.clone(),
            cluster,
            phase,
            process: tasks.clone(),
        };
        let (id, newest, cluster_id) = (self.id, self.newest, self.shared.cluster);
        tokio::spawn(tasks.run(async move {
            let path = Path::new(ROOT);
            let stores =
                Stores::open_on(disk, path, id, Some(cluster_id), effects, &metrics, &reporter);
            let ended = async {
                let text = |error| format!("S6: a store opens again after a crash: {error}");
                let mut stores = stores.map_err(text)?;
                if let Some(newest) = newest {
                    stores = stores.limited_to(newest).map_err(text)?;
                }
                Box::pin(process.serve_until_error(stores, reporter, queue)).await
            };
            let ended: Result<(), String> = tokio::select! {
                biased;
                fault = failure.wait() => Err(format!("the disk failed: {fault}")),
                ended = ended => ended,
            };
            process.ended(ended);
        }));
        self.shared.oracle.set_running(self.id, true);
        self.running = Some(running);
    }

    /// Kills the process at once. The disk may lose unsynced data.
    pub(crate) fn crash(&mut self) {
        let Some(running) = self.running.take() else { return };
        running.witness.on_crash();
        self.shared.network.disconnect(self.host);
        self.disk.crash();
        running.process.kill();
        self.shared.oracle.set_running(self.id, false);
    }

    /// Accepts a client's connection, and returns the client's end. Returns `None` if the instance
    /// is down, not serving, or drained.
    pub(crate) fn enter(
        &self,
        protocol: Protocol,
        from: IpAddr,
        number: u64,
        delays: [Duration; 2],
    ) -> Option<ClientEnd> {
        let running = self.running.as_ref()?;
        running.witness.open_incarnation()?;
        if *running.phase.borrow() >= Phase::Drained {
            return None;
        }
        let (stream, mut server_end) =
            ClientEnd::begin(number, delays, self.shared.mailbox.clone());
        server_end.knows_ages = self.shared.planted != Planted::AgesUnknown;
        let session = running.doors.enter(protocol, server_end, SocketAddr::new(from, 9));
        tokio::spawn(running.process.run(session));
        Some(stream)
    }
}

/// Returns the instance's timeouts, as changed by a planted bug.
fn patience(planted: Planted) -> Timeouts {
    let usual = Timeouts::default();
    match planted {
        Planted::HeirsUnasked => Timeouts { heir: None, ..usual },
        // A leader that could give way would not need to be quiet.
        Planted::LeaderNeverQuiet => Timeouts { quiet_turn: None, gives_way: false, ..usual },
        Planted::LeaderNeverYields => Timeouts { gives_way: false, ..usual },
        Planted::VotesHurried => Timeouts { vote: Duration::from_millis(250), ..usual },
        _ => usual,
    }
}

/// Planted bugs: returns a sender that drops or alters the sessions' commands on their way to the
/// proposer.
fn corrupt_commands(planted: Planted, commands: mpsc::Sender<Queued>) -> mpsc::Sender<Queued> {
    if !matches!(planted, Planted::CommandsLost | Planted::SecretsByPrefix | Planted::SeqsIgnored) {
        return commands;
    }
    let (sender, mut queue) = mpsc::channel::<Queued>(PROPOSER_QUEUE_MAX);
    tokio::spawn(async move {
        let mut count = 0;
        while let Some(mut queued) = queue.recv().await {
            count += 1;
            match (planted, &mut queued.command) {
                (Planted::CommandsLost, _) if count % 20 == 0 => continue,
                (Planted::SecretsByPrefix, Command::SignInWithKeys(it)) => {
                    it.request.secret.0[1..].fill(0)
                }
                (Planted::SeqsIgnored, Command::SignInWithKeys(it)) => it.request.seq = now_ms(),
                _ => {}
            }
            if commands.send(queued).await.is_err() {
                return;
            }
        }
    });
    sender
}

/// Serves a Raft connection, and counts a successful handshake by a stranger (`strangers.rs`).
async fn serve(
    service: Arc<Service>,
    incoming: Incoming,
    shared: Shared,
) -> Result<(), ServeError> {
    let Incoming { mut stream, peer, host } = incoming;
    let verified = service.handshake(&mut stream, |name: NodeName| name.node == peer).await?;
    shared.oracle.count(|stats| stats.strangers_accepted += u64::from(host != peer));
    service.serve_peer(stream, verified).await
}

/// The state of one boot of an instance, owned by its main task.
struct Process {
    id: InstanceId,
    host: InstanceId,
    shared: Shared,
    boot: u64,
    disk: Arc<Disk>,
    witness: Arc<Witness>,
    cluster: Arc<OnceLock<Cluster>>,
    metrics: Metrics,
    tasks: runtime::Process,
    list: BTreeMap<InstanceId, Member>,
    newest: Option<Rules>,
    progress: watch::Sender<String>,
    expected_exit: Option<&'static str>,
    exit_message: Arc<Mutex<Option<String>>>,
}

impl Process {
    /// Handles an exit of the process. That fails the run, unless the instance was crashed, the
    /// scenario expects the exit, or a disk error was injected.
    fn ended(&self, why: Result<(), String>) {
        let why = why.err().unwrap_or_else(|| "without a reason".to_owned());
        if self.witness.is_over() {
        } else if self.expected_exit.is_some_and(|words| why.contains(words)) {
            self.shared.oracle.note(format!("{:?} ends for good: {why}", self.id));
            *self.exit_message.lock().unwrap() = Some(why);
            self.shared.mailbox.send(Notice::Ended(self.id));
        } else if self.disk.fails() {
            self.shared.oracle.note(format!("{:?} ends: {why}", self.id));
            self.shared.mailbox.send(Notice::Ended(self.id));
        } else {
            let id = self.id;
            self.shared.oracle.fail(match why.split_once(": ") {
                Some((name, _)) if name.starts_with('S') => format!("{why}: {id:?}"),
                _ => format!("an instance does not end by itself: {id:?}: {why}"),
            });
        }
    }

    /// Returns the rules versions that the instance claims to support.
    fn rules(&self) -> RulesOptions {
        let newest = self.newest.unwrap_or(Rules::NEWEST);
        match self.shared.planted {
            Planted::NewerRulesClaimed => RulesOptions::default(),
            _ => RulesOptions { newest, ..RulesOptions::default() },
        }
    }

    /// Runs the instance until a fatal error, which it returns.
    async fn serve_until_error(
        &self,
        stores: Stores,
        faults: fault::FaultReporter,
        queue: mpsc::Receiver<Queued>,
    ) -> Result<(), String> {
        let text = |error: &dyn std::error::Error| error.to_string();
        let Stores { log, mut machine, view, inbox, guard, pulses, .. } = stores;
        machine.observer = Some(self.witness.clone());
        let (disk, witness) = (Arc::clone(&self.disk), Arc::clone(&self.witness));
        let planted = self.shared.planted;
        let store = match planted {
            Planted::StoresLookAlike => StoreId(u128::from(self.id.0)),
            _ => log.store(),
        };
        let gate = RaftGate::default();
        if planted == Planted::GateAlwaysOpen {
            gate.open();
        }
        let log = LogStore::new(log, self.boot, disk, witness).await?;
        self.witness.set_view(view.clone());
        let pulses = match planted {
            Planted::HangsUnseen => StallMonitors::default(),
            _ => pulses,
        };
        let guard = match planted {
            Planted::LeaderBelieved => LogGuard::default(),
            _ => guard,
        };
        let options = ClusterOptions {
            cluster: self.shared.cluster,
            instance: self.id,
            store,
            transport: self.shared.network.transport(self.id, self.host),
            guard,
            inbox,
            log_bounds: LOG_BOUNDS,
            pulses,
            rules: self.rules(),
            gate,
            patience: patience(planted),
            faults,
            metrics: self.metrics.clone(),
        };
        let started = Box::pin(Cluster::start(options, log, machine, view)).await;
        let Started { cluster, service } = started.map_err(|error| text(&error))?;
        let service = Arc::new(service);
        assert!(self.cluster.set(cluster.clone()).is_ok(), "a process starts once");
        let mut incoming = self.shared.network.listen(self.host);
        let serving = async {
            let mut connections = JoinSet::new();
            while let Some(incoming) = incoming.recv().await {
                let serving = serve(Arc::clone(&service), incoming, self.shared.clone());
                connections.spawn(self.tasks.run(serving));
                while connections.try_join_next().is_some() {}
            }
            Ok(())
        };
        let main_loop = Box::pin(self.main_loop(&cluster).run(queue));
        let living = async {
            main_loop.await.map_err(|error| text(&error))?;
            Err::<(), _>("the queue is closed".to_owned())
        };
        let keep = Box::pin(cluster.clone().run());
        let keeping = async { keep.await.map_err(|error| text(&error)) };
        let hung = async {
            Err::<(), _>(format!("the disk hangs for {:?}", cluster.wait_disk_timeout().await))
        };
        tokio::try_join!(serving, keeping, hung, living).map(drop)
    }

    /// Returns the production main loop, with the witness between it and the client sessions.
    fn main_loop(&self, cluster: &Cluster) -> MainLoop<&Witness> {
        let list = match self.shared.planted {
            Planted::StrangerTaken => &self.shared.members,
            _ => &self.list,
        };
        let (bootstrap, progress) = (Bootstrap::With(list.clone()), self.progress.clone());
        MainLoop::new(cluster.clone(), &*self.witness, bootstrap, self.shared.policy, progress)
    }
}
