//! Small background tasks of an instance. None is meant to return: one that does returns the
//! reason, and the supervisor ends the instance.

use std::{path::PathBuf, sync::Arc};

use futures_util::FutureExt as _;
use tokio::{sync::watch, task::JoinSet, time::timeout};

use super::exit::error_chain;
use crate::{
    base::limits::SESSION_READY_TIMEOUT,
    cluster::{Cluster, service::Service, tcp::RpcServer},
    config::Config,
    ops::{
        gauges,
        http::{HttpServer, HttpSources},
    },
    server::Outbox,
    storage::fault,
    telemetry::metrics::Metrics,
};

/// Spawns the cluster's background loops, and the RPC server if there is one.
pub(super) fn run_cluster(
    background: &mut JoinSet<String>,
    cluster: &Cluster,
    server: Option<RpcServer>,
    service: Service,
) {
    let running = Box::pin(cluster.clone().run());
    background.spawn(async { running.await.expect_err("it runs until raft stops").to_string() });
    if let Some(server) = server {
        if let Some(address) = server.address() {
            cluster.set_listen_addr(address);
        }
        background.spawn(async move {
            let Err(error) = server.run(service).await;
            error_chain(&error)
        });
    }
}

/// Spawns the tasks that export the free disk space, and end the instance if the disk hangs.
pub(super) fn watch_disk(
    background: &mut JoinSet<String>,
    cluster: &Cluster,
    config: &Config,
    metrics: &Metrics,
    faults: fault::FaultReporter,
) {
    background.spawn(gauges::watch_disk(config.data_dir.clone(), metrics.clone()));
    background.spawn(report_disk_timeout(cluster.clone(), config.data_dir.clone(), faults));
}

/// Reports a disk fault once an operation has been pending for too long.
async fn report_disk_timeout(
    cluster: Cluster,
    dir: PathBuf,
    reporter: fault::FaultReporter,
) -> String {
    let pending = cluster.wait_disk_timeout().await;
    reporter.report(fault::DiskFault::hung(dir, pending)).to_string()
}

/// Spawns the operator HTTP server.
pub(super) fn serve_http(background: &mut JoinSet<String>, http: HttpServer, sources: HttpSources) {
    background
        .spawn(http.serve(sources).map(|()| "the HTTP server stopped unexpectedly".to_owned()));
}

/// Sends connected clients to another instance while this instance cannot serve them.
pub(super) async fn shed_clients(
    mut serving: watch::Receiver<bool>,
    outbox: Arc<Outbox>,
) -> String {
    while serving.wait_for(|serves| !serves).await.is_ok() {
        // The timeout outlasts an election.
        if timeout(SESSION_READY_TIMEOUT, serving.wait_for(|serves| *serves)).await.is_ok() {
            continue;
        }
        outbox.set_deaf(true);
        if serving.wait_for(|serves| *serves).await.is_err() {
            break;
        }
        outbox.set_deaf(false);
    }
    "the readiness task stopped unexpectedly".to_owned()
}
