//! The configuration of an instance. `keys` declares each setting, and the service reads them all
//! from `Settings`. The released [`Config`] is a part of that type.
//!
//! The key `shutdown_deadline` is set by the flag `--shutdown-deadline`, the environment variable
//! `EMNETCHAIN_SHUTDOWN_DEADLINE` or the TOML key `shutdown_deadline`, in that order of precedence.
//! A value has the same syntax in all three, so one parser serves them. All errors are collected
//! before anything starts ([`ConfigErrors`]).

mod cluster;
mod compat;
mod dev;
mod error;
#[cfg(test)]
mod fuzz;
mod keys;
mod origin;
mod raw;
mod relay;
mod rooms;
mod settings;
mod sources;
mod spelling;
mod template;
mod value;
mod web;

use std::{path::Path, time::Duration};

pub use cluster::{InitialCluster, parse_member};
pub use compat::*;
pub use dev::{DevConfig, DevPlan};
pub use error::{ConfigError, ConfigErrors, ValueError, near};
pub use keys::Config;
pub(crate) use keys::Settings;
pub use origin::Origin;
pub use raw::key;
pub use rooms::TokenAudience;
pub(crate) use settings::Automatic;
pub use sources::{Sources, check_with_warning};
pub use spelling::switch;
pub use value::{ChainAddrs, ChainsOpen, HostPorts, Setting, UdpAddrs};

use crate::{net::certificates::CertificateFileError, registry::Policy, server::ClientTls};

/// The value of a key that is not set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preset {
    /// A default value.
    Default(&'static str),
    /// No default: the key is required. The text is an example.
    Required(&'static str),
}

/// The description of a configuration key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key {
    /// The name in the configuration file.
    pub name: &'static str,
    /// Its heading in `--help` and in the configuration file.
    pub section: &'static str,
    /// Its help text, with the line breaks of its declaration.
    pub help: &'static str,
    /// The name of its value in `--help`, such as `ADDR`.
    pub placeholder: &'static str,
    /// Whether the flag without a value means `true`.
    pub is_switch: bool,
    /// Whether the flag may be repeated to give several values.
    pub is_list: bool,
    /// Whether a running instance reloads it on SIGHUP.
    pub is_live: bool,
    /// Its value when it is not given.
    pub preset: Preset,
}

/// The keys whose values differ in a new configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The keys that took effect.
    pub adopted: Vec<&'static str>,
    /// The keys that need a restart.
    pub postponed: Vec<&'static str>,
}

impl Key {
    /// Returns its help text, line by line.
    pub fn meaning(&self) -> impl Iterator<Item = &'static str> {
        let live = self.is_live.then_some("Reloaded on SIGHUP.");
        self.help.lines().map(str::trim).chain(live)
    }

    /// Returns its flag, without the dashes.
    pub fn flag(&self) -> String {
        self.name.replace('_', "-")
    }

    /// Returns its environment variable.
    pub fn env(&self) -> String {
        format!("EMNETCHAIN_{}", self.name.to_uppercase())
    }
}

impl Config {
    /// Returns the key with that name, if there is one.
    pub fn key(name: &str) -> Option<&'static Key> {
        Self::KEYS.iter().find(|key| key.name == name)
    }

    /// Loads the TLS certificate presented to clients, if one is configured.
    ///
    /// # Errors
    /// If it or its key is missing or invalid.
    pub fn client_tls(&self) -> Result<Option<ClientTls>, CertificateFileError> {
        match (&self.client_tls_cert, &self.client_tls_key) {
            (None, None) => Ok(None),
            (Some(certificate), Some(key)) => ClientTls::read(certificate, key).map(Some),
            (Some(path), None) => Err(missing_counterpart(path, "client_tls_key")),
            (None, Some(path)) => Err(missing_counterpart(path, "client_tls_cert")),
        }
    }

    /// Returns the settings that replicas must agree on; they are replicated through the log.
    pub fn policy(&self) -> Policy {
        let ms = |time: Duration| {
            u64::try_from(time.as_millis()).expect("no key allows more than ten years")
        };
        // Capping each quota at an eighth keeps one /48, which gets four, to half the table.
        let share = |each: u64, whole: u64| each.min((whole / 8).max(1));
        Policy {
            resume_grace_ms: ms(self.resume_grace),
            gather_ms: ms(self.gather),
            ask_ms_max: ms(self.ask_max),
            retention_ms: ms(self.retention),
            client_retention_ms: ms(self.client_retention),
            clients_max: self.clients_max,
            clients_per_source_max: share(self.clients_per_source_max, self.clients_max),
            repairs_max: self.repairs_max,
            repairs_per_source_max: share(self.repairs_per_source_max, self.repairs_max),
            peers_max: self.peers_max,
            peers_per_source_max: share(self.peers_per_source_max, self.peers_max),
        }
    }
}

