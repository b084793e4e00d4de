//! Loads the TLS configuration between instances, and watches certificates for expiry.

use std::{net::SocketAddr, sync::Arc};

use tokio::task::JoinSet;

use super::exit;
use crate::{
    base::log,
    cluster::tcp::{NodeName, Security, Tls, check_readable},
    config::Config,
    net::certificates::{CertificateFileError, Reminder},
    platform::console::Exit,
    server::LiveOptions,
    telemetry::metrics::Metrics,
};

/// Rejects unusable certificates before the data directory is created, because that fixes the
/// identity which they must have.
pub(super) fn check_certificates(config: &Config) -> Result<(), Exit> {
    let files = config.tls_files().filter(|_| config.raft_addr.is_some());
    files
        .map_or(Ok(()), |files| check_readable(&files))
        .map_err(|error| exit::on_usage_error(&error))
}

/// Returns how connections between instances are secured, if there is a Raft listener, and spawns a
/// task that warns before the certificates expire.
pub(super) fn load(
    config: &Config,
    address: Option<SocketAddr>,
    me: NodeName,
    metrics: &Metrics,
    background: &mut JoinSet<String>,
) -> Result<Option<Security>, Exit> {
    let Some(address) = address else { return Ok(None) };
    let tls = config.tls_files().map(|files| Tls::load(files, me)).transpose();
    let tls = tls.map_err(|error| {
        if !matches!(error, CertificateFileError::Foreign { .. }) {
            return exit::on_usage_error(&error);
        }
        log::error!(
            "{error}; if the cluster is new, as after a restore, create its certificates with \
             `EMNetChain cluster certs DIR --cluster-id {} --initial-cluster MEMBERS`. To keep the \
             data of a single server, follow 'From one server to a cluster' \
             (deploy/one-to-cluster.md)",
            me.cluster
        );
        Exit::Usage
    })?;
    if let Some(tls) = &tls {
        metrics.raft_certificate.set(tls.good_until());
        tls.log_validity();
    }
    let chosen = Security::choose(address, tls, config.insecure_cluster);
    let chosen = chosen.map_err(|error| exit::on_usage_error(&error))?;
    if let Security::Tls(tls) = &chosen {
        let tls = Arc::clone(tls);
        background.spawn(async move { match tls.watch_dates().await {} });
    }
    Ok(Some(chosen))
}

/// Spawns a task that warns before the client-facing certificate expires.
pub(super) fn watch_client_certificate(background: &mut JoinSet<String>, options: LiveOptions) {
    let dates = move || options.borrow().tls.as_ref().and_then(|tls| tls.dates());
    let reminder = Reminder::new("the certificates for clients");
    background.spawn(async move { match reminder.keep(dates).await {} });
}
