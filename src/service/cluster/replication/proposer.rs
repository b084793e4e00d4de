//! Batches the commands of this instance's clients and of its HTTP API into raft entries, with
//! ordered, exactly-once retries.
//!
//! Commands accumulate while earlier batches are in flight. They are proposed as one entry when all
//! earlier batches are applied, or 5 ms after the previous batch. So a lone join is proposed at
//! once, concurrent commands share a sync, and distant instances keep several batches in flight.
//!
//! Batches are numbered, and the registry applies each number once, in order. The outcome of a
//! failed batch is unknown, so it and all later batches are retried under their original numbers.
//!
//! Each attempt omits the requests whose clients have disconnected. That is safe even if an earlier
//! attempt reached the log with such a request: the registry applies only the first entry with each
//! number, and the end of the session follows both. A batch that has become empty is still
//! proposed, because numbers have no gaps. A request that has reached a leader cannot be cancelled.
//!
//! A proposer serves one incarnation of its instance. Queued commands of earlier incarnations are
//! dropped: their sessions are closed, and the registry would ignore them.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesOrdered};
use tokio::{sync::mpsc, time::sleep};

use super::gather::gather;
use crate::{
    base::{
        clock,
        ids::{Incarnation, InstanceId},
        limits::{ENTRY_COMMANDS_MAX, PROPOSALS_IN_FLIGHT_MAX, TRANSFER_STEP_BYTES},
        log,
    },
    registry::{BatchId, Command, Verdict, queue::Queued},
    storage::{ErrorSource, StallGuard, StallMonitor},
    telemetry::metrics::Metrics,
};

pub(crate) use crate::cluster::rpc::WrittenEntry;

/// The minimum interval between batches while a batch is in flight. It is small beside the round
/// trip to a distant leader. Under CPU load it halves the number of entries, each of which costs
/// every instance a sync and several wake-ups.
const PACE: Duration = Duration::from_millis(5);

/// The most batches in flight if the next batch is large. Such batches are limited to one step of a
/// transfer, so more of them must be in flight to fill a fast line to a distant leader.
const LARGE_BATCHES_MAX: usize = 4 * PROPOSALS_IN_FLIGHT_MAX;

/// Returns how many of these commands go into the next entry, and whether their rooms' states make
/// that entry large. An entry travels and commits only as a whole, so it ends with the state that
/// reaches [`TRANSFER_STEP_BYTES`].
fn fitting(batch: &[Queued]) -> (usize, bool) {
    let mut bytes = 0;
    let last = batch.iter().position(|queued| {
        bytes += queued.command.state_bytes();
        bytes >= TRANSFER_STEP_BYTES
    });
    last.map_or((batch.len(), false), |last| (last + 1, true))
}

/// Returns how long a command may wait for another to share its entry, even on an idle instance.
fn batching_delay(command: &Command) -> Duration {
    if matches!(command, Command::ReportPath(_)) {
        // No client waits for a response to a path report.
        20 * PACE
    } else if matches!(command, Command::Leave { .. } | Command::Farewell(_)) {
        // Under a light load, a separate sync for each LEAVE would raise the cost of serving a node
        // by a quarter.
        PACE
    } else {
        Duration::ZERO
    }
}

/// A destination for commands: the Raft log, or a test double.
pub trait EntryWriter: Send + Sync + 'static {
    /// Writes one entry; returns once it is on a majority's disks and applied.
    fn write(
        &self,
        batch: Option<BatchId>,
        commands: Vec<Command>,
    ) -> BoxFuture<'static, Result<WrittenEntry, WriteError>>;

    /// Waits until this instance leads, or has just heard from the leader. By default, returns at
    /// once.
    fn led(&self) -> BoxFuture<'static, ()> {
        std::future::ready(()).boxed()
    }
}

