//! The options that the parts of the service derive from the [`Config`].

use std::time::Duration;

use super::{Config, rooms::TokenRule};
use crate::{
    base::limits::ABANDONED_RETENTION,
    platform::secrets::{TokenError, read_token},
    relay::{RelayOptions, SharedSecret},
    server::{AccessKeys, KeyFileError, RoomOptions, WebOptions},
};

impl Config {
    pub(crate) fn abandoned_retention(&self) -> Duration {
        self.abandoned_retention.0.unwrap_or(ABANDONED_RETENTION)
    }

    /// Returns the relay's options, with the secret of an external server from its file.
    pub(crate) fn load_relay(&self) -> Result<RelayOptions, TokenError> {
        let secret = self.relay_secret_file.as_deref().map(read_token).transpose()?;
        Ok(RelayOptions {
            mode: self.relay,
            addresses: self.relay_addresses.clone(),
            secret: secret.map(SharedSecret),
            credential_ttl: self.relay_credential_ttl,
            link_bits_per_second: self.relay_link_rate_max.0,
            instance_bits_per_second: self.relay_rate_max.0,
            allocations_max: self.relay_allocations_max,
            allocations_per_source_max: self.relay_allocations_per_address_max,
        })
    }

    /// Returns the options for rooms, with the keys from their file.
    pub(crate) fn load_rooms(&self) -> Result<RoomOptions, KeyFileError> {
        let keys = self.access_keys_file.as_deref().map(AccessKeys::read).transpose()?;
        let audience = self.access_audience.0.clone();
        Ok(RoomOptions {
            keys: keys.unwrap_or_default(),
            requires_audience: self.access_audience_required.0.unwrap_or(audience.is_some()),
            audience,
            requires_token: self.access_tokens == TokenRule::Required
                || self.requires_token_by_default(),
            is_state_off: !self.room_state.0,
        })
    }

    /// Returns whether nodes need a token only because there are keys to check it.
    pub(crate) fn requires_token_by_default(&self) -> bool {
        self.access_tokens == TokenRule::Auto && self.access_keys_file.is_some()
    }

    pub(crate) fn web(&self) -> WebOptions {
        WebOptions {
            origins: self.web_origins.clone(),
            proxies: self.web_proxies.clone(),
            urls: self.web_urls.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{
        ConfigErrors,
        tests::from_flags,
        value::{days, hours},
    };

    fn retention(flags: &[(&str, &str)]) -> Result<Duration, ConfigErrors> {
        Ok(from_flags(flags)?.abandoned_retention())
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
