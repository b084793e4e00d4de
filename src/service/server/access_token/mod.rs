//! Verifies and makes access tokens: JWTs that admit one user to one chain, or let a back end
//! manage rooms.

mod claims;
mod jws;
mod key_file;
mod pem;
mod refusal;
mod secret;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, path::Path, sync::Arc};

use ring::digest::{Context, SHA256};

use self::jws::{AccessKey, SignedToken};
pub(super) use self::refusal::BadEncoding;
pub(crate) use self::{
    claims::{AccessClaims, is_user},
    key_file::KeyFileError,
    refusal::AccessRefusal,
};

/// The keys that may have signed a token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AccessKeys(Arc<[AccessKey]>);

impl AccessKeys {
    pub(crate) fn read(path: &Path) -> Result<Self, KeyFileError> {
        Ok(Self(key_file::read(path)?.into()))
    }

    /// Returns the claims of a token that one of the keys has signed. They are not checked yet.
    pub(super) fn open(&self, token: &str) -> Result<AccessClaims, AccessRefusal> {
        if self.0.is_empty() {
            return Err(AccessRefusal::NoKeys);
        }
        let payload = SignedToken::parse(token)?.open(&self.0).ok_or(AccessRefusal::Signature)?;
        let claims = serde_json::from_slice(&payload).map_err(|_| AccessRefusal::Malformed)?;
        Ok(AccessClaims(claims))
    }

    /// Signs a token with the first key that can sign. Returns `None` if all keys are public.
    pub(crate) fn sign(&self, claims: &AccessClaims) -> Option<String> {
        self.0.iter().find_map(|key| key.sign(&claims.0))
    }

    /// Returns a checksum of the keys and settings, for comparing instances. Anybody may read the
    /// checksum, so it is deliberately too short to confirm a guessed secret.
    pub(super) fn checksum(&self, settings: &str) -> u16 {
        let mut hash = Context::new(&SHA256);
        hash.update(settings.as_bytes());
        for key in BTreeSet::from_iter(self.0.iter().map(|key| &key.bytes)) {
            hash.update(key);
        }
        u16::from_be_bytes(*hash.finish().as_ref().first_chunk().expect("it has 32 bytes"))
    }
}
