//! [`ClusterError`]: the failures that end an instance's membership.

use super::identity::fenced::FenceReason;
use crate::{
    base::ids::InstanceId, cluster::replication::proposer::WriteError, storage::ErrorSource,
};

/// Why this instance cannot be a member.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// This instance is fenced: it must not continue with its data directory.
    #[error(transparent)]
    Turned(Box<FenceReason>),
    /// The configured member list names an instance of another cluster.
    #[error(
        "--initial-cluster names instance {id} ({address}), which was never a member of this \
         cluster: the list and the data directory belong to different clusters; use this \
         cluster's list (`EMNetChain cluster members`), or start that instance with an empty data \
         directory and add it (`EMNetChain cluster add`). To keep the data of a single server, \
         follow 'From one server to a cluster' (deploy/one-to-cluster.md)",
        id = id.0
    )]
    Stranger {
        /// The instance.
        id: InstanceId,
        /// Its address in the list.
        address: String,
    },
    /// The cluster could not be bootstrapped.
    #[error("cannot bootstrap the cluster: {0}")]
    Found(#[source] ErrorSource),
    /// Raft is not running.
    #[error("raft is not running: {0}")]
    Raft(#[source] ErrorSource),
    /// A command could not be written, because Raft has stopped.
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl From<FenceReason> for ClusterError {
    fn from(reason: FenceReason) -> Self {
        Self::Turned(Box::new(reason))
    }
}

impl ClusterError {
    pub(super) fn raft(source: impl Into<ErrorSource>) -> Self {
        Self::Raft(source.into())
    }

    /// Returns whether the cause is the data directory.
    pub fn refuses_data(&self) -> bool {
        matches!(self, Self::Turned(_) | Self::Stranger { .. })
    }

    /// Returns whether the data directory must never be used again. That has to be recorded: at the
    /// next start, the member that knows why may be down or have forgotten.
    pub fn condemns_data(&self) -> bool {
        let Self::Turned(reason) = self else { return false };
        // A copy that has lost nothing may be the one to keep, if both were started together.
        matches!(&**reason, FenceReason::RolledBack { held, remembered, .. }
            if held.is_behind(remembered))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fencing_and_a_foreign_member_list_refuse_the_data_directory() {
        let (id, address) = (InstanceId(9), String::new());
        let turned = FenceReason::Lost { me: id, by: id, recorded: None };
        for (error, expected) in [
            (turned.into(), true),
            (ClusterError::Stranger { id, address }, true),
            (ClusterError::Found("".into()), false),
            (ClusterError::raft(""), false),
        ] {
            assert_eq!(error.refuses_data(), expected, "{error}");
        }
    }
}