/// Returns a warning if the settings are unwise together. They are not an error, because a
/// configuration that has started once must start after an upgrade too.
pub(crate) fn warning_about(config: &Config) -> Option<String> {
    let Policy { client_retention_ms, gather_ms, .. } = config.policy();
    (1..=gather_ms / 5).contains(&client_retention_ms).then(|| {
        format!(
            "--client-retention is {client_retention_ms} ms, so a gap of several crashed nodes may \
             stay open; make it longer than a fifth of --gather ({} ms), or 0 for forever",
            gather_ms / 5
        )
    })
}

fn missing_counterpart(path: &Path, missing: &str) -> CertificateFileError {
    let why = format!("{missing} is missing; TLS needs a certificate and its key");
    CertificateFileError::unusable(path, why)
}

#[cfg(test)]
mod tests {
    use super::{Preset::Default, *};
    use crate::{base::ids::InstanceId, ops::http::HttpAddr};

    /// Returns a configuration from these flags alone.
    fn from_flags(flags: &[(&str, &str)]) -> Result<Config, ConfigErrors> {
        let mut sources = Sources::default();
        for (name, text) in flags {
            sources.give_flag(Config::key(name).unwrap(), text.into());
        }
        sources.read()
    }

    const ADDRS: [(&str, &str); 2] =
        [("chain_addr", "127.0.0.1:8081"), ("dis_addr", "127.0.0.1:8080")];

    #[test]
    fn two_addresses_are_enough_and_the_policy_is_the_default_one() {
        let config = from_flags(&ADDRS).unwrap();
        assert_eq!(config.policy(), Policy::default());
        assert_eq!(config.node_id, InstanceId(1));
        assert_eq!(config.http_addr, HttpAddr::Auto);
    }

    #[test]
    fn one_source_has_no_more_than_an_eighth_of_a_small_table() {
        let mut flags = vec![("clients_max", "100"), ("repairs_max", "4")];
        flags.extend(ADDRS);
        let policy = from_flags(&flags).unwrap().policy();
        assert_eq!((policy.clients_per_source_max, policy.repairs_per_source_max), (12, 1));
        assert_eq!(policy.peers_per_source_max, Policy::default().peers_per_source_max);
    }

    #[test]
    fn all_errors_are_reported_at_once() {
        let ConfigErrors(errors) = from_flags(&[
            ("chain_addr", "localhost:8081"),
            ("silent_connections_max", "0"),
            ("peers_max", "900001"),
            ("gather", "5 weeks"),
        ])
        .unwrap_err();
        let message: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(message.len(), 5, "{message:#?}");
        for name in
            ["--chain-addr", "--dis-addr", "--silent-connections-max", "--peers-max", "--gather"]
        {
            assert!(message.iter().any(|line| line.starts_with(name)), "{name} in {message:#?}");
        }
    }

    #[test]
    fn a_reload_applies_only_live_keys() {
        let with = |more: &[(&str, &str)]| from_flags(&[&ADDRS, more].concat()).unwrap();
        let mut config = with(&[]);
        let new = with(&[("gather", "9s"), ("connections_max", "77"), ("node_id", "3")]);
        let changes = config.adopt(new.clone());
        assert_eq!(changes.adopted, ["connections_max", "gather"]);
        assert_eq!(changes.postponed, ["node_id"]);
        assert_eq!((config.gather, config.node_id), (Duration::from_secs(9), InstanceId(1)));
        let again = Changes { postponed: vec!["node_id"], ..Changes::default() };
        assert_eq!(config.adopt(new), again, "it still needs a restart");
    }

    #[test]
    fn two_listeners_cannot_share_an_address() {
        let mut flags = vec![("emnet_addr", "127.0.0.1:8081")];
        flags.extend(ADDRS);
        let error = from_flags(&flags).unwrap_err().to_string();
        assert!(error.contains("--emnet-addr") && error.contains("--chain-addr"), "{error}");
        // Port 0 is another one each time, and datagrams do not meet connections.
        let apart = [
            ("chain_addr", "127.0.0.1:0"),
            ("dis_addr", "127.0.0.1:0"),
            ("udp_addr", "127.0.0.1:9"),
            ("emnet_addr", "127.0.0.1:9"),
        ];
        assert!(from_flags(&apart).is_ok());
    }

    #[test]
    fn every_key_says_what_it_means() {
        for key in Config::KEYS {
            assert!(key.help.trim().ends_with('.'), "{}", key.name);
            if let Default(text) = key.preset {
                let mut flags = vec![(key.name, text)];
                flags.extend(ADDRS);
                from_flags(&flags).unwrap_or_else(|error| panic!("{}: {error}", key.name));
            }
        }
    }
}
