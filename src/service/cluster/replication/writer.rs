//! Writes entries to the raft log: [`LocalWriter`] on this instance if it is the leader, [`Router`]
//! on whichever instance leads.
//!
//! Neither retries. The outcome of a failed write is unknown, and only a numbered batch is safe to
//! retry. No write keeps waiting for a leader that has been replaced.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use openraft::{
    Instant as _, Raft, ServerState, async_runtime::WatchReceiver, errors::RaftError,
    metrics::RaftServerMetrics, type_config::alias::WatchReceiverOf,
};
use tokio::time::timeout;

use super::{
    leader_state::LeaderState,
    log_clock::LogClock,
    network::MemberNetwork,
    proposer::{EntryWriter, WriteError, WrittenEntry},
};
use crate::{
    base::ids::{InstanceId, Timestamp},
    cluster::liveness::{
        lease::{CUT_OFF_AFTER, LeaderLease},
        stalls::ReplicationStalls,
    },
    registry::{BatchId, Command, Proposal, Registry, Rules},
    storage::{
        RegistryView, StateMachine,
        raft_types::{Member, TypeConfig},
    },
};

/// Proposals are held back once the leader has been silent for this long, which is three
/// heartbeats.
const HEARD_WITHIN: Duration = Duration::from_millis(300);

/// How long a write waits for a leader to be known.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a write that failed at the leader waits for a new leader before it returns the error.
const FAILED_PAUSE: Duration = Duration::from_millis(100);

/// Writes entries to raft, stamped with log time, if this instance leads.
#[derive(Clone)]
pub struct LocalWriter(Arc<Local>);

struct Local {
    raft: Raft<TypeConfig, StateMachine>,
    clock: LogClock,
    view: RegistryView,
    state: Arc<LeaderState>,
}

impl std::fmt::Debug for LocalWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LocalWriter")
    }
}

impl LocalWriter {
    /// Creates a writer to this instance's raft.
    pub fn new(raft: Raft<TypeConfig, StateMachine>, view: RegistryView) -> Self {
        Self(Arc::new(Local { raft, clock: LogClock::default(), view, state: Arc::default() }))
    }

    pub(in crate::cluster) fn state(&self) -> &Arc<LeaderState> {
        &self.0.state
    }

    /// Returns for how long replication has stalled.
    pub(in crate::cluster) fn stalls(&self) -> &ReplicationStalls {
        &self.0.state.stalls
    }

    /// Advances the log clock, and stops it while this leader cannot commit; see
    /// [`LogClock::look`].
    pub(in crate::cluster) fn count_time(&self) {
        // A leader whose heartbeats are answered may still commit nothing, or only very late.
        let is_stalled = self.stalls().of_commit() > CUT_OFF_AFTER;
        let is_cut_off = {
            let states = self.0.raft.metrics();
            let now = states.borrow_watched();
            now.state == ServerState::Leader
                && now.membership_config.membership().voter_ids().any(|id| id != now.id)
                && (is_stalled
                    || now.last_quorum_acked.is_none_or(|at| at.elapsed() > CUT_OFF_AFTER))
        };
        self.0.clock.set_cut_off(is_cut_off);
    }

    /// Log time now, if this instance leads.
    pub fn log_time(&self) -> Option<Timestamp> {
        let term = {
            let states = self.0.raft.metrics();
            let now = states.borrow_watched();
            (now.state == ServerState::Leader).then_some(now.current_term)?
        };
        let view = &self.0.view;
        Some(self.0.clock.now(term, || view.read(|registry| registry.now())))
    }

    /// Returns whether all entries of earlier terms are applied, and none is stamped after `at`.
    fn has_caught_up(&self, at: Timestamp) -> bool {
        let has_applied_own_term = {
            let states = self.0.raft.metrics();
            let now = states.borrow_watched();
            now.last_applied.as_ref().is_some_and(|last| last.leader_id.term == now.current_term)
        };
        has_applied_own_term && at >= self.0.view.read(Registry::now)
    }
}

impl EntryWriter for LocalWriter {
    fn write(
        &self,
        batch: Option<BatchId>,
        mut commands: Vec<Command>,
    ) -> BoxFuture<'static, Result<WrittenEntry, WriteError>> {
        let this = self.clone();
        async move {
            // Refuse a command of newer rules, because members of older releases could not decode
            // its entry.
            let needed = commands.iter().map(Command::rules).max().unwrap_or(Rules::FIRST);
            if needed > this.0.view.read(Registry::rules) {
                let why = format!("rules version {} is not in force yet", needed.0);
                return Err(WriteError::Again(why));
            }
            if this.0.state.are_writes_paused() {
                return Err(WriteError::Again("the leadership is being transferred".to_owned()));
            }
            // The leader stamps the time, so that no clock of another instance moves a deadline.
            let Some(at) = this.log_time() else {
                return Err(WriteError::Again("this instance is not the leader".to_owned()));
            };
            let age_max_ms = this.0.clock.age_max_ms(at, || this.has_caught_up(at));
            for command in &mut commands {
                if let Command::Late(request) = command {
                    request.limit_age(age_max_ms);
                }
            }
            match this.0.raft.client_write(Proposal { at, batch, commands }).await {
                Ok(written) => {
                    Ok(WrittenEntry { index: written.log_id.index, verdict: written.data })
                }
                Err(RaftError::APIError(error)) => Err(WriteError::Again(error.to_string())),
                Err(RaftError::Fatal(error)) => Err(WriteError::stopped(error)),
            }
        }
        .boxed()
    }
}

