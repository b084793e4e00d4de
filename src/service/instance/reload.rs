//! Reloads the configuration, the certificates, the keys and the admin token on SIGHUP. Settings
//! that need a restart are only reported. If anything is invalid, the error is logged and the
//! previous values stay in force.

use std::time::Duration;

use tokio::sync::watch;

use super::{exit::with_remedy, listeners::server_options, security::export_dates};
use crate::{
    base::log,
    cluster::{Cluster, node::bootstrap::Bootstrap, tcp::Security},
    config::{
        Automatic, Changes, Config, ConfigErrors, Sources, changed_relay_keys, changed_room_keys,
        changed_web_keys, warning_about,
    },
    net::certificates::{CertificateFileError, Dates},
    ops::http::access::AdminToken,
    platform::secrets::TokenError,
    registry::Policy,
    relay::RelayOptions,
    server::{ClientTls, KeyFileError, LiveOptions, RoomOptions, ServerOptions, WebOptions},
    telemetry::{logging::LogHandle, metrics::Metrics},
};

/// Holds the configuration in force, and publishes changes to it.
pub(super) struct Reload {
    sources: Sources,
    logs: LogHandle,
    /// The configuration in force.
    config: Config,
    options: watch::Sender<ServerOptions>,
    policy: watch::Sender<Policy>,
    token: watch::Sender<AdminToken>,
    automatic: watch::Sender<Automatic>,
    abandoned_retention: watch::Sender<Duration>,
    member_list: watch::Sender<bool>,
    chain_names: watch::Sender<bool>,
    relay: watch::Sender<RelayOptions>,
    rooms: watch::Sender<RoomOptions>,
    web: watch::Sender<WebOptions>,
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

/// Subscriptions to the settings that can change while the instance runs.
#[derive(Clone)]
pub(super) struct LiveSettings {
    pub(super) options: LiveOptions,
    pub(super) policy: watch::Receiver<Policy>,
    pub(super) token: watch::Receiver<AdminToken>,
    pub(super) automatic: watch::Receiver<Automatic>,
    pub(super) abandoned_retention: watch::Receiver<Duration>,
    pub(super) member_list: watch::Receiver<bool>,
    pub(super) chain_names: watch::Receiver<bool>,
    pub(super) relay: watch::Receiver<RelayOptions>,
    pub(super) rooms: watch::Receiver<RoomOptions>,
    pub(super) web: watch::Receiver<WebOptions>,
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
    ) -> Result<(Self, LiveSettings), ReloadError> {
        let token = AdminToken::read(config.admin_token_file.as_deref())?;
        let tls = config.client_tls()?;
        // Refusing to start would also lock out the clients without TLS, and cost a voter.
        tls.as_ref().inspect(|tls| log_if_out_of_date(tls));
        log_if_unwise(&config);
        let (options, live_options) =
            watch::channel(server_options(&config, sources.automatic(), tls));
        let (policy, live_policy) = watch::channel(config.policy());
        let (token, live_token) = watch::channel(token);
        let automatic = watch::Sender::new(sources.automatic());
        let abandoned_retention = watch::Sender::new(sources.abandoned_retention(&config));
        let member_list = watch::Sender::new(sources.member_list());
        let chain_names = watch::Sender::new(sources.metrics_chain_names());
        let relay = watch::Sender::new(sources.relay().load().map_err(ReloadError::RelaySecret)?);
        let rooms = watch::Sender::new(load_rooms(&sources)?);
        let web = watch::Sender::new(sources.web());
        let live = LiveSettings {
            options: live_options,
            policy: live_policy,
            token: live_token,
            automatic: automatic.subscribe(),
            abandoned_retention: abandoned_retention.subscribe(),
            member_list: member_list.subscribe(),
            chain_names: chain_names.subscribe(),
            relay: relay.subscribe(),
            rooms: rooms.subscribe(),
            web: web.subscribe(),
        };
        Ok((
            Self {
                sources,
                logs,
                config,
                options,
                policy,
                token,
                automatic,
                abandoned_retention,
                member_list,
                chain_names,
                relay,
                rooms,
                web,
            },
            live,
        ))
    }

