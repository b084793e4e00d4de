//! The sessions of this instance, and the way effects take to them. A session belongs to the life
//! of the instance in which it began; when a life is over, its sessions are closed.
//!
//! One dispatcher task hands the registry's effects over in order, and each message is written
//! before the next effect is looked at. So of one link the head's message is on the wire
//! before the tail's, if both clients are connected here.

use std::sync::{
    Arc, Mutex, MutexGuard,
    atomic::{AtomicBool, AtomicU32, Ordering},
};

use tokio::sync::Notify;

use super::{
    Rejection,
    connection::{Line, Order},
    counters::count_news,
    encode,
};
use crate::{
    base::ids::{Incarnation, InstanceId, SessionId},
    net::sequence_map::SequenceMap,
    registry::{Effect, Message, Notification, Rules},
    telemetry::metrics::Metrics,
};

/// Carries effects out for the sessions of one instance.
#[derive(Debug)]
pub struct Outbox {
    instance: InstanceId,
    metrics: Metrics,
    sessions: Mutex<Sessions>,
    /// Whether the instance has reached no leader for a while.
    is_deaf: AtomicBool,
    deaf_changed: Notify,
    /// The rules version in force, or an older one.
    rules: AtomicU32,
}

#[derive(Debug, Default)]
struct Sessions {
    life: Incarnation,
    /// By the numbers of their connections, each with the life in which it began.
    lines: SequenceMap<(Incarnation, Arc<Line>)>,
}

impl Outbox {
    /// Creates an outbox without sessions, before the first life.
    pub fn new(instance: InstanceId, metrics: Metrics) -> Self {
        let (is_deaf, deaf_changed) = (AtomicBool::new(false), Notify::new());
        let rules = AtomicU32::new(Rules::FIRST.0);
        Self { instance, metrics, sessions: Mutex::default(), is_deaf, deaf_changed, rules }
    }

    /// Records the rules in force. Sessions propose no command of newer ones, which the leader
    /// would refuse together with its whole batch.
    pub fn set_rules(&self, rules: Rules) {
        self.rules.store(rules.0, Ordering::Relaxed);
    }

    /// Notes whether the instance can have no request answered. Clients that stay are sent to
    /// another one.
    pub fn set_deaf(&self, is_deaf: bool) {
        self.is_deaf.store(is_deaf, Ordering::Relaxed);
        self.deaf_changed.notify_waiters();
    }

    /// Waits until the instance can have no request answered.
    pub(super) async fn unavailable(&self) {
        loop {
            let changed = self.deaf_changed.notified();
            if self.is_deaf.load(Ordering::Relaxed) {
                return;
            }
            changed.await;
        }
    }

    /// A new life begins: sessions are of it from now on, and those of the last one are closed.
    pub fn begin(&self, life: Incarnation) {
        self.lock().life = life;
        self.stop_all();
    }

    /// Carries out what concerns sessions of this outbox, in order, and drops the rest. Never
    /// waits: what a slow reader's socket does not take is left to its session's task.
    pub fn dispatch(&self, effects: &[Effect]) {
        for effect in effects {
            let Some(line) = self.line(effect.session()) else { continue };
            tracing::trace!(request = %effect.session(), ?effect, "answers");
            match effect {
                Effect::Tell { message, then, .. } => {
                    if let Message::News(news) = message {
                        count_news(&self.metrics, news);
                    }
                    let told = match message {
                        Message::Link { .. } | Message::Repair { .. } => {
                            line.tell(&encode(message), *then)
                        }
                        Message::PeerAdded { .. } | Message::PeerFound { .. } => {
                            line.answer(&encode(message), true)
                        }
                        Message::PeerFailed => line.answer(&encode(message), false),
                        Message::News(Notification::Welcome { .. }) => {
                            line.answer(&encode(message), true)
                        }
                        Message::News(_) => line.tell(&encode(message), *then),
                    };
                    if told.is_err() {
                        Rejection::SlowReader.count(&self.metrics);
                    }
                }
                Effect::Release { why, .. } => line.order(Order::Release(*why)),
                Effect::Refuse { why, .. } => {
                    tracing::debug!(request = %effect.session(), ?why, "refused");
                    Rejection::Refused(*why).count(&self.metrics);
                    line.order(Order::Refused(*why));
                }
            }
        }
    }

    /// Returns the number of sessions.
    pub fn sessions(&self) -> usize {
        self.lock().lines.len()
    }

    /// Tells every session to close; their asks stay in the registry, because the clients will
    /// knock on another instance.
    pub fn stop_all(&self) {
        let lines: Vec<_> =
            self.lock().lines.iter().map(|(_, (_, line))| Arc::clone(line)).collect();
        lines.iter().for_each(|line| line.order(Order::Stop));
    }

    /// Enters a connection; it leaves when the seat is dropped.
    pub(super) fn enter(self: &Arc<Self>, line: &Arc<Line>) -> Seat {
        let mut sessions = self.lock();
        let (instance, incarnation) = (self.instance, sessions.life);
        let connection = sessions.lines.push((incarnation, Arc::clone(line)));
        Seat { outbox: Arc::clone(self), session: SessionId { instance, incarnation, connection } }
    }

    fn line(&self, session: SessionId) -> Option<Arc<Line>> {
        if session.instance != self.instance {
            return None;
        }
        // An earlier process gave out the same numbers, and its entries may be applied only now.
        let (life, line) = self.lock().lines.get(session.connection).cloned()?;
        (life == session.incarnation).then_some(line)
    }

    fn lock(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().expect("no task panics while holding it")
    }
}

/// A connection's place in the outbox.
#[derive(Debug)]
pub(super) struct Seat {
    outbox: Arc<Outbox>,
    session: SessionId,
}

impl Seat {
    pub(super) fn session(&self) -> SessionId {
        self.session
    }

    pub(super) fn rules(&self) -> Rules {
        Rules(self.outbox.rules.load(Ordering::Relaxed))
    }

    /// Returns whether the instance can have no request answered.
    pub(super) fn is_deaf(&self) -> bool {
        self.outbox.is_deaf.load(Ordering::Relaxed)
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.outbox.lock().lines.remove(self.session.connection);
    }
}
