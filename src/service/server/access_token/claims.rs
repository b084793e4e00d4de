//! Validates the claims of an access token, and extracts its permissions.

use serde_json::Value;

use super::refusal::{AccessRefusal, BadClaim};
use crate::{
    base::{
        ids::ChainName,
        limits::{CHAIN_NAME_BYTES_MAX, USER_BYTES_MAX},
        sanitise::plain,
    },
    registry::{ChainScope, Grants, TokenAccess},
};

/// How far the clock of a back end may be ahead, in seconds.
const CLOCK_SKEW: f64 = 60.0;

/// A time from this value on must have been given in milliseconds by mistake. As Unix seconds, the
/// value is 31,000 years away. As milliseconds, it is in 2001.
const TIME_MAX: f64 = 1e12;

/// The JSON claims of a token. A claim that is null counts as absent.
#[derive(Debug)]
pub(crate) struct AccessClaims(pub(crate) Value);

/// Returns whether a text is a valid user name. Members print and compare user names, so an invalid
/// name is refused rather than sanitised.
pub(crate) fn is_user(text: &str) -> bool {
    (1..=USER_BYTES_MAX).contains(&text.len()) && plain(text) == text
}

fn optional<T>(
    value: &Value,
    read: impl FnOnce(&Value) -> Option<T>,
    fault: BadClaim,
) -> Result<Option<T>, BadClaim> {
    (!value.is_null()).then(|| read(value).ok_or(fault)).transpose()
}

impl AccessClaims {
    /// Checks the claims that apply to both joining and management tokens: `exp`, `nbf`, `aud` and
    /// the keys of `emnet`. `now_ms` is the Unix time in milliseconds.
    pub(crate) fn check(&self, audience: Option<&str>, now_ms: u64) -> Result<(), AccessRefusal> {
        let now = now_ms as f64 / 1000.0;
        // RFC 7519, 4.1.4: a token is valid only before `exp`, which may have a fraction.
        if self.time("exp")?.ok_or(BadClaim::Time("exp"))? <= now {
            return Err(AccessRefusal::Expired);
        }
        if self.time("nbf")? > Some(now + CLOCK_SKEW) {
            return Err(AccessRefusal::Early);
        }
        let aud = &self.0["aud"];
        let named = aud.as_array().map_or(std::slice::from_ref(aud), Vec::as_slice);
        if !aud.is_null() && !audience.is_some_and(|own| named.iter().any(|it| it == own)) {
            return Err(BadClaim::Audience.into());
        }
        // Refuse unknown keys, so that a misspelt restriction is not silently ignored.
        let is_known =
            |key: &String| ["moderate", "exclusive", "write", "manage"].contains(&key.as_str());
        let are_known = |it: &Value| it.as_object()?.keys().all(is_known).then_some(());
        optional(&self.0["emnet"], are_known, BadClaim::Grants)?;
        Ok(())
    }

    /// Refuses a token without `aud`, which may be meant for another service (RFC 8725, 3.9).
    pub(in crate::server) fn require_audience(self) -> Result<Self, AccessRefusal> {
        if self.0["aud"].is_null() { Err(BadClaim::NoAudience.into()) } else { Ok(self) }
    }

    fn time(&self, name: &'static str) -> Result<Option<f64>, BadClaim> {
        let seconds = |it: &Value| it.as_f64().filter(|it| *it >= 0.0);
        let time = optional(&self.0[name], seconds, BadClaim::Time(name))?;
        if time >= Some(TIME_MAX) { Err(BadClaim::Unit(name)) } else { Ok(time) }
    }

    fn grant(&self, name: &'static str) -> Result<Option<bool>, BadClaim> {
        optional(&self.0["emnet"][name], Value::as_bool, BadClaim::Grant(name))
    }

    fn chain(&self) -> Result<&str, BadClaim> {
        self.0["chain"].as_str().filter(|name| !name.is_empty()).ok_or(BadClaim::Chain)
    }

    pub(in crate::server) fn user(&self) -> Option<&str> {
        self.0["sub"].as_str().filter(|it| is_user(it))
    }

    /// Returns the access and the grants that these claims give a node that joins `chain`.
    pub(crate) fn of_node(
        &self,
        chain: &ChainName,
    ) -> Result<(TokenAccess, Grants), AccessRefusal> {
        if self.grant("manage")? == Some(true) {
            return Err(BadClaim::Manages.into());
        }
        let user = self.user().ok_or(BadClaim::User)?;
        let size = optional(&self.0["size"], |it| it.as_u64().filter(|n| *n > 0), BadClaim::Size)?;
        let mut grants =
            Grants::new(self.grant("moderate")?, self.grant("exclusive")? == Some(true));
        grants.write = self.grant("write")? == Some(true);
        let named = self.chain()?;
        if !ChainName::parse(named).is_some_and(|named| named.covers(chain)) {
            let named = named[..named.floor_char_boundary(CHAIN_NAME_BYTES_MAX)].to_owned();
            let joined = if chain.0.is_empty() { "default" } else { &chain.0 }.to_owned();
            return Err(AccessRefusal::Chain { named, joined });
        }
        Ok((TokenAccess::Granted { user: user.into(), size }, grants))
    }

    /// Returns the chains that these claims let a back end manage.
    pub(crate) fn of_back_end(&self) -> Result<ChainScope, AccessRefusal> {
        if self.grant("manage")? != Some(true) {
            return Err(BadClaim::Joins.into());
        }
        // Refuse a management token that names a user. An older release ignores `manage`, and would
        // let that user join.
        if !self.0["sub"].is_null() {
            return Err(BadClaim::Manages.into());
        }
        Ok(match self.chain()? {
            "*" => ChainScope::All,
            name => ChainScope::One(ChainName::parse(name).ok_or(BadClaim::Chain)?),
        })
    }
}
