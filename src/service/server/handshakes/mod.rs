//! Paces handshakes, so that a rush of clients slows an instance down without collapsing it.
//!
//! A *handshake* is everything that a connection sends up to its first request: TLS, the WebSocket
//! upgrade and the request itself. It proceeds in *steps*, each of which reads and handles the
//! bytes that have arrived. A step can cost milliseconds, and shares its thread with Raft and the
//! established sessions. Thousands of steps in the runtime's queue would delay heartbeats until the
//! cluster elects another leader.
//!
//! So steps are admitted in *rounds*. Each round admits a few steps, and then yields until the
//! runtime has polled the sockets and run the other tasks that are ready. The size of a round
//! follows the duration of the previous round, so no rate has to be configured: handshakes get the
//! CPU time that all other work leaves over. A handshake asks for a step only when it has bytes to
//! read, so a stalled client holds up nobody. Without TLS, only the request itself is a step;
//! [`super::pacing`] has the points at which a session waits.

pub(super) mod queue;

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use tokio::{
    sync::{Notify, futures::Notified, mpsc, oneshot},
    task::yield_now,
    time::sleep,
};

use self::queue::HandshakeQueue;
use crate::{
    base::{clock, ids::Source, limits::ENTRY_COMMANDS_MAX, mutex, runtime},
    registry::queue::Queued,
    telemetry::metrics::Metrics,
};

/// The target duration of a round, in which a batch of handshake steps and all other ready tasks
/// run. A longer round halves the next batch. A commit passes through a dozen tasks, each of which
/// may have to wait for a round.
const ROUND_TARGET: Duration = Duration::from_millis(2);

/// The limits on the number of handshake steps in a round, that is, between two yields to the
/// runtime. The minimum keeps busy sessions from starving handshakes. The maximum is no more than
/// the listeners accept in a round, so that a backlog builds up in our queue, which is fair, and
/// not in the kernel's.
const ROUND_STEPS_MIN: usize = 2;
const ROUND_STEPS_MAX: usize = 16;

/// The number of handshake steps (a read and its processing) that an idle instance admits
/// immediately, before it begins to queue them.
const ROUND_STEPS_INITIAL: usize = 8;

/// Pacing stops once no handshake has asked to proceed for this many consecutive rounds. A round is
/// one yield to the runtime. Fewer rounds could stop the pacing while clients are still arriving: a
/// connection takes up to three rounds from the kernel's backlog to the pacer.
const IDLE_ROUNDS: u32 = 4;

/// After its first step (a read and its processing), a handshake has priority over new connections
/// for this many more steps; TLS with WebSocket needs four. A client that sends its bytes in more
/// pieces competes like a new connection for each further step.
const FOLLOWING_STEPS_MAX: u8 = 6;

/// The instance is *behind* once it has been busy with handshakes for this long. Clients begin to
/// give up after 400 ms.
pub(super) const BEHIND_AFTER: Duration = Duration::from_millis(300);

/// The most time that a single round (one yield to the runtime) counts towards [`BEHIND_AFTER`], so
/// that a pause of the whole process does not look like an overload.
const ROUND_COUNTED_MAX: Duration = Duration::from_millis(20);

/// With more commands waiting for the proposer, commits are the bottleneck, and further clients
/// would time out between HELLO and WELCOME. The pacer then pauses for [`COMMIT_BACKLOG_PAUSE`]
/// between batches of handshakes. It does not stop, because an instance without a quorum must still
/// redirect clients and serve TURN.
const COMMIT_BACKLOG_MAX: usize = 4 * ENTRY_COMMANDS_MAX;
const COMMIT_BACKLOG_PAUSE: Duration = Duration::from_millis(10);

/// Decides when each handshake may read and process its next bytes. All listeners of an instance
/// share one pacer.
#[derive(Debug)]
pub(super) struct HandshakePacer {
    state: Mutex<PacerState>,
    round_begun: Notify,
    /// The proposer's queue. The sender is weak, so that the proposer can exit once all sessions
    /// have ended.
    commands: mpsc::WeakSender<Queued>,
    metrics: Metrics,
}

#[derive(Debug)]
struct PacerState {
    /// How many more handshake steps may run immediately, without being queued. It is 0 while any
    /// handshake is queued.
    free_steps: usize,
    /// Set while handshakes are being paced. A task runs [`HandshakePacer::run_rounds`] meanwhile.
    busy: Option<BusyPeriod>,
    /// Whether, since the last [`HandshakePacer::take_was_behind`], pacing has lasted for
    /// `BEHIND_AFTER` or longer, or an instance-wide limit has evicted a connection.
    was_behind: bool,
    /// The handshakes that clients have abandoned since [`HandshakePacer::take_abandoned`].
    abandoned: usize,
}