/// Why a write was not confirmed.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The write failed for a temporary reason, such as a missing leader, a change of leader or a
    /// timeout. The outcome is unknown, and the write may be tried again.
    #[error("try again: {0}")]
    Again(String),
    /// Raft has stopped.
    #[error("raft has stopped: {0}")]
    Stopped(#[source] ErrorSource),
}

impl WriteError {
    /// Creates the error for a Raft that has stopped, with the cause.
    pub(in crate::cluster) fn stopped(why: impl Into<ErrorSource>) -> Self {
        Self::Stopped(why.into())
    }
}

/// Why the proposer ended.
#[derive(Debug, thiserror::Error)]
pub enum ProposerError {
    /// The registry has recorded a later incarnation of this instance.
    #[error("this incarnation of the instance has ended")]
    Over,
    /// Raft has stopped.
    #[error(transparent)]
    Stopped(#[from] WriteError),
}

/// Batches the commands of one incarnation of an instance.
pub struct Proposer<W> {
    writer: Arc<W>,
    instance: InstanceId,
    incarnation: Incarnation,
    metrics: Metrics,
    pulse: StallMonitor,
    /// Batches that are not known to be applied, the oldest first.
    unacknowledged: VecDeque<(BatchId, Arc<[Queued]>, StallGuard)>,
    /// The pending writes of these batches, in the same order. Each write also returns how many
    /// cancelled commands it omitted.
    in_flight: FuturesOrdered<BoxFuture<'static, (Result<WrittenEntry, WriteError>, usize)>>,
    last_number: u64,
    failures: u32,
}

impl<W> std::fmt::Debug for Proposer<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Proposer").field("unacknowledged", &self.unacknowledged.len()).finish()
    }
}

impl<W: EntryWriter> Proposer<W> {
    /// Creates a proposer for an incarnation. Batches count as pending in `pulse` until they are
    /// applied.
    pub fn new(
        writer: W,
        instance: InstanceId,
        incarnation: Incarnation,
        metrics: Metrics,
        pulse: StallMonitor,
    ) -> Self {
        Self {
            writer: Arc::new(writer),
            instance,
            incarnation,
            metrics,
            pulse,
            unacknowledged: VecDeque::new(),
            in_flight: FuturesOrdered::new(),
            last_number: 0,
            failures: 0,
        }
    }

    /// Proposes the commands from `queue`, until its senders are dropped and every batch is
    /// applied.
    ///
    /// # Errors
    /// If raft has stopped, or this incarnation has ended; the next incarnation's proposer then
    /// takes over the queue.
    pub async fn run(mut self, queue: &mut mpsc::Receiver<Queued>) -> Result<(), ProposerError> {
        let mut open = true;
        // The buffer is large enough for a full entry, so it is allocated once and reused.
        let mut batch = Vec::with_capacity(ENTRY_COMMANDS_MAX);
        let mut begun = clock::now();
        while open || !batch.is_empty() || !self.in_flight.is_empty() {
            let (count, is_large) = fitting(&batch);
            let window = if is_large { LARGE_BATCHES_MAX } else { PROPOSALS_IN_FLIGHT_MAX };
            let room = self.unacknowledged.len() < window;
            let pause = if is_large { Duration::ZERO } else { self.pause_before(&batch, begun) };
            if room && pause.is_zero() && !batch.is_empty() {
                self.propose(batch.drain(..count).collect());
            }
            let left = ENTRY_COMMANDS_MAX - batch.len();
            tokio::select! {
                // Results first, because they free the window for more batches.
                biased;
                Some((outcome, left_out)) = self.in_flight.next() => {
                    self.acknowledge(outcome, left_out).await?;
                }
                received = queue.recv_many(&mut batch, left), if open && left > 0 => {
                    open = received > 0;
                    if received == batch.len() {
                        begun = clock::now();
                    }
                    gather(queue, &mut batch, ENTRY_COMMANDS_MAX).await;
                    // Drop the commands of other incarnations, because the registry would attribute
                    // their sessions to this incarnation.
                    batch.retain(|queued| self.is_of_this_incarnation(&queued.command));
                }
                () = sleep(pause), if room && !batch.is_empty() => {}
            }
            self.metrics.raft_proposals_pending.set(self.unacknowledged.len() as i64);
        }
        Ok(())
    }

