//! Detects that the leader's process has exited, and ends its lease early.
//!
//! The connections of a process close when it exits, and its host refuses new connections, so every
//! voter knows at once. Only the failure of a host or of the network costs the whole lease. If a
//! single voter is refused, the other voters still honour their leases, and no election succeeds.

use std::{io::ErrorKind, time::Duration};

use openraft::{Raft, async_runtime::WatchReceiver};

use crate::{
    base::ids::InstanceId,
    cluster::{
        Cluster,
        identity::peers::{Peers, Reachability},
        liveness::{lease::LeaderLease, ticker::Ticker},
        membership::change::transfer::end_lease,
        replication::{
            network::MemberNetwork,
            proposer::WriteError,
            writer::{Leader, Router},
        },
    },
    storage::{StateMachine, raft_types::TypeConfig},
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct LeaderProbe<'a> {
    instance: InstanceId,
    raft: &'a Raft<TypeConfig, StateMachine>,
    router: &'a Router,
    network: &'a MemberNetwork,
    peers: &'a Peers,
    lease: &'a LeaderLease,
    ticker: Ticker,
}

impl<'a> LeaderProbe<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        let Cluster { instance, raft, router, network, handshaker, lease, ticker, .. } = cluster;
        let peers = handshaker.peers();
        Self { instance: *instance, raft, router, network, peers, lease, ticker: *ticker }
    }

    /// Runs until Raft stops.
    pub(crate) async fn run(self) -> Result<(), WriteError> {
        loop {
            self.peers.any_lost().await;
            while let Some(Leader { id, member, .. }) = self.router.leader()
                && id != self.instance
                && self.peers.reach(id) != Reachability::Reached
            {
                let vote = self.raft.metrics().borrow_watched().vote;
                let probed = self.network.probe_store(id, &member, PROBE_TIMEOUT).await;
                let is_gone =
                    probed.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused);
                // There may be a new leader by now, whose lease holds.
                if is_gone
                    && self.raft.metrics().borrow_watched().vote == vote
                    && vote.leader_id.node_id == id.0
                {
                    end_lease(self.raft, vote).await.map_err(WriteError::stopped)?;
                    self.lease.leader_is_gone();
                }
                // The dead leader's last messages may still be unread and renew the lease, so probe
                // again at the next tick.
                self.ticker.next().await;
            }
        }
    }
}