/// Sends each write to the current leader, which may be this instance.
#[derive(Clone, Debug)]
pub struct Router {
    local: LocalWriter,
    network: MemberNetwork,
    contact: LeaderLease,
}

/// The leader of a term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cluster) struct Leader {
    term: u64,
    pub(in crate::cluster) id: InstanceId,
    pub(in crate::cluster) member: Member,
}

type ServerStates = WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>;

/// Returns the leader according to these Raft metrics.
fn leader_in(states: &RaftServerMetrics<TypeConfig>) -> Option<Leader> {
    let id = states.current_leader?;
    let member = states.membership_config.membership().get_node(&id)?.clone();
    Some(Leader { term: states.vote.leader_id.term, id: InstanceId(id), member })
}

impl Router {
    /// Creates a router that writes with `local` while this instance leads. `contact` tracks the
    /// lease of any other leader.
    pub fn new(local: LocalWriter, network: MemberNetwork, contact: LeaderLease) -> Self {
        Self { local, network, contact }
    }

    /// Returns the leader, as far as this instance knows.
    pub(in crate::cluster) fn leader(&self) -> Option<Leader> {
        leader_in(&self.states().borrow_watched())
    }

    /// Subscribes to the Raft metrics that identify the leader. The full metrics change with each
    /// entry, and would wake every write that waits for a change of leader.
    fn states(&self) -> ServerStates {
        self.local.0.raft.server_metrics()
    }

    /// Waits up to `within` for a leader.
    pub(in crate::cluster) async fn find_leader(&self, within: Duration) -> Option<Leader> {
        timeout(within, self.any_leader()).await.ok().flatten()
    }

    /// Waits for a leader; `None` if raft has stopped.
    async fn any_leader(&self) -> Option<Leader> {
        let mut states = self.states();
        loop {
            if let Some(leader) = leader_in(&states.borrow_and_update()) {
                return Some(leader);
            }
            states.changed().await.ok()?;
        }
    }

    /// Waits until `leader` is no longer the known leader, its term, address or store has changed,
    /// or Raft has stopped.
    pub(in crate::cluster) async fn replaced(&self, leader: &Leader) {
        let mut states = self.states();
        while leader_in(&states.borrow_and_update()).as_ref() == Some(leader)
            && states.changed().await.is_ok()
        {}
    }

    async fn write_at_leader(
        self,
        batch: Option<BatchId>,
        commands: Vec<Command>,
    ) -> Result<WrittenEntry, WriteError> {
        let Some(leader) = self.find_leader(LEADER_TIMEOUT).await else {
            return Err(WriteError::Again("no instance leads".to_owned()));
        };
        // Only the current leader can confirm the write; a replaced leader may never respond.
        let writing = async {
            if leader.id.0 == *self.local.0.raft.node_id() {
                return self.local.write(batch, commands).await;
            }
            let Leader { id, member, .. } = &leader;
            self.network.forward(*id, member, batch, commands).await
        };
        let replaced = self.replaced(&leader);
        tokio::pin!(replaced);
        tokio::select! {
            biased;
            written = writing => {
                if matches!(written, Err(WriteError::Again(_))) {
                    // The leader may be gone, so wait briefly for a new leader before the caller
                    // retries.
                    let _ = timeout(FAILED_PAUSE, replaced).await;
                }
                written
            }
            () = &mut replaced => {
                Err(WriteError::Again("the leader was replaced".to_owned()))
            }
        }
    }
}

impl EntryWriter for Router {
    fn write(
        &self,
        batch: Option<BatchId>,
        commands: Vec<Command>,
    ) -> BoxFuture<'static, Result<WrittenEntry, WriteError>> {
        self.clone().write_at_leader(batch, commands).boxed()
    }

    fn led(&self) -> BoxFuture<'static, ()> {
        let this = self.clone();
        async move {
            // Raft still names a leader that has stopped responding, so also wait to hear from it.
            // Otherwise a request might arrive much later, after its clients have retried
            // elsewhere.
            let known = this.any_leader().await;
            if known.is_some_and(|leader| leader.id.0 != *this.local.0.raft.node_id()) {
                this.contact.heard_within(HEARD_WITHIN).await;
            }
        }
        .boxed()
    }
}