    /// Returns how much longer a batch should wait for more commands.
    fn pause_before(&self, batch: &[Queued], begun: clock::Instant) -> Duration {
        if batch.len() == ENTRY_COMMANDS_MAX {
            return Duration::ZERO;
        }
        let pace = self
            .unacknowledged
            .back()
            .map(|(.., stall_guard)| PACE.saturating_sub(stall_guard.elapsed()));
        let batching_delay = batch.iter().map(|queued| batching_delay(&queued.command)).min();
        pace.max(batching_delay.map(|it| it.saturating_sub(clock::now() - begun)))
            .unwrap_or_default()
    }

    fn is_of_this_incarnation(&self, command: &Command) -> bool {
        command.session().is_none_or(|session| session.incarnation == self.incarnation)
    }

    fn propose(&mut self, commands: Arc<[Queued]>) {
        self.last_number += 1;
        let (instance, incarnation) = (self.instance, self.incarnation);
        let batch = BatchId { instance, incarnation, number: self.last_number };
        self.submit(batch, Arc::clone(&commands));
        self.unacknowledged.push_back((batch, commands, self.pulse.begin()));
    }

    fn submit(&mut self, batch: BatchId, queued: Arc<[Queued]>) {
        let (writer, seconds) = (Arc::clone(&self.writer), self.metrics.commit_seconds.clone());
        let begun = clock::now();
        self.in_flight.push_back(
            async move {
                // Wait for a leader first, so that the requests of clients that disconnect
                // meanwhile are still omitted.
                writer.led().await;
                let wanted = queued.iter().filter(|queued| queued.begin_attempt());
                let now = clock::now();
                let commands: Vec<Command> = wanted.map(|queued| queued.to_proposed(now)).collect();
                let left_out = queued.len() - commands.len();
                let outcome = writer.write(Some(batch), commands).await;
                seconds.observe(clock::now().duration_since(begun).as_secs_f64());
                (outcome, left_out)
            }
            .boxed(),
        );
    }

    /// Handles the outcome of the oldest batch, and retries if it failed.
    async fn acknowledge(
        &mut self,
        outcome: Result<WrittenEntry, WriteError>,
        left_out: usize,
    ) -> Result<(), ProposerError> {
        let reason = match outcome.map(|written| (written.verdict, written.index)) {
            Ok((verdict @ (Verdict::Applied | Verdict::Duplicate), index)) => {
                if verdict == Verdict::Duplicate {
                    self.metrics.raft_duplicates.inc();
                } else {
                    self.metrics.requests_taken_back.inc_by(left_out as u64);
                }
                self.metrics.raft_proposals_committed.inc();
                if let Some((_, commands, stall_guard)) = self.unacknowledged.pop_front() {
                    commands.iter().for_each(|queued| queued.mark_committed(index));
                    self.pulse.took(stall_guard.elapsed());
                }
                self.failures = 0;
                return Ok(());
            }
            Ok((Verdict::Stale, _)) => return Err(ProposerError::Over),
            Err(error @ WriteError::Stopped(_)) => return Err(error.into()),
            Ok((Verdict::Early, _)) => "a batch before it is missing".to_owned(),
            Err(WriteError::Again(reason)) => reason,
        };
        self.retry(&reason).await;
        Ok(())
    }

