//! Carries signals (the messages with which clients set up a link) between the instances of two
//! clients, outside the raft log. Signals are unreliable, so any step may drop a signal; no step
//! waits for a disk or a quorum.
//!
//! The sender's instance looks the recipient up in its own replica, and notes the last entry that
//! it has applied. The recipient's instance holds the signal until it has applied that entry too,
//! so that no signal overtakes the message that tells the recipient about the link.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use openraft::{Raft, async_runtime::WatchReceiver as _};
use tokio::{sync::mpsc, time::timeout_at};

use super::{gather::gather, network::MemberNetwork};
use crate::{
    base::{
        clock,
        ids::{InstanceId, SessionId},
        limits::ENTRY_COMMANDS_MAX,
        mutex, runtime,
    },
    cluster::rpc::{RpcRequest, SignalBatch},
    registry::{AddressedSignal, LinkSignal, Serial},
    storage::{RegistryView, StateMachine, raft_types::TypeConfig},
    telemetry::metrics::Metrics,
};

/// The most signals that may be queued for an instance. They take at most 7 MB.
const QUEUE_MAX: usize = 4096;

/// The queue slots that are reserved for signals between neighbours.
const QUEUE_RESERVED: usize = QUEUE_MAX / 4;

/// A parcel is queued only behind fewer signals than this, so that it delays no link's setup.
const PARCELS_QUEUED_MAX: usize = QUEUE_MAX / 16;

/// The most signals in a frame, so that the frame delays heartbeats no more than a forwarded
/// proposal does.
const BATCH_MAX: usize = ENTRY_COMMANDS_MAX;

/// How long a signal waits for this replica to catch up. Its sender has resent it by then.
const HOLD_MAX: Duration = Duration::from_secs(2);

/// A signal that is addressed to its recipient's session.
#[derive(Debug)]
pub(crate) enum RoutedSignal {
    Neighbour(LinkSignal),
    Member(AddressedSignal),
}

#[derive(Debug)]
struct QueuedSignal {
    signal: RoutedSignal,
    /// The index of the entry that the recipient's instance must apply before it delivers the
    /// signal.
    after: u64,
    expires: Instant,
}

/// A bounded queue of signals that counts what it drops.
#[derive(Clone, Debug)]
pub(in crate::cluster) struct SignalQueue {
    sender: mpsc::Sender<QueuedSignal>,
    metrics: Metrics,
}

impl SignalQueue {
    fn new(metrics: &Metrics) -> (Self, mpsc::Receiver<QueuedSignal>) {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        (Self { sender, metrics: metrics.clone() }, receiver)
    }

    /// Queues the signals that another instance has forwarded.
    pub(in crate::cluster) fn push_batch(&self, batch: SignalBatch) {
        let SignalBatch { after, signals, member_signals } = batch;
        let members = member_signals.into_iter().map(RoutedSignal::Member);
        let all = signals.into_iter().map(RoutedSignal::Neighbour).chain(members);
        all.for_each(|signal| self.push(signal, after));
    }

    fn push(&self, signal: RoutedSignal, after: u64) {
        let reserved = match &signal {
            RoutedSignal::Neighbour(_) => 0,
            RoutedSignal::Member(it) if AddressedSignal::parcel_in(&it.data).is_some() => {
                QUEUE_MAX - PARCELS_QUEUED_MAX
            }
            RoutedSignal::Member(_) => QUEUE_RESERVED,
        };
        if self.sender.capacity() <= reserved {
            return count_congested(&self.metrics);
        }
        let queued = QueuedSignal { signal, after, expires: clock::now() + HOLD_MAX };
        if self.sender.try_send(queued).is_err() {
            count_congested(&self.metrics);
        }
    }
}

fn count_congested(metrics: &Metrics) {
    metrics.v2_signals.with_label_values(&["congested"]).inc();
}

/// Takes the signals of this instance's clients to the instances of their recipients.
#[derive(Debug)]
pub(crate) struct SignalRouter {
    raft: Raft<TypeConfig, StateMachine>,
    network: MemberNetwork,
    view: RegistryView,
    pub(in crate::cluster) local: SignalQueue,
    /// A queue for each instance, so that an unreachable instance does not delay the rest.
    remote: Mutex<BTreeMap<InstanceId, SignalQueue>>,
}

impl SignalRouter {
    /// Creates the router, and the receiver of all signals for this instance's clients.
    pub(in crate::cluster) fn new(
        raft: &Raft<TypeConfig, StateMachine>,
        network: &MemberNetwork,
        view: &RegistryView,
        metrics: &Metrics,
    ) -> (Arc<Self>, SignalReceiver) {
        let (local, queue) = SignalQueue::new(metrics);
        let receiver = SignalReceiver {
            raft: raft.clone(),
            view: view.clone(),
            metrics: metrics.clone(),
            queue,
            held: Vec::new(),
        };
        let (raft, network, view) = (raft.clone(), network.clone(), view.clone());
        (Arc::new(Self { raft, network, view, local, remote: Mutex::default() }), receiver)
    }

    /// Forwards a client's signal to its neighbour, if the signal names their current link. Never
    /// waits.
    pub(crate) fn send(&self, signal: LinkSignal) {
        let routed = self.view.look(|it| Some((it.registry.route_signal(signal)?, it.entry)));
        let Some((signal, after)) = routed else { return };
        self.enqueue(signal.session.instance, RoutedSignal::Neighbour(signal), after);
    }

