//! Sends the leader's heartbeats. openraft's own tick is off, so that an idle instance wakes only
//! on the shared ticker.

use super::{
    Cluster,
    local_member::{LocalMember, is_leader},
};
use crate::cluster::{replication::proposer::WriteError, state::ticker::Ticker};

pub(super) struct HeartbeatSender<'a> {
    member: LocalMember<'a>,
    ticker: Ticker,
}

impl<'a> HeartbeatSender<'a> {
    pub(super) fn new(cluster: &'a Cluster) -> Self {
        Self { member: cluster.local_member(), ticker: cluster.ticker }
    }

    /// Runs until Raft stops.
    pub(super) async fn run(self) -> Result<(), WriteError> {
        let raft = self.member.raft;
        loop {
            self.ticker.next().await;
            if is_leader(raft) && self.member.members().len() > 1 {
                raft.trigger().heartbeat().await.map_err(WriteError::stopped)?;
            }
        }
    }
}
