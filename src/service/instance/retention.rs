//! Replicates the `abandoned_retention` setting. It has a command of its own, because the stored
//! form of the registry's policy has no field for it.

use std::time::Duration;

use tokio::sync::watch;

use crate::{
    cluster::{Cluster, ClusterError},
    registry::{Command, Registry},
    server::Phase,
};

/// Writes the setting at the start and after each reload; the cluster takes the latest of any
/// instance. Returns why it ended.
pub(super) async fn replicate(
    cluster: Cluster,
    mut phase: watch::Receiver<Phase>,
    mut retention: watch::Receiver<Duration>,
) -> String {
    // Before that, the local registry may be behind.
    let _ = phase.wait_for(|phase| *phase >= Phase::Serving).await;
    // The replica has just caught up, so it shows whether the first write is needed. At a reload it
    // may lack another instance's write, so only the registry can tell.
    let mut replicated = Some(cluster.view().read(Registry::abandoned_retention_ms));
    loop {
        let wanted = retention.borrow_and_update().as_millis();
        let wanted = u64::try_from(wanted).expect("the key allows ten years at most");
        if replicated.take() != Some(wanted)
            && let Err(error) = write(&cluster, wanted).await
        {
            return error.to_string();
        }
        if retention.changed().await.is_err() {
            return "configuration reloading stopped unexpectedly".to_owned();
        }
    }
}

async fn write(cluster: &Cluster, ms: u64) -> Result<(), ClusterError> {
    let written = cluster.write_with_retry(Command::SetAbandonedRetention(ms)).await?;
    cluster.wait_applied(written.index).await
}
