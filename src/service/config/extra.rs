//! Keys that have no field in [`Config`], because a new field would break programs that
//! construct it. Like every key, each is a flag, an environment variable and a TOML key.

use std::time::Duration;

use super::{
    Config, Key, Preset, Setting,
    raw::{RawConfig, key},
    relay::RelaySettings,
    rooms::RoomSettings,
    value::{choose, days, within},
    web,
};
use crate::{base::limits::ABANDONED_RETENTION, registry::Policy, server::WebOptions};

pub(super) const ABANDONED_RETENTION_KEY: Key = Key {
    name: "abandoned_retention",
    section: "Registry",
    help: "How long the registry keeps a protocol 2 client that has neither a session nor a live\n\
           neighbour. With 0, only client_retention applies. `auto` is 1h, or client_retention\n\
           if that is set. Legacy clients are exempt. Needs server 0.4.0 on all instances.\n",
    placeholder: Duration::PLACEHOLDER,
    is_switch: false,
    is_list: false,
    is_live: true,
    preset: Preset::Default("auto"),
};

pub(super) const MEMBER_LIST_KEY: Key = Key {
    name: "member_list",
    section: "Registry",
    help: "Whether a node may read who the members and the host of its own room are. With\n\
           `off`, a node learns only its neighbours, subscriptions to the list end, and\n\
           broadcasts lose their shortcuts (the extra links that reduce their latency). Give all\n\
           instances the same value. Needs server 0.4.0 on all instances.\n",
    placeholder: "on|off",
    is_switch: false,
    is_list: false,
    is_live: true,
    preset: Preset::Default("on"),
};

pub(super) const METRICS_CHAIN_NAMES_KEY: Key = Key {
    name: "metrics_chain_names",
    section: "Registry",
    help: "Whether /metrics labels the 50 largest rooms with their names. With `off`, all\n\
           rooms are summed as `_other`. Turn it off if the names must stay secret (a name is\n\
           enough to join an open room), or if they change often (each new name creates new\n\
           series in Prometheus).\n",
    placeholder: "on|off",
    is_switch: false,
    is_list: false,
    is_live: true,
    preset: Preset::Default("on"),
};

/// The values of these keys.
#[derive(Clone, Debug, Default)]
pub(super) struct ExtraSettings {
    /// `None` for `auto`.
    abandoned_retention: Option<Duration>,
    is_client_retention_set: bool,
    pub(super) is_member_list_off: bool,
    pub(super) hides_chain_names: bool,
    pub(super) relay: RelaySettings,
    pub(super) rooms: RoomSettings,
    pub(super) web: WebOptions,
}

impl ExtraSettings {
    /// Parses the keys, and records the errors in `raw`.
    pub(super) fn read(raw: &mut RawConfig) -> Option<Self> {
        let abandoned_retention = raw.read(ABANDONED_RETENTION_KEY.name, |text| {
            if text == "auto" {
                return Ok(None);
            }
            let time = Duration::parse(text)?;
            within(&time, &(Duration::ZERO..=days(3650)))?;
            Ok(Some(time))
        });
        let is_off = |text: &str| choose(text, &[("on", false), ("off", true)]);
        let is_member_list_off = raw.read(MEMBER_LIST_KEY.name, is_off);
        let hides_chain_names = raw.read(METRICS_CHAIN_NAMES_KEY.name, is_off);
        let rooms = RoomSettings::read(raw);
        let web = web::read(raw);
        let relay = RelaySettings::read(raw)?;
        let is_client_retention_set = raw.text(key("client_retention")).is_some();
        Some(Self {
            abandoned_retention: abandoned_retention?,
            is_client_retention_set,
            is_member_list_off: is_member_list_off?,
            hides_chain_names: hides_chain_names?,
            relay,
            rooms: rooms?,
            web: web?,
        })
    }

    /// An explicit `client_retention` applied to all clients before this key existed, and an
    /// upgrade must not shorten it. A program may also have set the field directly.
    pub(super) fn abandoned_retention(&self, config: &Config) -> Duration {
        let is_explicit = self.is_client_retention_set
            || config.policy().client_retention_ms != Policy::default().client_retention_ms;
        let automatic = if is_explicit { config.client_retention } else { ABANDONED_RETENTION };
        self.abandoned_retention.unwrap_or(automatic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{ConfigErrors, Sources, value::hours};

    fn retention(flags: &[(&str, &str)]) -> Result<Duration, ConfigErrors> {
        let mut sources = Sources::default();
        let addresses = [("chain_addr", "127.0.0.1:8081"), ("dis_addr", "127.0.0.1:8080")];
        for (name, text) in flags.iter().chain(&addresses) {
            sources.give_flag(key(name), text.into());
        }
        Ok(sources.abandoned_retention(&sources.read()?))
    }

    #[test]
    fn an_explicit_client_retention_replaces_the_default_of_an_hour() {
        assert_eq!(retention(&[]).unwrap(), hours(1));
        assert_eq!(retention(&[("client_retention", "30d")]).unwrap(), days(30));
        assert_eq!(retention(&[("client_retention", "0")]).unwrap(), Duration::ZERO);
        let both = [("client_retention", "30d"), ("abandoned_retention", "2h")];
        assert_eq!(retention(&both).unwrap(), hours(2));
        let error = retention(&[("abandoned_retention", "soon")]).unwrap_err().to_string();
        assert!(error.starts_with("--abandoned-retention") && error.contains("a time"), "{error}");
    }
}
