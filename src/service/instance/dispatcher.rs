//! The one task that delivers the effects of applied entries, and signals, to this instance's
//! sessions. Being one task keeps them in order.

use std::sync::Arc;

use tokio::{
    select,
    sync::{mpsc, oneshot},
};

use crate::{
    cluster::replication::signals::{RoutedSignal, SignalReceiver},
    ops::counters,
    registry::{Applied, Effect},
    server::{MemberLists, Outbox, dispatch_outcome},
    telemetry::metrics::Metrics,
};

const STOPPED: &str = "the state machine stopped unexpectedly";

pub(super) struct Dispatcher {
    pub(super) outbox: Arc<Outbox>,
    pub(super) members: Arc<MemberLists>,
    pub(super) metrics: Metrics,
}

impl Dispatcher {
    /// Runs until the state machine stops, and returns the reason. Raft replays its log before it
    /// can provide `signals`.
    pub(super) async fn run(
        self,
        mut outcomes: mpsc::Receiver<Applied>,
        mut signals: oneshot::Receiver<SignalReceiver>,
    ) -> String {
        let mut receiver = loop {
            select! {
                Some(outcome) = outcomes.recv() => self.dispatch(&outcome),
                receiver = &mut signals => match receiver {
                    Ok(receiver) => break receiver,
                    Err(_) => return STOPPED.to_owned(),
                },
            }
        };
        loop {
            select! {
                outcome = outcomes.recv() => match outcome {
                    Some(outcome) => self.dispatch(&outcome),
                    None => return STOPPED.to_owned(),
                },
                mut signals = receiver.next() => {
                    // Their introductions may still be in this queue.
                    for _ in 0..outcomes.len() {
                        outcomes.recv().await.inspect(|outcome| self.dispatch(outcome));
                    }
                    receiver.retain_current(&mut signals);
                    signals.into_iter().for_each(|signal| self.deliver(signal));
                }
            }
        }
    }

    fn deliver(&self, signal: RoutedSignal) {
        match signal {
            RoutedSignal::Neighbour(it) => self.outbox.dispatch(&[Effect::Signal(it)]),
            RoutedSignal::Member(it) => self.outbox.dispatch_member_signal(&it),
        }
    }

    fn dispatch(&self, outcome: &Applied) {
        counters::count(&outcome.notes, &self.metrics);
        for matched in &outcome.matches {
            self.metrics.matches.with_label_values(&[matched.as_str()]).inc();
        }
        dispatch_outcome(outcome, &self.outbox, &self.members);
    }
}
