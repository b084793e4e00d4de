//! The reload at SIGHUP: the configuration, as far as a running instance can
//! take new values, its certificates and the operators' secret. A fault is logged, and
//! leaves everything as it was.

use std::time::Duration;

use tokio::sync::watch;

use super::listeners::server_options;
use crate::{
    cluster::{Cluster, node::bootstrap::Bootstrap, tcp::Security},
    config::{Automatic, Changes, Config, ConfigErrors, Sources},
    net::certificates::CertificateFileError,
    ops::http::gate::AdminToken,
    platform::secrets::TokenError,
    registry::Policy,
    server::{LiveOptions, ServerOptions},
    telemetry::{logging::LogHandle, metrics::Metrics},
};

/// Reads again what can be read again.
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
}

/// Why a configuration cannot be put into force.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReloadFault {
    /// The clients' certificate cannot be used.
    #[error(transparent)]
    Certificate(#[from] CertificateFileError),
    /// Some values are not good.
    #[error(transparent)]
    Configuration(#[from] ConfigErrors),
    /// There is no operators' token in its file.
    #[error("--admin-token-file {0}")]
    Token(#[from] TokenError),
}

/// Where the parts of an instance see what is in force.
#[derive(Clone)]
pub(super) struct Live {
    pub(super) options: LiveOptions,
    pub(super) policy: watch::Receiver<Policy>,
    pub(super) token: watch::Receiver<AdminToken>,
    pub(super) automatic: watch::Receiver<Automatic>,
    pub(super) abandoned_retention: watch::Receiver<Duration>,
}

impl Reload {
    /// Puts this configuration into force.
    ///
    /// # Errors
    /// If the operators' token or the clients' certificate cannot be used.
    pub(super) fn new(
        config: Config,
        sources: Sources,
        logs: LogHandle,
    ) -> Result<(Self, Live), ReloadFault> {
        let token = AdminToken::read(config.admin_token_file.as_deref())?;
        let tls = config.client_tls()?;
        let (options, live_options) =
            watch::channel(server_options(&config, sources.automatic(), tls));
        let (policy, live_policy) = watch::channel(config.policy());
        let (token, live_token) = watch::channel(token);
        let automatic = watch::Sender::new(sources.automatic());
        let abandoned_retention = watch::Sender::new(sources.abandoned_retention(&config));
        let live = Live {
            options: live_options,
            policy: live_policy,
            token: live_token,
            automatic: automatic.subscribe(),
            abandoned_retention: abandoned_retention.subscribe(),
        };
        Ok((
            Self { sources, logs, config, options, policy, token, automatic, abandoned_retention },
            live,
        ))
    }

    /// Returns the configuration in force.
    pub(super) fn config(&self) -> &Config {
        &self.config
    }

    /// Returns where lines for operators go.
    pub(super) fn logs(&self) -> &LogHandle {
        &self.logs
    }

    /// Exports the bound on connections that is in force.
    pub(super) fn export_bound(&self, metrics: &Metrics) {
        let bound = self.options.borrow().connections_max;
        metrics.connections_max.set(i64::try_from(bound).unwrap_or(i64::MAX));
    }

    /// Does what SIGHUP asks for.
    pub(super) fn carry_out(&mut self, security: Option<&Security>, metrics: &Metrics) {
        match self.read() {
            Ok(Changes { adopted, postponed }) => {
                if adopted.is_empty() {
                    tracing::info!("the configuration was reloaded; nothing has changed");
                } else {
                    let changed = adopted.join(" ");
                    tracing::info!(changed, "the configuration was reloaded");
                }
                if !postponed.is_empty() {
                    let keys = postponed.join(" ");
                    tracing::warn!(keys, "these keys have changed too, and need a restart");
                }
            }
            Err(why) => tracing::error!("the configuration was not reloaded: {why}"),
        }
        self.export_bound(metrics);
        if let Some(Security::Tls(tls)) = security {
            match tls.reload() {
                Ok(are_others) => {
                    let told = if are_others { "they have changed" } else { "they are the same" };
                    tracing::info!("the certificates were reloaded; {told} (raft)");
                    metrics.raft_certificate.set(tls.good_until());
                    tls.tell_dates();
                }
                Err(error) => tracing::error!("the certificates were not reloaded: {error}"),
            }
        }
    }

    fn read(&mut self) -> Result<Changes, ReloadFault> {
        let new = self.sources.read()?;
        let token = AdminToken::read(new.admin_token_file.as_deref())?;
        let tls = new.client_tls()?;
        let mut changes = self.config.adopt(new);
        let is_same_tls = self.options.borrow().tls.as_deref() == tls.as_ref();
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
        self.token.send_replace(token);
        Ok(changes)
    }
}

/// Has the registry follow the settings of this instance; the cluster takes the latest of any.
pub(super) async fn follow(
    cluster: Cluster,
    founding: Bootstrap,
    mut policy: watch::Receiver<Policy>,
) -> String {
    while policy.changed().await.is_ok() {
        let new = *policy.borrow_and_update();
        if let Err(error) = cluster.settle(&founding, new).await {
            return error.to_string();
        }
    }
    "the configuration is no longer read".to_owned()
}
