//! Reports this instance's durable progress to every other member once a second. They remember it,
//! and so can detect if its disk is ever rolled back. The responses also show which members are
//! reachable.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use crate::{
    base::{ids::InstanceId, log},
    cluster::{
        Cluster,
        identity::handshaker::{Handshaker, Roster},
        replication::{network::MemberNetwork, proposer::WriteError},
    },
    storage::raft_types::Member,
    telemetry::metrics::Metrics,
};

const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Announcer<'a> {
    handshaker: &'a Handshaker,
    network: &'a MemberNetwork,
    metrics: &'a Metrics,
}

impl<'a> Announcer<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        let Cluster { handshaker, network, metrics, .. } = cluster;
        Self { handshaker, network, metrics }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(self) -> Result<(), WriteError> {
        loop {
            sleep(ANNOUNCE_INTERVAL).await;
            if self.handshaker.gate().is_open() {
                let members = self.handshaker.roster().borrow().clone();
                self.announce_to_all(members, RESPONSE_TIMEOUT).await;
            }
        }
    }

    /// Exchanges this instance's state with all the other `members`, concurrently.
    pub(super) async fn announce_to_all(&self, mut members: Roster, timeout: Duration) {
        members.remove(&self.handshaker.me());
        join_all(members.iter().map(|(id, member)| self.announce(*id, member, timeout))).await;
    }

    /// Sends this instance's state to a member, and verifies the state that it returns.
    async fn announce(&self, id: InstanceId, member: &Member, timeout: Duration) {
        let facts = self.handshaker.facts_for(id);
        self.handshaker.peers().expect_response(id);
        let response = self.network.ask(id, member, facts, timeout).await;
        self.handshaker.peers().connectivity().record_call(id, response.is_ok());
        match response {
            Ok(facts) => {
                if let Err(refusal) = self.handshaker.update_peer(id, &facts) {
                    self.metrics.raft_refused.with_label_values(&[refusal.as_str()]).inc();
                    self.network.forget(id);
                }
            }
            // The connection attempt has recorded why the member is unreachable.
            Err(error) => log::debug!(peer = id.0, %error, "no response"),
        }
    }
}