#[derive(Debug)]
struct BusyPeriod {
    began: Instant,
    /// How long handshakes have been paced without a break. Each yield to the runtime adds at most
    /// [`ROUND_COUNTED_MAX`].
    length: Duration,
    round_steps: usize,
    idle_rounds: u32,
    /// Whether the queue has been full since it was last empty.
    was_full: bool,
    /// The waiting handshakes. Sending lets a handshake proceed, and dropping the sender closes its
    /// connection.
    queue: HandshakeQueue<oneshot::Sender<()>>,
}

impl HandshakePacer {
    pub(super) fn new(commands: mpsc::WeakSender<Queued>, metrics: Metrics) -> Self {
        let state = PacerState {
            free_steps: ROUND_STEPS_INITIAL,
            busy: None,
            was_behind: false,
            abandoned: 0,
        };
        Self { state: Mutex::new(state), round_begun: Notify::new(), commands, metrics }
    }

    /// Waits until a handshake may take its next step, which is to read and process the bytes that
    /// have arrived. Returns false if the handshake was dropped from a full queue instead.
    pub(super) async fn admit_step(self: &Arc<Self>, source: Source, steps_taken: u8) -> bool {
        let admitted = {
            let mut state = self.state();
            if state.free_steps > 0 {
                state.free_steps -= 1;
                return true;
            }
            let now = clock::now();
            let busy = state.busy.get_or_insert_with(|| {
                runtime::spawn(Arc::clone(self).run_rounds());
                BusyPeriod {
                    began: now,
                    length: Duration::ZERO,
                    round_steps: ROUND_STEPS_INITIAL,
                    idle_rounds: 0,
                    was_full: false,
                    queue: HandshakeQueue::default(),
                }
            });
            let (admit, admitted) = oneshot::channel();
            match steps_taken {
                1..=FOLLOWING_STEPS_MAX => busy.queue.push_begun(admit),
                _ => busy.queue.push_new(source, now - busy.began, admit),
            }
            admitted
        };
        admitted.await.is_ok()
    }

    /// Alternates between letting other tasks run and admitting a batch of queued handshakes, until
    /// no more handshakes arrive.
    async fn run_rounds(self: Arc<Self>) {
        loop {
            let began = clock::now();
            match self.commit_backlog() > COMMIT_BACKLOG_MAX {
                true => sleep(COMMIT_BACKLOG_PAUSE).await,
                false => yield_now().await,
            }
            if !self.begin_round(clock::now() - began) {
                return;
            }
            self.round_begun.notify_waiters();
        }
    }

    fn commit_backlog(&self) -> usize {
        self.commands.upgrade().map_or_default(|queue| queue.max_capacity() - queue.capacity())
    }

    /// Admits the next batch of handshake steps, whose size depends on how long the previous round
    /// took. Returns false, and stops the pacing, after `IDLE_ROUNDS` unused batches in a row.
    fn begin_round(&self, last_round: Duration) -> bool {
        let state = &mut *self.state();
        let busy = state.busy.as_mut().expect("only this function ends a busy period");
        let was_idle = state.free_steps == busy.round_steps;
        busy.idle_rounds = if was_idle { busy.idle_rounds + 1 } else { 0 };
        if busy.idle_rounds == IDLE_ROUNDS {
            state.busy = None;
            state.free_steps = ROUND_STEPS_INITIAL;
            return false;
        }
        busy.length += last_round.min(ROUND_COUNTED_MAX);
        state.was_behind |= busy.length >= BEHIND_AFTER;
        let steps =
            if last_round > ROUND_TARGET { busy.round_steps / 2 } else { busy.round_steps + 1 };
        busy.round_steps = steps.clamp(ROUND_STEPS_MIN, ROUND_STEPS_MAX);
        state.free_steps = busy.round_steps;
        while state.free_steps > 0
            && let Some(admit) = busy.queue.pop_first()
        {
            // Sending fails if the connection was evicted or has timed out meanwhile.
            if admit.send(()).is_ok() {
                state.free_steps -= 1;
            }
        }
        busy.was_full &= busy.queue.len() > 0;
        self.metrics.handshakes_waiting.set(busy.queue.len() as i64);
        true
    }

    /// Closes the excess handshakes of flooding sources until fewer than `limit` handshakes are
    /// waiting. Returns false if the queue stays full, because no source has more than its share.
    /// Exchanging one such client for another would gain nothing, and cost both a connection.
    pub(super) fn make_room(&self, limit: usize) -> bool {
        let Some(busy) = &mut self.state().busy else { return true };
        while busy.queue.len() >= limit {
            if busy.queue.pop_excess().is_none() {
                busy.was_full = true;
                return false;
            }
        }
        true
    }

