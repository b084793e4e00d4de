//! Supervises a running instance: handles signals, and turns the first failure of a task or of the
//! disk into an exit code.

use std::{path::Path, time::Duration};

use tokio::time::timeout;

use super::{
    Instance, Shutdown,
    exit::{self, error_chain},
    notify,
    reload::Reload,
    replacement,
};
use crate::{
    base::log,
    ops::Readiness,
    platform::{
        console::Exit,
        signals::{Signal, Signals},
    },
    server::Phase,
    storage::refuse,
};

/// A storage fault also stops Raft, and its report may arrive this much later than Raft's error.
const FAULT_REPORT_DELAY: Duration = Duration::from_millis(200);

impl Instance {
    /// Serves until a signal stops it or something fails.
    pub(super) async fn run(mut self, reload: &mut Reload, signals: &mut Signals) -> Shutdown {
        let mut readiness = self.readiness.clone();
        let (mut assigned, cluster) = (self.assigned.clone(), self.cluster.clone());
        reload.export(&self.metrics);
        let awaits_peers = !self.alone && self.started_empty;
        self.background.spawn(notify::report(readiness.clone(), awaits_peers));
        let next = loop {
            // A member prints its banner without waiting to be ready, because the other members may
            // only be started once it has appeared.
            if !self.alone || *readiness.borrow_and_update() == Readiness::Ready {
                self.banner.take().inspect(|banner| banner.print(reload.logs()));
            }
            tokio::select! {
                Ok(()) = readiness.changed(), if self.banner.is_some() => {}
                signal = signals.next() => match signal {
                    Signal::Reload => {
                        reload.apply(self.security.as_ref(), &self.metrics);
                    },
                    Signal::Stop => break Shutdown::Exit(Exit::Clean),
                },
                id = replacement::new_id(&mut assigned, &cluster) => break Shutdown::RestartAs(id),
                exit = self.failure(&reload.config().data_dir) => {
                    // Clients must not be sent state that is in doubt, so there is no drain.
                    self.abort().await;
                    return Shutdown::Exit(exit);
                }
            }
        };
        // The stores close with the last clone.
        drop(cluster);
        tokio::select! {
            exit = self.stop(reload.config().shutdown_deadline) => {
                if exit == Exit::Clean { next } else { Shutdown::Exit(exit) }
            }
            () = signals.stop() => {
                log::warn!("a second signal arrived; exiting at once");
                Shutdown::Exit(Exit::Clean)
            }
        }
    }

    /// Waits for a failure that ends the instance.
    async fn failure(&mut self, data_dir: &Path) -> Exit {
        let why = loop {
            tokio::select! {
                biased;
                fault = self.faults.wait() => {
                    return exit::on_fault(&fault);
                }
                Some(ended) = self.servers.join_next() => match ended {
                    Ok(Ok(())) if self.is_draining() => {}
                    Ok(Ok(())) => break "a server stopped unexpectedly".to_owned(),
                    Ok(Err(error)) => break error_chain(&error),
                    Err(panic) => break panic.to_string(),
                },
                Some(ended) = self.main_loop.join_next() => match ended {
                    Ok(Ok(())) if self.is_draining() => {}
                    Ok(Ok(())) => break "the main loop stopped unexpectedly".to_owned(),
                    Ok(Err(error)) if error.refuses_data() => {
                        log::error!("{error}");
                        if error.condemns_data()
                            && let Err(fault) = refuse(data_dir, &error.to_string())
                        {
                            log::error!(%fault, "cannot mark the data directory as unusable");
                        }
                        return Exit::Data;
                    }
                    Ok(Err(error)) => break error_chain(&error),
                    Err(panic) => break panic.to_string(),
                },
                Some(ended) = self.background.join_next() => {
                    break ended.unwrap_or_else(|panic| panic.to_string());
                }
            }
        };
        if let Ok(fault) = timeout(FAULT_REPORT_DELAY, self.faults.wait()).await {
            return exit::on_fault(&fault);
        }
        log::error!("{why}");
        Exit::Internal
    }

    /// Returns whether the instance is leaving service, so that client-facing tasks may return.
    fn is_draining(&self) -> bool {
        *self.phase.borrow() >= Phase::Drained
    }
}
