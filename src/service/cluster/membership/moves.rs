//! Records the address of a member that answers only at its address in the configured member list
//! ([`listed`](crate::cluster::identity::listed)).
//!
//! The leader records the other members. It cannot dial itself, so its followers report its own
//! address.

use std::{io, net::SocketAddr, time::Duration};

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::{sleep, timeout};

use crate::{
    base::{ids::InstanceId, log},
    cluster::{
        Cluster, identity::listed::ListedMembers, membership::change::Change,
        replication::proposer::WriteError,
    },
    storage::raft_types::Member,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// How many checks in a row must find a member only at its listed address. A single check could
/// fail at the recorded address just before the member starts to listen on both.
const CHECKS: usize = 3;

pub(crate) struct MoveRecorder<'a> {
    cluster: &'a Cluster,
    listed: &'a ListedMembers,
}

impl<'a> MoveRecorder<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        Self { cluster, listed: cluster.handshaker.peers().listed() }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(self) -> Result<(), WriteError> {
        loop {
            sleep(CHECK_INTERVAL).await;
            // An uncommitted address may be truncated, and the list is then needed again.
            let committed =
                self.cluster.raft.metrics().borrow_watched().committed_membership_config.clone();
            for (id, member) in committed.nodes() {
                self.listed.forget_if_recorded(InstanceId(*id), &member.raft_addr);
            }
            let mut others = self.cluster.members();
            others.remove(&self.cluster.instance);
            join_all(others.into_iter().map(|(id, member)| self.check(id, member))).await;
        }
    }

    /// Records a member's listed address, if the member has moved there.
    async fn check(&self, id: InstanceId, recorded: Member) {
        let Some(address) = self.listed.other_than(id, &recorded.raft_addr) else { return };
        let listed = Member { raft_addr: address, ..recorded.clone() };
        for _ in 0..CHECKS {
            if !self.cluster.is_reached(id) || !self.is_only_at(id, &listed, &recorded).await {
                return;
            }
            sleep(CHECK_INTERVAL).await;
        }
        let leader = self.cluster.raft.metrics().borrow_watched().current_leader.map(InstanceId);
        let is_my_task = leader == Some(self.cluster.instance) || leader == Some(id);
        if !is_my_task {
            return;
        }
        // An operator may have moved the member meanwhile, or in entries that this replica lacks.
        let is_current = matches!(timeout(PROBE_TIMEOUT, self.cluster.catch_up()).await, Ok(Ok(_)));
        let membership = self.cluster.raft.metrics().borrow_watched().membership_config.clone();
        if is_current && membership.membership().get_node(&id.0) == Some(&recorded) {
            match self.cluster.change(Change::Add { instance: id, member: listed }).await {
                Ok(done) => log::info!(peer = id.0, "following initial_cluster: {done}"),
                Err(error) => log::debug!(peer = id.0, %error, "cannot record the new address"),
            }
        }
    }

    /// Returns whether a member answers at its listed address, and not at its recorded address.
    async fn is_only_at(&self, id: InstanceId, listed: &Member, recorded: &Member) -> bool {
        let network = &self.cluster.network;
        let Err(error) = network.probe_store(id, recorded, PROBE_TIMEOUT).await else {
            self.listed.forget(id);
            return false;
        };
        // If the recorded name does not resolve, the DNS may be down, unless the listed address
        // needs it too. A stale list of IP addresses must not replace the names.
        let may_be_outage = error.kind() == io::ErrorKind::NotFound
            && listed.raft_addr.parse::<SocketAddr>().is_ok();
        !may_be_outage && network.probe_store(id, listed, PROBE_TIMEOUT).await.is_ok()
    }
}