    /// Returns whether many distinct sources have filled the queue. The listeners then shorten
    /// their backlog, so that the kernel drops the excess connections. That would be wrong in a
    /// flood from a few sources, because the kernel drops connections regardless of their source.
    pub(super) fn is_crowded(&self) -> bool {
        self.state().busy.as_ref().is_some_and(|busy| busy.was_full && !busy.queue.has_excess())
    }

    /// Returns the number of handshakes that are queued for their turn.
    pub(super) fn waiting(&self) -> usize {
        self.state().busy.as_ref().map_or_default(|busy| busy.queue.len())
    }

    /// Returns whether handshakes have been paced without a break for at least `BEHIND_AFTER`,
    /// which indicates that they arrive faster than the instance completes them.
    pub(super) fn is_behind(&self) -> bool {
        self.state().busy.as_ref().is_some_and(|busy| busy.length >= BEHIND_AFTER)
    }

    /// Records that a new connection has evicted another, because there was no room for both
    /// handshakes. That delays a returning member just as a lack of CPU time does.
    pub(super) fn note_eviction(&self) {
        self.state().was_behind = true;
    }

    /// Returns whether handshakes have overloaded the instance since the last call: either
    /// `is_behind` was true, or `note_eviction` was called.
    pub(super) fn take_was_behind(&self) -> bool {
        std::mem::take(&mut self.state().was_behind)
    }

    /// Records that a client has begun a handshake, and has gone before it read its WELCOME.
    pub(super) fn note_abandoned(&self) {
        self.state().abandoned += 1;
    }

    /// Returns the number of abandoned handshakes since the last call.
    pub(super) fn take_abandoned(&self) -> usize {
        std::mem::take(&mut self.state().abandoned)
    }

    /// Completes when the pacer admits its next batch of handshakes.
    pub(super) fn next_round(&self) -> Notified<'_> {
        self.round_begun.notified()
    }

    fn state(&self) -> MutexGuard<'_, PacerState> {
        mutex::lock(&self.state)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::{task::JoinSet, time::advance};

    use super::*;

    /// Starts 1,000 handshakes at once, from this many sources. Returns their pacer, their tasks
    /// and their steps so far.
    fn rush(sources: u32) -> (Arc<HandshakePacer>, JoinSet<bool>, Arc<AtomicUsize>) {
        let pacer = Arc::new(HandshakePacer::new(mpsc::channel(1).0.downgrade(), Metrics::new()));
        let steps = Arc::new(AtomicUsize::new(0));
        let handshakes = JoinSet::from_iter((0..1000).map(|number| {
            let source = Source::of((0xc612_0000 + number % sources).to_be_bytes().into());
            let (pacer, steps) = (Arc::clone(&pacer), Arc::clone(&steps));
            async move {
                let is_admitted = pacer.admit_step(source, 0).await;
                steps.fetch_add(is_admitted.into(), Ordering::Relaxed);
                is_admitted
            }
        }));
        (pacer, handshakes, steps)
    }

    #[tokio::test(start_paused = true)]
    async fn other_tasks_run_between_rounds_and_a_short_burst_is_no_overload() {
        let (pacer, _handshakes, steps) = rush(1);
        let other_task = tokio::spawn(async move {
            let mut seen = 0;
            while seen < 1000 {
                yield_now().await;
                let before = std::mem::replace(&mut seen, steps.load(Ordering::Relaxed));
                assert!(seen - before <= 2 * ROUND_STEPS_MAX, "{before} to {seen}");
            }
        });
        other_task.await.unwrap();
        assert!(!pacer.take_was_behind());
    }

    #[tokio::test(start_paused = true)]
    async fn slow_rounds_are_an_overload_in_which_the_excess_is_shed() {
        let (pacer, handshakes, steps) = rush(1);
        while !pacer.is_behind() {
            assert!(steps.load(Ordering::Relaxed) < 200, "slow rounds become small");
            advance(Duration::from_millis(10)).await;
        }
        let excess = pacer.waiting() - 100;
        assert!(pacer.make_room(101) && !pacer.is_crowded());
        let outcomes = handshakes.join_all().await;
        assert_eq!(outcomes.iter().filter(|is_admitted| !**is_admitted).count(), excess);
        sleep(Duration::from_secs(1)).await;
        assert!(!pacer.is_behind() && pacer.take_was_behind() && !pacer.take_was_behind());
    }

    #[tokio::test(start_paused = true)]
    async fn a_crowd_that_fills_the_queue_is_held_back_and_not_shed() {
        let (pacer, handshakes, _) = rush(1000);
        while pacer.waiting() < 200 {
            yield_now().await;
        }
        assert!(!pacer.make_room(100) && pacer.is_crowded());
        assert!(handshakes.join_all().await.into_iter().all(|is_admitted| is_admitted));
        assert!(pacer.make_room(100) && !pacer.is_crowded());
    }
}
