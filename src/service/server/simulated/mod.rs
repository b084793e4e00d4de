//! An instance for the client's simulators: the real sessions, member lists, relay and registry,
//! without sockets or Raft.
//!
//! The tasks run on a private runtime with a paused clock, and only during a call of
//! [`SimulatedInstance::run_for`]. So the caller controls time, and every run is repeatable.

mod replica;
mod stream;

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    runtime::{Builder, Runtime},
    sync::{Notify, mpsc, watch},
    task::JoinSet,
    time::timeout,
};

use self::{
    replica::InstantReplica,
    stream::{ClientInput, MemoryStream, SessionOutput},
};
use super::{
    MemberLists, Outbox, Phase, Protocol, ServerOptions, SessionFactory,
    recovery::follow_recoveries, relay::RelayService,
};
use crate::{
    base::{
        clock,
        ids::{ChainName, Incarnation, InstanceId},
        limits::PROPOSER_QUEUE_MAX,
        mutex, runtime,
    },
    net::directory::{ClientAddrs, Directory, STUN_PORT},
    registry::{Command, IssuerSeed, Proposal, Registry, Rules},
    relay::{ClientTransport, DropReason, FiveTuple, RelayOptions, TurnOutput},
    telemetry::metrics::Metrics,
};

const INSTANCE: InstanceId = InstanceId(1);

/// One run of an instance, from its start until it is killed.
pub struct SimulatedInstance {
    address: SocketAddr,
    incarnation: Incarnation,
    registry: Arc<Mutex<Registry>>,
    factory: SessionFactory,
    is_listed: watch::Sender<bool>,
    inputs: BTreeMap<u64, Arc<Mutex<ClientInput>>>,
    output_sender: mpsc::UnboundedSender<SessionOutput>,
    output: mpsc::UnboundedReceiver<SessionOutput>,
    tasks: JoinSet<()>,
    /// Notified whenever no task can run.
    idle: Arc<Notify>,
    runtime: Runtime,
}

impl SimulatedInstance {
    /// Starts an instance with an empty registry, and seeds this thread's random numbers.
    pub fn new(address: SocketAddr, has_relay: bool) -> Self {
        runtime::follow_seed(0);
        let mut registry = Registry::default();
        let issuer = Command::SetIssuer(IssuerSeed::new([9; 32]));
        let start = Command::Start { instance: INSTANCE, incarnation: Incarnation(1) };
        for command in [start, Command::UpgradeRules { rules: Rules::NEWEST }, issuer] {
            apply_at_start(&mut registry, command);
        }
        Self::start(address, Incarnation(1), Arc::new(Mutex::new(registry)), has_relay)
    }

    /// Kills the instance and starts it again. Only the registry survives.
    pub fn restart(&mut self) {
        let next = Incarnation(self.incarnation.0 + 1);
        let mut registry = mutex::lock(&self.registry);
        registry.leader_changed();
        apply_at_start(&mut registry, Command::Start { instance: INSTANCE, incarnation: next });
        drop(registry);
        let has_relay = self.factory.server.relay.is_some();
        *self = Self::start(self.address, next, Arc::clone(&self.registry), has_relay);
    }

    /// Returns a copy of the registry.
    pub fn back_up(&self) -> Registry {
        mutex::lock(&self.registry).clone()
    }

    /// Replaces the registry by a backup, at this Unix time. [`Self::restart`] must follow.
    pub fn restore(&mut self, mut backup: Registry, unix_ms: u64) {
        self.incarnation = self.incarnation.next();
        let start = Command::Start { instance: INSTANCE, incarnation: self.incarnation };
        apply_at_start(&mut backup, start);
        backup.leave_history_at(unix_ms);
        self.registry = Arc::new(Mutex::new(backup));
    }

    fn start(
        address: SocketAddr,
        incarnation: Incarnation,
        registry: Arc<Mutex<Registry>>,
        has_relay: bool,
    ) -> Self {
        let idle = Arc::new(Notify::new());
        let runtime = paused_runtime(Arc::clone(&idle));
        let _context = runtime.enter();
        let metrics = Metrics::new();
        let outbox = Arc::new(Outbox::new(INSTANCE, metrics.clone()));
        outbox.begin(incarnation);
        let replica = InstantReplica::new(Arc::clone(&registry), Arc::clone(&outbox));
        let (is_listed, listed) = watch::channel(true);
        let members =
            Arc::new(MemberLists::new(Box::new(replica.clone()), listed, metrics.clone()));
        let relay = has_relay.then(|| start_relay(address, &metrics));

        let (commands, queue) = mpsc::channel(PROPOSER_QUEUE_MAX);
        // The default depends on the host's limit of open files.
        let options = fixed(ServerOptions { connections_max: 10_000, ..ServerOptions::default() });
        let factory =
            SessionFactory::new(commands, outbox, options, metrics, fixed(Phase::Serving))
                .with_members(Some(Arc::clone(&members)), Arc::default())
                .with_signals(Some(Arc::new(replica.clone())))
                .for_chain(ChainName::default(), fixed(Directory::default()), relay.clone());

        let mut tasks = JoinSet::new();
        let (server, admission) = (Arc::clone(&factory.server), Arc::clone(&factory.admission));
        tasks.spawn(follow_recoveries(INSTANCE, server, admission));
        tasks.spawn(replica.clone().run(queue, Arc::clone(&members)));
        tasks.spawn(async { panic!("{}", members.run().await) });
        if let Some(relay) = relay {
            tasks.spawn(async move { relay.maintain(Some(&replica)).await });
        }
        let (output_sender, output) = mpsc::unbounded_channel();
        Self {
            address,
            incarnation,
            registry,
            factory,
            is_listed,
            inputs: BTreeMap::new(),
            output_sender,
            output,
            tasks,
            idle,
            runtime,
        }
    }

