//! Paths of earlier releases whose items have moved or were renamed.

use std::time::Duration;

use super::{membership::change::Change, replication::network::MemberNetwork, rpc::CallError};
use crate::{base::ids::InstanceId, storage::raft_types::Member};

pub use super::{
    handshake::{handshaker as greeter, peers, verified as greeted},
    membership::{change, upgrade},
    node::{
        admin, backup, bootstrap as found, consistency as compare, election, incarnation as lives,
        watchdog,
    },
    replication::{housekeeping as keeper, network, proposer, writer},
    rpc::transport,
    state::{
        divergence as accord, fenced as turned, gate, lease as contact, log_clock as clock,
        progress, ticker as looks, timeouts as patience,
    },
};

impl MemberNetwork {
    /// Has the leader change the cluster, by [`Self::ask`]; returns what it says about it.
    ///
    /// # Errors
    /// If the change is not made, or it is not known whether it is.
    pub async fn change(
        &self,
        leader: InstanceId,
        member: &Member,
        change: Change,
        within: Duration,
    ) -> Result<String, CallError> {
        self.ask(leader, member, change, within).await
    }
}
