//! Reloads the configuration, the certificates, the keys and the admin token on SIGHUP. Settings
//! that need a restart are only reported. If anything is invalid, the error is logged and the
//! previous values stay in force.

use std::path::Path;

use tokio::sync::watch;

use super::{exit::with_remedy, listeners::server_options, security::export_dates};
use crate::{
    base::log,
    cluster::{Cluster, membership::bootstrap::Bootstrap, tcp::Security},
    config::{Changes, Config, ConfigErrors, Sources, warning_about},
    net::certificates::{CertificateFileError, Dates},
    ops::http::access::AdminToken,
    platform::secrets::TokenError,
    registry::Policy,
    relay::RelayOptions,
    server::{ClientTls, KeyFileError, RoomOptions, ServerOptions},
    telemetry::{logging::LogHandle, metrics::Metrics},
};

/// The settings in force, with the contents of the files that they name.
pub(super) struct InForce {
    pub(super) config: Config,
    pub(super) options: ServerOptions,
    /// The token from `admin_token_file`.
    pub(super) token: Option<AdminToken>,
    pub(super) relay: RelayOptions,
    pub(super) rooms: RoomOptions,
}

/// Sends a part of the settings to a subscriber, and returns whether that still listens.
type Publisher = Box<dyn Fn(&InForce) -> bool + Send + Sync>;

/// Holds the configuration in force, and publishes changes to it.
pub(super) struct Reload {
    sources: Sources,
    logs: LogHandle,
    in_force: InForce,
    publishers: Vec<Publisher>,
}

