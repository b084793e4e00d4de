//! Sends the leader's heartbeats. openraft's own tick is off, so that an idle instance wakes only
//! on the shared ticker.

use crate::cluster::{
    Cluster,
    liveness::ticker::Ticker,
    membership::local_member::{LocalMember, is_leader},
    replication::proposer::WriteError,
};

pub(crate) struct HeartbeatSender<'a> {
    member: LocalMember<'a>,
    ticker: Ticker,
}

impl<'a> HeartbeatSender<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        Self { member: cluster.local_member(), ticker: cluster.ticker }
    }

    /// Runs until Raft stops.
    pub(crate) async fn run(self) -> Result<(), WriteError> {
        let raft = self.member.raft;
        loop {
            self.ticker.next().await;
            if is_leader(raft) && self.member.members().len() > 1 {
                raft.trigger().heartbeat().await.map_err(WriteError::stopped)?;
            }
        }
    }
}
