//! One server process: binds the listeners, opens the data directory and owns every task.
//!
//! An instance goes through `startup`, `supervisor` and `shutdown`. It fails as a whole: if any
//! listener, task, thread or file fails, the process exits with a code that identifies the kind of
//! failure, and never continues as a partial service.

mod advertise;
mod balance;
mod dispatcher;
mod exit;
mod listeners;
mod notify;
pub mod offline;
mod reload;
mod replacement;
mod retention;
mod security;
mod sessions;
mod shutdown;
mod startup;
mod supervisor;
mod tasks;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::{sync::watch, task::JoinSet};

use self::{listeners::Banner, reload::Reload};
use crate::{
    base::{ids::InstanceId, log},
    cluster::{
        Cluster, ClusterError,
        tcp::{NodeName, Security},
    },
    config::{Config, Sources},
    ops::Readiness,
    platform::{console::Exit, process::raise_descriptor_limit, signals::Signals},
    server::{Outbox, Phase, ServerError},
    storage::{DataDir, ImageProgress, fault},
    telemetry::{logging::LogHandle, metrics::Metrics},
};

/// Runs an instance until a signal stops it, or it fails.
pub async fn run(config: Config, sources: Sources, logs: LogHandle) -> Exit {
    run_boxed(config, sources, logs).await
}

/// The crate that polls a future compiles it. Erasing its type keeps that in the library, which has
/// most of the code already; the binary would need another minute.
#[inline(never)]
fn run_boxed(config: Config, sources: Sources, logs: LogHandle) -> BoxFuture<'static, Exit> {
    Box::pin(serve(config, sources, logs))
}

async fn serve(config: Config, sources: Sources, logs: LogHandle) -> Exit {
    if let Err(error) = raise_descriptor_limit() {
        log::warn!(%error, "cannot raise the limit on open files");
    }
    let mut signals = match Signals::new() {
        Ok(signals) => signals,
        Err(error) => {
            log::error!(%error, "cannot install signal handlers");
            return Exit::Internal;
        }
    };
    let mut reload = match Reload::new(config, sources, logs) {
        Ok(reload) => reload,
        Err(error) => return exit::on_usage_error(&error),
    };
    if let Err(exit) = security::check_certificates(reload.config()) {
        return exit;
    }
    // Outside the loop, because the watchdog also runs while the data directory is being opened.
    let _keep_alive = JoinSet::from_iter([notify::keep_alive()]);
    let mut node_id = DataDir::raft_id(&reload.config().data_dir, reload.config().node_id);
    loop {
        let config = Config { node_id, ..reload.config().clone() };
        let instance = tokio::select! {
            started = Instance::start(&config, &mut reload) => match started {
                Ok(instance) => instance,
                Err(exit) => return exit,
            },
            // During startup there is nothing to drain.
            () = signals.stop() => return Exit::Clean,
        };
        match instance.run(&mut reload, &mut signals).await {
            Shutdown::Exit(exit) => return exit,
            Shutdown::RestartAs(id) => node_id = id,
        }
        replacement::wait_for_unlock(&config.data_dir).await;
    }
}

/// What to do once an instance has stopped.
enum Shutdown {
    Exit(Exit),
    /// The instance has no data, and the cluster has assigned it this Raft id.
    RestartAs(InstanceId),
}

/// A started instance and all its tasks.
struct Instance {
    cluster: Cluster,
    image: ImageProgress,
    faults: fault::FaultWatch,
    phase: watch::Sender<Phase>,
    outbox: Arc<Outbox>,
    metrics: Metrics,
    security: Option<Security>,
    /// The client-facing servers; they return in [`Phase::Stopping`].
    servers: JoinSet<Result<(), ServerError>>,
    /// The cluster's main loop; it returns once the servers have dropped the command queue.
    main_loop: JoinSet<Result<(), ClusterError>>,
    /// All other tasks. None should return; one that does returns the reason.
    background: JoinSet<String>,
    readiness: watch::Receiver<Readiness>,
    /// The banner, until it is printed.
    banner: Option<Banner>,
    /// Whether it is the only member of its cluster.
    alone: bool,
    started_empty: bool,
    /// Changes when the cluster dials this instance under a new raft id.
    assigned: watch::Receiver<NodeName>,
}
