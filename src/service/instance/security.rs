//! Loads the TLS configuration between instances, and watches certificates for expiry.

use std::{net::SocketAddr, path::Path, sync::Arc};

use tokio::task::JoinSet;

use super::exit;
use crate::{
    base::log,
    cluster::tcp::{NodeName, Security, Tls, check_readable},
    config::Config,
    net::certificates::{CertificateFileError, Dates, Reminder, read_certificates},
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
            "{error}; to join an existing cluster, set cluster_id to the id that its certificates \
             were made for. If the cluster is new, as after a restore, create its certificates \
             with `EMNetChain cluster certs DIR --cluster-id {} --initial-cluster MEMBERS`. To \
             keep the data of a single server, follow 'From one server to a cluster' \
             (deploy/one-to-cluster.md)",
            me.cluster
        );
        Exit::Usage
    })?;
    if let Some(tls) = &tls {
        export_dates(tls, config, metrics);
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

/// Exports when the certificates between instances expire, and when the alert of that is due. Call
/// it right after `tls` has read the files.
pub(super) fn export_dates(tls: &Tls, config: &Config, metrics: &Metrics) {
    let dates_in =
        |path: &Path| read_certificates(path).into_iter().flatten().filter_map(|it| Dates::of(&it));
    let watched = config.tls_files().and_then(|files| {
        // While the CA is being replaced, its file also holds the CA that is about to expire.
        let authority = dates_in(&files.ca).max_by_key(|dates| dates.until);
        Dates::watched(dates_in(&files.certificate).chain(authority))
    });
    metrics.raft_certificate.set(tls.good_until());
    metrics.raft_certificate_warning.set(watched.map_or_default(Dates::warning_time));
}

/// Spawns a task that warns before the client-facing certificate expires.
pub(super) fn watch_client_certificate(background: &mut JoinSet<String>, options: LiveOptions) {
    let dates = move || options.borrow().tls.as_ref().and_then(|tls| tls.watched_dates());
    let reminder = Reminder::new("the certificates for clients");
    background.spawn(async move { match reminder.keep(dates).await {} });
}