    /// Switches the member list off, until the next restart.
    pub fn hide_members(&self) {
        self.is_listed.send_replace(false);
    }

    pub fn read_registry<T>(&self, look: impl FnOnce(&Registry) -> T) -> T {
        look(&mutex::lock(&self.registry))
    }

    /// Accepts a connection, to which the caller gives a new number.
    pub fn accept(&mut self, number: u64, protocol: Protocol, client: IpAddr) {
        let _context = self.runtime.enter();
        let input = Arc::clone(self.inputs.entry(number).or_default());
        let output = self.output_sender.clone();
        let stream = MemoryStream { number, local: self.address.ip(), input, output };
        self.tasks.spawn(self.factory.enter(protocol, Box::new(stream), (client, 0).into()));
    }

    /// Takes bytes from the client of an open connection.
    pub fn receive(&self, number: u64, bytes: &[u8]) {
        mutex::lock(&self.inputs[&number]).push(bytes);
    }

    /// Closes the client's end of a connection.
    pub fn close(&mut self, number: u64) {
        if let Some(input) = self.inputs.remove(&number) {
            mutex::lock(&input).close();
        }
    }

    /// Runs the tasks for `limit`, or only until the first instant at which a session writes.
    /// Returns the time that has passed, and the writes. A connection may end more than once.
    ///
    /// # Panics
    /// If a task has panicked.
    pub fn run_for(&mut self, limit: Duration) -> (Duration, Vec<SessionOutput>) {
        let mut output = Vec::new();
        let passed = self.runtime.block_on(async {
            let start = clock::now();
            if !limit.is_zero() {
                output.extend(timeout(limit, self.output.recv()).await.ok().flatten());
            }
            self.idle.notified().await;
            clock::now() - start
        });
        assert!(passed <= limit, "the clock has advanced by itself");
        while let Some(ended) = self.tasks.try_join_next() {
            ended.expect("no task panics");
        }
        output.extend(std::iter::from_fn(|| self.output.try_recv().ok()));
        (passed, output)
    }

    /// Passes a TURN message to the relay, and returns the messages that the relay sends.
    pub fn relay(&self, from: RelayClient, message: &[u8]) -> Vec<(RelayClient, Vec<u8>)> {
        let _context = self.runtime.enter();
        let mut output = RelayedMessages(Vec::new());
        if let Some(relay) = &self.factory.server.relay {
            let _ = relay.lock().turn.handle(&from.tuple(), message, clock::now(), &mut output);
        }
        output.0
    }

    /// Tells the relay that a client's connection has ended.
    pub fn close_relay(&self, client: RelayClient) {
        if let Some(relay) = &self.factory.server.relay {
            relay.lock().turn.close(&client.tuple());
        }
    }
}

/// Applies a command while there is no session that its effects could concern.
fn apply_at_start(registry: &mut Registry, command: Command) {
    registry.apply(&Proposal { at: registry.now(), batch: None, commands: vec![command] });
}

fn paused_runtime(idle: Arc<Notify>) -> Runtime {
    let mut builder = Builder::new_current_thread();
    builder.enable_time().start_paused(true).on_thread_park(move || idle.notify_waiters());
    builder.build().expect("a runtime without IO needs no resources")
}

fn start_relay(address: SocketAddr, metrics: &Metrics) -> Arc<RelayService> {
    let chains = vec![(address, ChainName::default())];
    let own = ClientAddrs { chains, reflectors: vec![(address.ip(), STUN_PORT).into()] };
    let relay = RelayService::start(fixed(RelayOptions::default()), own, metrics);
    Arc::new(relay.expect("a seeded relay needs no resources"))
}

/// Returns a setting that is never reloaded.
fn fixed<T>(value: T) -> watch::Receiver<T> {
    watch::channel(value).1
}

/// A client's socket or connection to the relay.
#[derive(Clone, Copy)]
pub struct RelayClient {
    pub address: SocketAddr,
    pub channel: u64,
    pub is_udp: bool,
}

impl RelayClient {
    fn tuple(self) -> FiveTuple {
        let transport = if self.is_udp { ClientTransport::Udp } else { ClientTransport::Tcp };
        FiveTuple { client: self.address, transport, socket: self.channel, server: None }
    }
}

struct RelayedMessages(Vec<(RelayClient, Vec<u8>)>);

impl TurnOutput for RelayedMessages {
    fn may_answer(&mut self, _: &FiveTuple) -> bool {
        true
    }

    fn send(&mut self, to: &FiveTuple, parts: &[&[u8]]) -> Result<(), DropReason> {
        let is_udp = to.transport == ClientTransport::Udp;
        let client = RelayClient { address: to.client, channel: to.socket, is_udp };
        self.0.push((client, parts.concat()));
        Ok(())
    }
}
