//! Stands in for the cluster: a single registry that commits every command immediately.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use tokio::{sync::mpsc, time::timeout};

use crate::{
    base::{
        clock,
        ids::{SessionId, Timestamp},
        mutex,
    },
    registry::{Applied, Command, Effect, LinkSignal, Proposal, Registry, Serial, queue::Queued},
    server::{MemberLists, Outbox, RegistryReader, SignalForwarder, dispatch_outcome},
};

/// The registry during one term of its leader.
#[derive(Clone, Debug)]
pub(super) struct InstantReplica {
    registry: Arc<Mutex<Registry>>,
    outbox: Arc<Outbox>,
    /// The start of the term, in log time and on the runtime's clock.
    term_start: (Timestamp, Instant),
}

impl InstantReplica {
    /// Begins a term. Log time continues from the last entry.
    pub(super) fn new(registry: Arc<Mutex<Registry>>, outbox: Arc<Outbox>) -> Self {
        let term_start = (mutex::lock(&registry).now(), clock::now());
        Self { registry, outbox, term_start }
    }

    fn now(&self) -> Timestamp {
        let (log_time, instant) = self.term_start;
        log_time.plus_ms((clock::now() - instant).as_millis() as u64)
    }

    fn apply(&self, command: Command) -> Applied {
        let proposal = Proposal { at: self.now(), batch: None, commands: vec![command] };
        mutex::lock(&self.registry).apply(&proposal)
    }

    /// Applies the sessions' commands, and a tick at each of the registry's deadlines.
    pub(super) async fn run(self, mut queue: mpsc::Receiver<Queued>, members: Arc<MemberLists>) {
        loop {
            let deadline = mutex::lock(&self.registry).next_deadline();
            let idle = deadline.map(|at| at.0.saturating_sub(self.now().0).max(1));
            let next = timeout(idle.map_or(Duration::MAX, Duration::from_millis), queue.recv());
            let Some(queued) = next.await.unwrap_or(Some(Command::Tick.into())) else { return };
            if queued.begin_attempt() {
                let outcome = self.apply(queued.to_proposed(clock::now()));
                dispatch_outcome(&outcome, &self.outbox, &members);
            }
        }
    }
}

impl RegistryReader for InstantReplica {
    fn read_registry(&self, look: &mut dyn FnMut(&Registry, Timestamp)) {
        look(&mutex::lock(&self.registry), self.now());
    }
}

impl SignalForwarder for InstantReplica {
    fn forward(&self, signal: LinkSignal) {
        let registry = mutex::lock(&self.registry);
        let routed = registry.route_signal(signal);
        let routed = routed.and_then(|mut it| registry.refresh_signal(&mut it).then_some(it));
        drop(registry);
        self.outbox.dispatch(routed.map(Effect::Signal).as_slice());
    }

    fn forward_to_member(&self, session: SessionId, to: Serial, data: String) -> bool {
        let registry = mutex::lock(&self.registry);
        let routed = registry.route_member_signal(session, to, data);
        let routed =
            routed.and_then(|mut it| registry.refresh_member_signal(&mut it).then_some(it));
        drop(registry);
        routed.inspect(|signal| self.outbox.dispatch_member_signal(signal)).is_some()
    }
}