    /// Returns the configuration in force.
    pub(super) fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the handle for logs and standard output.
    pub(super) fn logs(&self) -> &LogHandle {
        &self.logs
    }

    /// Exports the metrics about the settings in force.
    pub(super) fn export(&self, metrics: &Metrics) {
        metrics.access_checksum.set(self.rooms.borrow().access_checksum().into());
        let options = self.options.borrow();
        metrics.connections_max.set(i64::try_from(options.connections_max).unwrap_or(i64::MAX));
        metrics.sessions_max.set(i64::try_from(options.sessions_max()).unwrap_or(i64::MAX));
        let dates = options.tls.as_ref().and_then(|tls| tls.watched_dates());
        metrics.client_certificate.set(dates.map_or(0, |dates| dates.until));
        metrics.client_certificate_warning.set(dates.map_or(0, Dates::warning_time));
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
                    export_dates(tls, &self.config, metrics);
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
        let new = self.sources.read()?;
        let token = AdminToken::read(new.admin_token_file.as_deref())?;
        let tls = new.client_tls()?;
        let is_same_tls = self.options.borrow().tls.as_deref() == tls.as_ref();
        match &tls {
            // The certificate in force must not hold up changes of other keys.
            Some(tls) if is_same_tls => log_if_out_of_date(tls),
            Some(tls) => tls.check_dates()?,
            None => {}
        }
        let relay = self.sources.relay().load().map_err(ReloadError::RelaySecret)?;
        let rooms = load_rooms(&self.sources)?;
        let mut changes = self.config.adopt(new);
        log_if_unwise(&self.config);
        changes.adopted.extend(changed_relay_keys(&self.relay.borrow(), &relay));
        changes.adopted.extend(changed_room_keys(&self.rooms.borrow(), &rooms));
        changes.adopted.extend(changed_web_keys(&self.web.borrow(), &self.sources.web()));
        let (before, wanted) = (*self.automatic.borrow(), self.sources.automatic());
        if wanted.udp_addr != before.udp_addr && !changes.postponed.contains(&"udp_addr") {
            changes.postponed.push("udp_addr");
        }
        let automatic = Automatic { udp_addr: before.udp_addr, ..wanted };
        let retention = self.sources.abandoned_retention(&self.config);
        // Changes that leave the `Config` as it is: a file's content, and `auto` against `none`.
        for (name, is_same) in [
            ("admin_token_file", *self.token.borrow() == token),
            ("abandoned_retention", *self.abandoned_retention.borrow() == retention),
            ("member_list", *self.member_list.borrow() == self.sources.member_list()),
            (
                "metrics_chain_names",
                *self.chain_names.borrow() == self.sources.metrics_chain_names(),
            ),
            ("client_tls_cert", is_same_tls),
            ("client_servers", before.client_servers == wanted.client_servers),
            ("client_reflectors", before.client_reflectors == wanted.client_reflectors),
        ] {
            if !is_same && !changes.adopted.contains(&name) {
                changes.adopted.push(name);
            }
        }
        self.logs.set_level(&self.config.log_level);
        self.options.send_replace(server_options(&self.config, automatic, tls));
        self.automatic.send_replace(automatic);
        self.policy.send_replace(self.config.policy());
        self.abandoned_retention.send_replace(retention);
        self.member_list.send_replace(self.sources.member_list());
        self.chain_names.send_replace(self.sources.metrics_chain_names());
        self.relay.send_replace(relay);
        self.rooms.send_replace(rooms);
        self.web.send_replace(self.sources.web());
        self.token.send_replace(token);
        Ok(changes)
    }
}

fn load_rooms(sources: &Sources) -> Result<RoomOptions, KeyFileError> {
    let rooms = sources.rooms().load()?;
    if let Some(flaw) = rooms.keys.flaw() {
        log::warn!("--access-keys-file, {flaw}");
    }
    Ok(rooms)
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
