//! Paths of version 0.2.0 whose items have moved or were renamed.

use std::time::Duration;

use super::{change::Change, network::MemberNetwork, rpc::CallError};
use crate::{ids::InstanceId, raft::Member};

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