    /// Proposes all unacknowledged batches again, in order, after a short backoff.
    async fn retry(&mut self, reason: &str) {
        let pause = Duration::from_millis(5 << self.failures.min(3));
        self.failures += 1;
        self.metrics.raft_proposals_retried.inc_by(self.unacknowledged.len() as u64);
        log::debug!(reason, batches = self.unacknowledged.len(), ?pause, "proposing again");
        // The writes that are dropped here may still commit. That is safe, because the registry
        // applies each batch number once, and in order.
        self.in_flight = FuturesOrdered::new();
        sleep(pause).await;
        let all = self.unacknowledged.iter().map(|(batch, queued, _)| (*batch, Arc::clone(queued)));
        for (batch, queued) in all.collect::<Vec<_>>() {
            self.submit(batch, queued);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{net::IpAddr, sync::Mutex};

    use super::*;
    use crate::{
        base::ids::{
            ChainName, HeadAddr, OrphanAddr, PeerId, RepairId, SessionId, Socket, Source, TailAddr,
            Timestamp,
        },
        registry::{Proposal, Registry, queue::Claim},
    };

    /// A fake log that loses entries or their acknowledgements, as `fault` decides for each write.
    #[derive(Clone)]
    struct Flaky {
        registry: Arc<Mutex<Registry>>,
        writes: Arc<Mutex<u64>>,
        fault: fn(u64) -> Fault,
    }

    enum Fault {
        None,
        EntryLost,
        AnswerLost,
    }

    impl EntryWriter for Flaky {
        fn write(
            &self,
            batch: Option<BatchId>,
            commands: Vec<Command>,
        ) -> BoxFuture<'static, Result<WrittenEntry, WriteError>> {
            let this = self.clone();
            async move {
                let mut writes = this.writes.lock().unwrap();
                *writes += 1;
                let fault = (this.fault)(*writes);
                let again = Err(WriteError::Again("no leader".to_owned()));
                if matches!(fault, Fault::EntryLost) {
                    return again;
                }
                let proposal = Proposal { at: Timestamp(0), batch, commands };
                let applied = this.registry.lock().unwrap().apply(&proposal);
                let written = WrittenEntry { index: *writes, verdict: applied.verdict };
                if matches!(fault, Fault::AnswerLost) { again } else { Ok(written) }
            }
            .boxed()
        }
    }

    /// Returns a flaky log in which the given incarnation of instance 1 has begun.
    fn flaky(life: u64, fault: fn(u64) -> Fault) -> (Flaky, InstanceId, Incarnation) {
        let writer = Flaky { registry: Arc::default(), writes: Arc::default(), fault };
        let (instance, incarnation) = (InstanceId(1), Incarnation(life));
        writer.registry.lock().unwrap().apply(&Proposal {
            at: Timestamp(0),
            batch: None,
            commands: vec![Command::Start { instance, incarnation }],
        });
        (writer, instance, incarnation)
    }

    fn add_peer(session: SessionId) -> Command {
        let source = IpAddr::from([10, 0, 0, 1]);
        let candidate = PeerId(session.connection as u32);
        let address = source.to_string();
        Command::AddPeer { session, source: Source::of(source), address, candidate }
    }

    /// Runs 1000 commands through a flaky log, and checks that each takes effect once. Returns the
    /// number of writes.
    async fn run(fault: fn(u64) -> Fault) -> u64 {
        let (writer, instance, incarnation) = flaky(1, fault);
        let (registry, writes) = (writer.registry.clone(), writer.writes.clone());
        let (sender, mut receiver) = mpsc::channel(16);
        let proposer =
            Proposer::new(writer, instance, incarnation, Metrics::new(), StallMonitor::default());
        let proposing = tokio::spawn(async move { proposer.run(&mut receiver).await });
        for number in 0..1000 {
            let session = SessionId { instance, incarnation, connection: number };
            sender.send(add_peer(session).into()).await.unwrap();
            let earlier = SessionId { incarnation: Incarnation(0), ..session };
            sender.send(Command::Disconnect { session: earlier }.into()).await.unwrap();
        }
        drop(sender);
        proposing.await.unwrap().unwrap();
        let registry = registry.lock().unwrap();
        assert_eq!(registry.totals().peers, 1000, "each command took effect once");
        let serials: Vec<_> = registry.dataset().records.iter().collect();
        assert!(serials.windows(2).all(|pair| pair[0].0 < pair[1].0));
        *writes.lock().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn only_path_and_leave_commands_wait_to_share_a_batch() {
        use crate::{
            base::ids::Part,
            registry::{PathReport, Serial},
        };
        let (sender, Flaky { writes, .. }) = started();
        let (instance, incarnation) = (InstanceId(1), Incarnation(1));
        let session = SessionId { instance, incarnation, connection: 1 };
        let path = Command::ReportPath(PathReport::new(session, Part::Tail, Serial(1), false));
        let leave = Command::Leave { session };
        for (command, millis, entries) in [
            (path.clone(), 1, 0),
            (leave.clone(), 1, 0),
            (add_peer(session), 1, 1),
            (leave, 7, 2),
            (path, 102, 3),
        ] {
            sender.send(command.into()).await.unwrap();
            sleep(Duration::from_millis(millis)).await;
            assert_eq!(*writes.lock().unwrap(), entries);
        }
    }

    /// Starts a proposer, and returns its queue and its log.
    fn started() -> (mpsc::Sender<Queued>, Flaky) {
        let (log, instance, incarnation) = flaky(1, |_| Fault::None);
        let (sender, mut receiver) = mpsc::channel(64);
        let (writer, pulse) = (log.clone(), StallMonitor::default());
        let proposer = Proposer::new(writer, instance, incarnation, Metrics::new(), pulse);
        tokio::spawn(async move { proposer.run(&mut receiver).await });
        (sender, log)
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_in_a_steady_stream_is_proposed_at_once() {
        let (sender, log) = started();
        for entries in 1..=1000 {
            sender.send(Command::Tick.into()).await.unwrap();
            sleep(Duration::from_millis(1)).await;
            assert_eq!(*log.writes.lock().unwrap(), entries);
        }
    }

    #[test]
    fn an_entry_ends_with_the_state_that_fills_a_step() {
        use crate::{
            base::room::StateBytes,
            registry::{BackEndAction, BackEndCommand, MemberAction, MemberCommand},
        };
        let (instance, incarnation) = (InstanceId(1), Incarnation(1));
        let session = SessionId { instance, incarnation, connection: 1 };
        for (size, expected) in [(0, (128, false)), (1024, (32, true)), (16 * 1024, (2, true))] {
            let data = StateBytes(vec![0; size].into());
            let order = BackEndAction::SetState { version: 1, data: data.clone() };
            let order = BackEndCommand::new(ChainName::default(), 1, order);
            let action = MemberAction::SetState { epoch: 1, version: 1, data };
            let request = MemberCommand::new(session, 1, action);
            for command in [Command::Room(Box::new(request)), Command::BackEnd(Box::new(order))] {
                let batch = Vec::from_iter((0..128).map(|_| command.clone().into()));
                assert_eq!(fitting(&batch), expected, "{size}");
            }
        }
    }

    /// The registry applies every command in a batch of the current incarnation. So a command of an
    /// earlier incarnation in that batch would add a client that has no session.
    #[tokio::test(start_paused = true)]
    async fn commands_of_other_incarnations_are_not_proposed() {
        let (writer, instance, incarnation) = flaky(2, |_| Fault::None);
        let (registry, writes) = (writer.registry.clone(), writer.writes.clone());
        let (sender, mut receiver) = mpsc::channel(64);
        let socket = |port: u16| Socket::parse(&format!("127.0.0.1:{port}")).unwrap();
        let connect = |life: u64, connection: u64| Command::Connect {
            session: SessionId { instance, incarnation: Incarnation(life), connection },
            source: Source::of(IpAddr::from([127, 0, 0, 1])),
            chain: ChainName::default(),
            head: HeadAddr(socket(2000 + connection as u16)),
            tail: TailAddr(socket(3000 + connection as u16)),
        };
        let of_life = |life: u64| {
            let session = SessionId { instance, incarnation: Incarnation(life), connection: 1 };
            [
                connect(life, 1),
                connect(life, 2),
                Command::Reconnect {
                    session,
                    source: Source::of(IpAddr::from([127, 0, 0, 1])),
                    id: RepairId("1".into()),
                    orphan: OrphanAddr(socket(4000)),
                },
                add_peer(session),
            ]
        };
        for stale in [of_life(0), of_life(1), of_life(3)].concat() {
            sender.send(stale.into()).await.unwrap();
        }
        let proposer = Proposer::new(
            writer.clone(),
            instance,
            incarnation,
            Metrics::new(),
            StallMonitor::default(),
        );
        drop(sender);
        proposer.run(&mut receiver).await.unwrap();
        let totals = registry.lock().unwrap().totals();
        assert_eq!((totals.clients, totals.repairs_pending, totals.peers), (0, 0, 0));
        assert_eq!(*writes.lock().unwrap(), 0, "nothing is left to write");
        // From a mixed queue, the proposer keeps the commands of its own incarnation and the
        // commands without a session.
        let (sender, mut receiver) = mpsc::channel(64);
        for command in [vec![connect(1, 1), connect(2, 2)], vec![Command::Tick]].concat() {
            sender.send(command.into()).await.unwrap();
        }
        drop(sender);
        let proposer =
            Proposer::new(writer, instance, incarnation, Metrics::new(), StallMonitor::default());
        proposer.run(&mut receiver).await.unwrap();
        assert_eq!(registry.lock().unwrap().totals().clients, 1);
        assert_eq!(*writes.lock().unwrap(), 1, "one entry for both that are left");
    }

    /// If a batch is proposed twice, the first copy that reaches the log is applied in full.
    #[tokio::test(start_paused = true)]
    async fn a_retried_batch_omits_cancelled_requests() {
        let first: [fn(u64) -> Fault; 2] = [
            |write| if write == 1 { Fault::EntryLost } else { Fault::None },
            |write| if write == 1 { Fault::AnswerLost } else { Fault::None },
        ];
        for (fault, kept) in first.into_iter().zip([1, 2]) {
            let (writer, instance, incarnation) = flaky(1, fault);
            let (registry, metrics) = (Arc::clone(&writer.registry), Metrics::new());
            let (sender, mut receiver) = mpsc::channel(16);
            let claims = [Claim::default(), Claim::default()];
            for (number, claim) in (0..).zip(&claims) {
                let command = add_peer(SessionId { instance, incarnation, connection: number });
                sender.send(claim.on(command)).await.unwrap();
            }
            drop(sender);
            let pulse = StallMonitor::default();
            let proposer = Proposer::new(writer, instance, incarnation, metrics.clone(), pulse);
            let [hangs_up, _stays] = claims;
            let hang_up = async {
                sleep(Duration::from_millis(1)).await;
                drop(hangs_up);
            };
            let (proposed, ()) = tokio::join!(proposer.run(&mut receiver), hang_up);
            proposed.unwrap();
            assert_eq!(registry.lock().unwrap().totals().peers, kept);
            assert_eq!(metrics.requests_taken_back.get(), 2 - kept);
            assert_eq!(metrics.raft_proposals_retried.get(), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn every_command_takes_effect_once_under_all_losses() {
        let clean = run(|_| Fault::None).await;
        assert!(clean < 1000, "a crowd shares entries: {clean}");
        run(|write| if write % 3 == 0 { Fault::EntryLost } else { Fault::None }).await;
        run(|write| if write % 3 == 0 { Fault::AnswerLost } else { Fault::None }).await;
        run(|write| match write % 5 {
            1 => Fault::EntryLost,
            3 => Fault::AnswerLost,
            _ => Fault::None,
        })
        .await;
    }
}
