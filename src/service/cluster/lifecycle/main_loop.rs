//! The main loop of an instance: join the cluster, begin an incarnation, propose the commands of
//! the clients until that incarnation ends, and begin the next.
//!
//! The service, the simulator and the cluster tests all run this loop. Every `select!` in it is
//! biased, so that a simulated seed replays.

use std::pin::pin;

use tokio::sync::{mpsc, watch};

use super::incarnation::{ActiveIncarnation, GIVEN_UP};
use crate::{
    base::ids::Incarnation,
    cluster::{
        Cluster, error::ClusterError, membership::bootstrap::Bootstrap,
        replication::proposer::ProposerError,
    },
    registry::{Policy, queue::Queued},
};

/// The client sessions of an instance, as far as its [`MainLoop`] controls them.
pub trait ClientSessions: Sync {
    /// An incarnation has begun, and new sessions belong to it.
    fn open(&self, incarnation: Incarnation);

    /// The incarnation has ended for this reason, so its sessions must be closed.
    fn close(&self, reason: &'static str);

    /// Closes the sessions that connected between two incarnations, so that their clients try
    /// another instance.
    fn disconnect_all(&self);

    /// Completes once the instance is shutting down.
    fn stopping(&self) -> impl Future<Output = ()> + Send;
}

/// Takes an instance through its incarnations. [`Cluster::run`] must run beside it.
#[derive(Debug)]
pub struct MainLoop<S> {
    cluster: Cluster,
    sessions: S,
    bootstrap: Bootstrap,
    policy: Policy,
    progress: watch::Sender<String>,
}

impl<S: ClientSessions> MainLoop<S> {
    /// Creates the loop. Before the first incarnation and between incarnations, `progress` tells
    /// operators what the instance is waiting for.
    pub fn new(
        cluster: Cluster,
        sessions: S,
        bootstrap: Bootstrap,
        policy: Policy,
        progress: watch::Sender<String>,
    ) -> Self {
        Self { cluster, sessions, bootstrap, policy, progress }
    }

    /// Runs until the senders of `queue` are dropped and all its commands are applied.
    ///
    /// # Errors
    /// If this instance cannot join the cluster or is fenced, or Raft stops.
    pub async fn run(self, mut queue: mpsc::Receiver<Queued>) -> Result<(), ClusterError> {
        tokio::select! {
            biased;
            reason = self.cluster.wait_fenced() => Err(reason.into()),
            served = self.join_and_serve(&mut queue) => served,
        }
    }

    async fn join_and_serve(&self, queue: &mut mpsc::Receiver<Queued>) -> Result<(), ClusterError> {
        tokio::select! {
            biased;
            // No session has been accepted yet, so a shutdown has nothing to wait for.
            () = self.sessions.stopping() => return Ok(()),
            joined = self.join() => joined?,
        }
        while let Some(active) = self.begin_incarnation(queue).await? {
            self.sessions.open(active.incarnation);
            self.progress.send_replace(String::new());
            let reason = tokio::select! {
                biased;
                // This branch is polled first, so that a busy proposer cannot delay it.
                reason = self.cluster.wait_incarnation_ended(active) => reason,
                ended = self.cluster.proposer(active.incarnation).run(queue) => match ended {
                    Ok(()) => return Ok(()),
                    Err(ProposerError::Over) => GIVEN_UP,
                    Err(ProposerError::Stopped(error)) => return Err(error.into()),
                },
            };
            // Report not ready: until the next incarnation begins, a new session would belong to
            // the old incarnation and get no response.
            self.progress.send_replace(match self.cluster.is_removed() {
                true => String::new(), // the cluster's own diagnosis says what to do
                false => format!("{reason}; it will serve again shortly"),
            });
            self.sessions.close(reason);
        }
        Ok(())
    }

    async fn join(&self) -> Result<(), ClusterError> {
        self.cluster.bootstrap(self.bootstrap.clone(), &self.progress).await?;
        // From here on the cluster's own diagnosis says what is missing.
        self.progress.send_replace(String::new());
        self.cluster.reconcile(&self.bootstrap, self.policy).await
    }

    /// Begins an incarnation. While this replica has diverged, or the instance has been removed or
    /// is shutting down, clients that send a request are disconnected so that they try another
    /// instance. Returns `None` if the senders of `queue` are dropped meanwhile.
    async fn begin_incarnation(
        &self,
        queue: &mut mpsc::Receiver<Queued>,
    ) -> Result<Option<ActiveIncarnation>, ClusterError> {
        let (mut divergence, mut fence) = (self.cluster.divergence(), self.cluster.fence_state());
        let mut beginning = pin!(self.cluster.begin_incarnation());
        let mut stopping = pin!(self.sessions.stopping());
        let mut is_stopping = false;
        loop {
            let rejects_clients = divergence.borrow_and_update().trouble().is_some()
                || fence.borrow_and_update().removed.is_some()
                || is_stopping;
            tokio::select! {
                biased;
                active = &mut beginning => return active.map(Some),
                _ = divergence.changed() => {}
                _ = fence.changed() => {}
                () = &mut stopping, if !is_stopping => is_stopping = true,
                request = queue.recv(), if rejects_clients => match request {
                    Some(_) => self.sessions.disconnect_all(),
                    None => return Ok(None),
                },
            }
        }
    }
}