/// Why a configuration cannot be applied.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReloadError {
    /// The keys for access tokens cannot be read from their file.
    #[error("--access-keys-file {0}")]
    AccessKeys(#[from] KeyFileError),
    /// The client-facing certificate is unusable.
    #[error(transparent)]
    Certificate(#[from] CertificateFileError),
    /// Some values are invalid.
    #[error(transparent)]
    Configuration(#[from] ConfigErrors),
    /// The secret of the external relay cannot be read from its file.
    #[error("--relay-secret-file {0}")]
    RelaySecret(#[source] TokenError),
    /// The admin token cannot be read from its file.
    #[error("--admin-token-file {0}")]
    Token(#[from] TokenError),
}

impl Reload {
    /// Applies the initial configuration.
    ///
    /// # Errors
    /// If the admin token, the relay's secret, the keys for access tokens or the client-facing
    /// certificate is unusable.
    pub(super) fn new(
        config: Config,
        sources: Sources,
        logs: LogHandle,
    ) -> Result<Self, ReloadError> {
        let token = AdminToken::read(config.admin_token_file.as_deref())?;
        let tls = config.client_tls()?;
        // Refusing to start would also lock out the clients without TLS, and cost a voter.
        tls.as_ref().inspect(|tls| log_if_out_of_date(tls));
        log_if_unwise(&config);
        let options = server_options(&config, tls);
        let (relay, rooms) = load_relay_and_rooms(&config)?;
        let in_force = InForce { config, options, token, relay, rooms };
        Ok(Self { sources, logs, in_force, publishers: Vec::new() })
    }

    /// Returns a subscription to a part of the settings, which each reload updates.
    pub(super) fn watch<T: Send + Sync + 'static>(
        &mut self,
        part: impl Fn(&InForce) -> T + Send + Sync + 'static,
    ) -> watch::Receiver<T> {
        let (sender, receiver) = watch::channel(part(&self.in_force));
        self.publishers.push(Box::new(move |in_force| sender.send(part(in_force)).is_ok()));
        receiver
    }

    /// Returns the configuration in force.
    pub(super) fn config(&self) -> &Config {
        &self.in_force.config
    }

    /// Returns the path of the configuration file, if there is one.
    pub(super) fn config_file(&self) -> Option<&Path> {
        self.sources.file()
    }

    /// Returns the handle for logs and standard output.
    pub(super) fn logs(&self) -> &LogHandle {
        &self.logs
    }

    /// Exports the metrics about the settings in force.
    pub(super) fn export(&self, metrics: &Metrics) {
        let InForce { options, rooms, .. } = &self.in_force;
        metrics.access_checksum.set(rooms.access_checksum().into());
        metrics.connections_max.set(i64::try_from(options.connections_max).unwrap_or(i64::MAX));
        metrics.sessions_max.set(i64::try_from(options.sessions_max()).unwrap_or(i64::MAX));
        let dates = options.tls.as_ref().and_then(|tls| tls.watched_dates());
        metrics.client_certificate.set(dates.map_or_default(|dates| dates.until));
        metrics.client_certificate_warning.set(dates.map_or_default(Dates::warning_time));
    }

    /// Reloads everything, and logs the outcome.
    pub(super) fn apply(&mut self, security: Option<&Security>, metrics: &Metrics) {
        let outcome = self.read();
        self.export(metrics);
        metrics.reload_failed.set(outcome.is_err().into());
        match outcome {
            Ok(Changes { adopted, postponed }) => {
                if adopted.is_empty() {
                    log::info!("the configuration was reloaded; nothing has changed");
                } else {
                    let changed = adopted.join(" ");
                    log::info!(changed, "the configuration was reloaded");
                }
                if !postponed.is_empty() {
                    let keys = postponed.join(" ");
                    log::warn!(keys, "these keys have changed too, and need a restart");
                }
            }
            Err(why) => {
                log::error!("the configuration was not reloaded: {}", with_remedy(&why))
            }
        }
        if let Some(Security::Tls(tls)) = security {
            match tls.reload() {
                Ok(has_changed) => {
                    let outcome =
                        if has_changed { "they have changed" } else { "they are the same" };
                    export_dates(tls, self.config(), metrics);
                    log::info!("the certificates were reloaded; {outcome} (raft)");
                    tls.log_validity();
                }
                Err(error) => {
                    metrics.reload_failed.set(1);
                    log::error!("the certificates were not reloaded: {}", with_remedy(&error));
                }
            }
        }
    }

    fn read(&mut self) -> Result<Changes, ReloadError> {
        let (new, old) = (self.sources.read()?, &mut self.in_force);
        let token = AdminToken::read(new.admin_token_file.as_deref())?;
        let tls = new.client_tls()?;
        let is_same_tls = old.options.tls.as_deref() == tls.as_ref();
        match &tls {
            // The certificate in force must not hold up changes of other keys.
            Some(tls) if is_same_tls => log_if_out_of_date(tls),
            Some(tls) => tls.check_dates()?,
            None => {}
        }
        let (relay, rooms) = load_relay_and_rooms(&new)?;
        let mut changes = old.config.adopt(new);
        log_if_unwise(&old.config);
        // These can change while the key keeps its value.
        for (name, is_same) in [
            ("relay_secret_file", old.relay.secret == relay.secret),
            ("access_keys_file", old.rooms.keys == rooms.keys),
            ("admin_token_file", old.token == token),
            ("client_tls_cert", is_same_tls),
        ] {
            if !is_same && !changes.adopted.contains(&name) {
                changes.adopted.push(name);
            }
        }
        self.logs.set_level(&old.config.log_level);
        old.options = server_options(&old.config, tls);
        (old.token, old.relay, old.rooms) = (token, relay, rooms);
        self.publishers.retain(|publish| publish(old));
        Ok(changes)
    }
}

fn load_relay_and_rooms(config: &Config) -> Result<(RelayOptions, RoomOptions), ReloadError> {
    let relay = config.load_relay().map_err(ReloadError::RelaySecret)?;
    let rooms = config.load_rooms()?;
    // A plain JSON client gets no error message, so only the log can explain its refusal.
    if config.requires_token_by_default() {
        log::info!(
            "--access-keys-file is set, so nodes need a token and plain JSON clients are refused; \
             --access-tokens optional admits both"
        );
    }
    Ok((relay, rooms))
}

fn log_if_unwise(config: &Config) {
    if let Some(warning) = warning_about(config) {
        log::warn!("{warning}");
    }
}

fn log_if_out_of_date(tls: &ClientTls) {
    if let Err(error) = tls.check_dates() {
        log::error!("clients cannot connect with TLS: --client-tls-cert {error}");
    }
}

/// Replicates the policy after each reload; the latest write of any instance wins.
pub(super) async fn replicate_policy(
    cluster: Cluster,
    bootstrap: Bootstrap,
    mut policy: watch::Receiver<Policy>,
) -> String {
    while policy.changed().await.is_ok() {
        let new = *policy.borrow_and_update();
        if let Err(error) = cluster.reconcile(&bootstrap, new).await {
            return error.to_string();
        }
    }
    "configuration reloading stopped unexpectedly".to_owned()
}
