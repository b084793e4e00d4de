//! The public keys of a node.

use std::{fmt, str::FromStr};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};

/// The Ed25519 public key that identifies a node, written as 43 characters of base64url. With a
/// secret file it outlasts restarts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberKey(pub(crate) [u8; 32]);

/// The text is not a [`MemberKey`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a member's key is 43 characters of base64url")]
#[non_exhaustive]
pub struct InvalidMemberKey;

impl MemberKey {
    /// Returns the key in the encoding of RFC 8032.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

/// The part of [`MemberKey`] that the other crates use, but that is not public API.
pub trait MemberKeyExt: Sized {
    fn from_raw(bytes: [u8; 32]) -> Self;
}

impl MemberKeyExt for MemberKey {
    fn from_raw(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }
}

impl FromStr for MemberKey {
    type Err = InvalidMemberKey;

    fn from_str(text: &str) -> Result<Self, InvalidMemberKey> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).map_err(|_| InvalidMemberKey)?;
        bytes.try_into().map(Self).map_err(|_| InvalidMemberKey)
    }
}

impl fmt::Display for MemberKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64_URL_SAFE_NO_PAD.encode(self.0))
    }
}

impl fmt::Debug for MemberKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemberKey({self})")
    }
}

/// The public key and nonce that the service's certificate binds to a member's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicKeys {
    pub signing: MemberKey,
    /// Random, and new for each process.
    pub nonce: u64,
}
