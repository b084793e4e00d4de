//! Computes readiness for `/readyz` and the service manager: whether the instance can serve
//! clients, and if not, why.

use std::time::{Duration, Instant};

use prometheus::IntGauge;
use tokio::{sync::watch, task::JoinSet};

use crate::{
    base::{clock, log},
    cluster::{Cluster, status::rejoin::Rejoin},
    server::Phase,
    telemetry::metrics::Metrics,
};

/// The reason that a drained instance reports.
const DRAINED: &str = "an operator drained this instance (`EMNetChain cluster drain`), so it \
                       accepts no new clients: restart it to return it to service";

/// How long a start may take before the reason for the delay is logged as a warning.
const NORMAL_START: Duration = Duration::from_secs(5);

/// Whether the instance can serve clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// It cannot; the reason is a lower-case clause.
    NotReady(String),
    /// It can.
    Ready,
}

/// Derives [`Readiness`] from the state of the cluster and the lifecycle phase.
#[derive(Debug)]
pub struct ReadinessMonitor {
    cluster: Cluster,
    phase: watch::Receiver<Phase>,
    progress: watch::Receiver<String>,
    /// When a leader was first seen during startup.
    led_since: Option<Instant>,
    rejoin: Rejoin,
    /// Whether the instance can serve its clients, which it can before it has fully rejoined.
    serving: watch::Sender<bool>,
}

impl ReadinessMonitor {
    /// Creates a monitor; `progress` describes what startup is waiting for.
    pub fn new(
        cluster: &Cluster,
        phase: &watch::Receiver<Phase>,
        progress: watch::Receiver<String>,
    ) -> Self {
        let (cluster, phase) = (cluster.clone(), phase.clone());
        let (led_since, rejoin, serving) = Default::default();
        Self { cluster, phase, progress, led_since, rejoin, serving }
    }

    /// Subscribes to whether the instance can serve its clients. That differs from readiness only
    /// while an instance that has returned could not yet replace another instance in the quorum.
    pub(crate) fn serving(&self) -> watch::Receiver<bool> {
        self.serving.subscribe()
    }

    /// Spawns a task that keeps the returned channel and `emnetchain_ready` up to date.
    pub fn begin(
        mut self,
        metrics: &Metrics,
        tasks: &mut JoinSet<String>,
    ) -> watch::Receiver<Readiness> {
        let (readiness, watch) = watch::channel(self.evaluate());
        tasks.spawn(self.publish(readiness, metrics.ready.clone()));
        watch
    }

    async fn publish(mut self, readiness: watch::Sender<Readiness>, ready: IntGauge) -> String {
        let mut logged = None;
        let mut outage = OutageTimer::default();
        let slow_from = clock::now() + NORMAL_START;
        loop {
            let now = self.evaluate();
            ready.set(i64::from(now == Readiness::Ready));
            // Every instance is unready while it starts and stops, so that is no cause for alarm.
            let phase = *self.phase.borrow();
            let is_expected =
                phase >= Phase::Draining || (phase == Phase::Starting && clock::now() < slow_from);
            let cause = match &now {
                Readiness::NotReady(why) => Some((without_figures(why), is_expected)),
                Readiness::Ready => None,
            };
            if let Readiness::NotReady(why) = &now
                && cause != logged
            {
                match is_expected {
                    true => log::info!("not ready: {why}"),
                    false => log::warn!("not ready: {why}"),
                }
            }
            logged = cause;
            outage.observe(&now);
            readiness.send_if_modified(|shown| {
                let is_new = *shown != now;
                *shown = now;
                is_new
            });
            tokio::select! {
                changed = self.phase.changed() => if changed.is_err() {
                    return "the instance has stopped".to_owned();
                },
                () = self.cluster.ticker().next() => {}
            }
        }
    }