    /// Forwards a session's signal to a member, and returns whether the two may link. Never waits.
    pub(crate) fn send_to_member(&self, session: SessionId, to: Serial, data: String) -> bool {
        let routed = self
            .view
            .look(|it| Some((it.registry.route_member_signal(session, to, data)?, it.entry)));
        let Some((signal, after)) = routed else { return false };
        self.enqueue(signal.session.instance, RoutedSignal::Member(signal), after);
        true
    }

    fn enqueue(&self, target: InstanceId, signal: RoutedSignal, after: u64) {
        if target.0 == *self.raft.node_id() {
            return self.local.push(signal, after);
        }
        let mut remote = mutex::lock(&self.remote);
        let queue = remote.entry(target).or_insert_with(|| {
            let (queue, signals) = SignalQueue::new(&self.local.metrics);
            runtime::spawn(forward(self.raft.clone(), self.network.clone(), target, signals));
            queue
        });
        queue.push(signal, after);
    }
}

/// Sends the queued signals to one instance, in order. Signals that arrive while a frame is being
/// written, or that [`gather`] finds pending, share the next frame.
async fn forward(
    raft: Raft<TypeConfig, StateMachine>,
    network: MemberNetwork,
    target: InstanceId,
    mut queue: mpsc::Receiver<QueuedSignal>,
) {
    let (states, mut batch) = (raft.server_metrics(), Vec::new());
    while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
        gather(&mut queue, &mut batch, BATCH_MAX).await;
        let after = batch.iter().map(|queued| queued.after).max().unwrap_or_default();
        let (mut signals, mut member_signals) = (Vec::new(), Vec::new());
        for queued in batch.drain(..) {
            match queued.signal {
                RoutedSignal::Neighbour(signal) => signals.push(signal),
                RoutedSignal::Member(signal) => member_signals.push(signal),
            }
        }
        let member =
            states.borrow_watched().membership_config.membership().get_node(&target.0).cloned();
        if let Some(member) = member {
            let request = RpcRequest::Signals(SignalBatch { after, signals, member_signals });
            network.notify(target, &member, &request).await;
        }
    }
}

/// The signals for the clients of this instance.
#[derive(Debug)]
pub(crate) struct SignalReceiver {
    raft: Raft<TypeConfig, StateMachine>,
    view: RegistryView,
    metrics: Metrics,
    queue: mpsc::Receiver<QueuedSignal>,
    /// Signals that have left the queue and wait for their entry to be applied, oldest first.
    held: Vec<QueuedSignal>,
}

impl SignalReceiver {
    /// Waits for signals whose `after` entry is applied here, so that the messages about their
    /// links are already on the way to the clients. Cancel safe.
    pub(crate) async fn next(&mut self) -> Vec<RoutedSignal> {
        let mut states = self.raft.metrics();
        loop {
            if self.held.is_empty() && self.queue.recv_many(&mut self.held, BATCH_MAX).await == 0 {
                return std::future::pending().await;
            }
            // Raft reports an entry as applied only after its effects were passed on.
            let applied = states.borrow_and_update().last_applied.map_or_default(|last| last.index);
            let ready = self.held.iter().take_while(|queued| queued.after <= applied).count();
            if ready > 0 {
                return self.held.drain(..ready).map(|queued| queued.signal).collect();
            }
            if !matches!(
                timeout_at(self.held[0].expires.into(), states.changed()).await,
                Ok(Ok(()))
            ) {
                self.held.remove(0);
                count_congested(&self.metrics);
            }
        }
    }

    /// Drops the signals whose link has ended meanwhile, and adds their ends' vicinity to the rest.
    /// Call it from the task that dispatches effects, so that none arrives after the introduction
    /// of the next neighbour.
    pub(crate) fn retain_current(&self, signals: &mut Vec<RoutedSignal>) {
        self.view.read(|registry| {
            signals.retain_mut(|signal| match signal {
                RoutedSignal::Neighbour(signal) => registry.refresh_signal(signal),
                RoutedSignal::Member(signal) => registry.refresh_member_signal(signal),
            });
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{Incarnation, Part, Socket};

    #[test]
    fn parcels_and_signals_between_members_leave_room_for_those_between_neighbours() {
        let (queue, receiver) = SignalQueue::new(&Metrics::new());
        let (instance, incarnation) = (InstanceId(1), Incarnation(1));
        let (session, number) = (SessionId { instance, incarnation, connection: 1 }, Serial(1));
        let (socket, data) = (Socket::placeholder(1, Part::Head), String::new());
        let vicinity = Default::default();
        let member = AddressedSignal { session, to: number, from: number, socket, data, vicinity };
        let parcel = AddressedSignal { data: AddressedSignal::mark_parcel(""), ..member.clone() };
        let member_signals = vec![parcel; QUEUE_MAX];
        queue.push_batch(SignalBatch { after: 0, signals: Vec::new(), member_signals });
        assert_eq!(receiver.len(), 256);
        let member_signals = vec![member; QUEUE_MAX];
        queue.push_batch(SignalBatch { after: 0, signals: Vec::new(), member_signals });
        assert_eq!(receiver.len(), 3072);
        let signals = vec![LinkSignal::new(session, Part::Head, number, String::new()); QUEUE_MAX];
        queue.push_batch(SignalBatch { after: 0, signals, member_signals: Vec::new() });
        assert_eq!(receiver.len(), 4096);
    }
}
