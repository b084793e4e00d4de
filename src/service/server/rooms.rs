//! An instance's settings for access tokens and rooms, and the limit that its sessions share.

use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use super::access_token::{AccessClaims, AccessKeys, AccessRefusal};
use crate::{
    base::{clock, limits::INSTANCE_ROOM_PART_RATE, mutex},
    net::ratelimit::TokenBucket,
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoomOptions {
    pub(crate) keys: AccessKeys,
    pub(crate) audience: Option<Arc<str>>,
    pub(crate) requires_audience: bool,
    pub(crate) requires_token: bool,
    pub(crate) is_state_off: bool,
}

impl RoomOptions {
    /// Returns the claims of a token that is valid here and now.
    pub(crate) fn verify(&self, token: &str) -> Result<AccessClaims, AccessRefusal> {
        self.check(self.keys.open(token)?)
    }

    /// Returns signed claims if they are valid here and now.
    pub(super) fn check(&self, claims: AccessClaims) -> Result<AccessClaims, AccessRefusal> {
        claims.check(self.audience.as_deref(), clock::unix_milliseconds())?;
        if self.requires_audience { claims.require_audience() } else { Ok(claims) }
    }

    /// Returns a number that is equal at instances which admit the same clients.
    pub(crate) fn access_checksum(&self) -> u16 {
        let audience = self.audience.as_deref().unwrap_or_default();
        // Empty by default, so that the checksum equals that of 0.7.0 during a rolling upgrade.
        let required = if self.requires_audience { "required\n" } else { "" };
        self.keys.checksum(&format!("{} {audience}\n{required}", self.requires_token))
    }
}

#[derive(Debug)]
pub(super) struct RoomService {
    options: watch::Receiver<RoomOptions>,
    parts: Mutex<TokenBucket>,
}

impl RoomService {
    pub(super) fn new(options: watch::Receiver<RoomOptions>) -> Self {
        Self { options, parts: Mutex::new(TokenBucket::new(clock::now())) }
    }

    /// Returns the options in force.
    pub(super) fn options(&self) -> RoomOptions {
        self.options.borrow().clone()
    }

    /// Returns whether the instance's rate limit allows another part of a multi-part room state.
    pub(super) fn admit_part(&self) -> bool {
        mutex::lock(&self.parts).take(INSTANCE_ROOM_PART_RATE, clock::now())
    }
}

impl Default for RoomService {
    fn default() -> Self {
        Self::new(watch::channel(RoomOptions::default()).1)
    }
}
