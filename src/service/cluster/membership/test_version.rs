//! Test builds only: the RPC of the fictitious rules version 18. Once that version is in force,
//! every instance periodically has the leader write a mark, using a request that older versions
//! lack.

use std::time::Duration;

use tokio::time::sleep;

use crate::{
    base::ids::InstanceId,
    cluster::{
        Cluster,
        replication::{
            network::MemberNetwork,
            proposer::{EntryWriter as _, WriteError},
            writer::{LocalWriter, Router},
        },
    },
    registry::{Command, Mark, Registry, Rules},
    storage::RegistryView,
};

const MARK_INTERVAL: Duration = Duration::from_millis(200);
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct MarkWriter<'a> {
    instance: InstanceId,
    view: &'a RegistryView,
    router: &'a Router,
    local: &'a LocalWriter,
    network: &'a MemberNetwork,
}

impl<'a> MarkWriter<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        let Cluster { instance, view, router, local, network, .. } = cluster;
        Self { instance: *instance, view, router, local, network }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(self) -> Result<(), WriteError> {
        loop {
            sleep(MARK_INTERVAL).await;
            if self.view.read(Registry::rules) < Rules(18) {
                continue;
            }
            let mark = Mark { by: self.instance };
            let Some(leader) = self.router.find_leader(LEADER_TIMEOUT).await else { continue };
            if leader.id == self.instance {
                // A failure is ignored, because the loop writes another mark after `MARK_INTERVAL`.
                drop(self.local.write(None, vec![Command::Mark(mark)]).await);
            } else {
                self.network.mark(leader.id, &leader.member, mark, LEADER_TIMEOUT).await;
            }
        }
    }
}