    /// Returns what startup is waiting for.
    fn starting(&mut self) -> String {
        let progress = self.progress.borrow().clone();
        let trouble =
            if progress.is_empty() { self.cluster.unready_reason() } else { Some(progress) };
        let trouble = trouble.or_else(|| self.cluster.replication_lag());
        if let Some(why) = trouble.or_else(|| self.cluster.blocked_upgrade_reason()) {
            self.led_since = None;
            return why;
        }
        let now = clock::now();
        let waited = now.saturating_duration_since(*self.led_since.get_or_insert(now));
        self.cluster
            .write_delay_reason(waited)
            .unwrap_or_else(|| "startup is almost complete".to_owned())
    }

    fn evaluate(&mut self) -> Readiness {
        let phase = *self.phase.borrow();
        let service = self.evaluate_service(phase);
        let is_serving = service == Readiness::Ready;
        self.serving.send_if_modified(|shown| std::mem::replace(shown, is_serving) != is_serving);
        let rejoining = (phase > Phase::Starting).then(|| self.rejoin.check(&self.cluster));
        rejoining.flatten().filter(|_| is_serving).map_or(service, Readiness::NotReady)
    }

    fn evaluate_service(&mut self, phase: Phase) -> Readiness {
        if phase >= Phase::Draining {
            return Readiness::NotReady("it is being stopped".to_owned());
        }
        let cause = self.cause(phase);
        let with_faults = |why| [vec![why], self.cluster.peer_faults()].concat().join("; ");
        match (cause.map(with_faults), phase == Phase::Drained) {
            (None, false) => Readiness::Ready,
            (None, true) => Readiness::NotReady(DRAINED.to_owned()),
            (Some(why), false) => Readiness::NotReady(why),
            // Report both: the operator may be waiting for the other cause to clear.
            (Some(why), true) => Readiness::NotReady(format!("{DRAINED}; also, {why}")),
        }
    }

    /// Returns why this instance cannot serve clients, regardless of draining.
    fn cause(&mut self, phase: Phase) -> Option<String> {
        let divergence = self.cluster.divergence().borrow().trouble();
        if divergence.is_some() {
            return divergence;
        }
        let busy = self.cluster.disk_stall().or_else(|| self.cluster.incoming_snapshot());
        if phase == Phase::Starting {
            return Some(busy.unwrap_or_else(|| self.starting()));
        }
        let between = || Some(self.progress.borrow().clone()).filter(|why| !why.is_empty());
        let trouble = busy.or_else(|| self.cluster.unready_reason());
        let trouble = trouble.or_else(|| self.cluster.replication_lag());
        trouble.or_else(|| self.cluster.proposal_stall()).or_else(between)
    }
}

/// Logs the end of each period without readiness, so that "not ready" is never the log's last word
/// about an instance that serves.
#[derive(Default)]
struct OutageTimer {
    since: Option<Instant>,
    has_been_ready: bool,
}

impl OutageTimer {
    fn observe(&mut self, readiness: &Readiness) {
        if *readiness != Readiness::Ready {
            self.since.get_or_insert_with(clock::now);
            return;
        }
        if let Some(since) = self.since.take() {
            let seconds = clock::now().saturating_duration_since(since).as_secs_f64();
            match self.has_been_ready {
                true => log::info!("ready again after an outage of {seconds:.1} s"),
                false => log::info!("ready after {seconds:.1} s"),
            }
        }
        self.has_been_ready = true;
    }
}

/// Strips running figures such as `3 s`, so that an unchanged cause is not logged every second.
fn without_figures(why: &str) -> String {
    let words: Vec<&str> = why.split(' ').collect();
    let is_number = |word: &str| word.bytes().all(|byte| byte.is_ascii_digit());
    let is_unit = |word: &&str| ["s", "%", "entries"].contains(word);
    let counts = |at: usize| is_number(words[at]) && words.get(at + 1).is_some_and(is_unit);
    (0..words.len()).filter(|at| !counts(*at)).map(|at| words[at]).collect()
}
