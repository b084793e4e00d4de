//! How an empty instance learns the raft id that `cluster replace` gave it.
//!
//! Its configuration still names the old id, and may list only old ids of its peers, so it cannot
//! ask. But the leader dials its address under the new id. The instance then restarts under that
//! id, which the data directory records. That is as safe as an operator's `--node-id`: the
//! directory holds no vote, and the handshake still refuses an id that another store has used.

use std::{future::pending, path::Path, time::Duration};

use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::{
    base::{ids::InstanceId, log},
    cluster::{
        Cluster,
        tcp::{NodeName, RpcServer},
    },
    storage::DataDir,
};

const UNLOCK_TIMEOUT: Duration = Duration::from_secs(10);
const UNLOCK_POLL: Duration = Duration::from_millis(20);

/// Returns whether this instance has never voted or stored an entry.
fn is_empty(cluster: &Cluster) -> bool {
    let status = cluster.status();
    status.members.is_empty() && status.term == 0
}

/// Returns the name under which peers dial this instance. Without a server it never changes.
pub(super) fn subscribe(me: NodeName, server: Option<&mut RpcServer>) -> watch::Receiver<NodeName> {
    let (sender, assigned) = watch::channel(me);
    if let Some(server) = server {
        server.report_replacement(sender);
    }
    assigned
}

/// Waits for a new raft id that this instance can take.
pub(super) async fn new_id(
    assigned: &mut watch::Receiver<NodeName>,
    cluster: &Cluster,
) -> InstanceId {
    if assigned.changed().await.is_err() || !is_empty(cluster) {
        return pending().await;
    }
    let id = assigned.borrow().node;
    log::info!(id = id.0, "the cluster expects a replacement here; restarting under its id");
    id
}

/// Waits for the storage threads, which release the directory shortly after a stop. If they do
/// not, the next start reports the lock.
pub(super) async fn wait_for_unlock(data_dir: &Path) {
    let unlocked = async {
        while DataDir::is_locked(data_dir) {
            sleep(UNLOCK_POLL).await;
        }
    };
    let _ = timeout(UNLOCK_TIMEOUT, unlocked).await;
}
