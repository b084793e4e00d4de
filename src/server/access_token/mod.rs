//! Verifies and makes access tokens: JWTs that admit one user to one chain.

mod crypto;
mod key_file;
#[cfg(test)]
mod tests;

use std::{path::Path, sync::Arc};

use jsonwebtoken::{
    Algorithm, DecodingKey, EncodingKey, Header, Validation, decode, decode_header, encode,
    errors::ErrorKind,
};
use serde::{Deserialize, Serialize};

use self::key_file::AccessKey;
pub(crate) use self::key_file::KeyFileError;
use crate::{
    base::{ids::ChainName, limits::USER_BYTES_MAX, sanitise::plain},
    registry::TokenAccess,
};

/// How far the clock of a back end may be ahead, in seconds.
const CLOCK_SKEW: u64 = 60;

/// The claims that are this service's own. The library checks the times.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AccessClaims {
    pub(crate) chain: String,
    pub(crate) sub: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) size: Option<u64>,
}

/// Why an access token admits no newcomer. No text quotes the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AccessRefusal {
    #[error("this service requires an access token; the application's back end issues it")]
    Missing,
    #[error("this service has no keys for access tokens (--access-keys-file)")]
    NoKeys,
    #[error("the access token is not a JWT that is signed with HS256 or EdDSA")]
    Malformed,
    #[error("no key of this service has signed the access token")]
    Signature,
    #[error(
        "the access token must have the claims chain, sub (printable text of 1 to \
         {USER_BYTES_MAX} bytes) and exp, may have size (1 or more), and must have no aud"
    )]
    Claims,
    #[error("the access token is for another chain")]
    Chain,
    #[error("the access token has expired; get a new one")]
    Expired,
    #[error("the access token is not valid yet; check the clock of its issuer")]
    Early,
}

impl AccessRefusal {
    /// Returns its label in metrics.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::NoKeys => "no_keys",
            Self::Malformed => "malformed",
            Self::Signature => "signature",
            Self::Claims => "claims",
            Self::Chain => "chain",
            Self::Expired => "expired",
            Self::Early => "early",
        }
    }
}

/// The keys that may have signed a token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AccessKeys(Arc<[AccessKey]>);

impl AccessKeys {
    pub(crate) fn read(path: &Path) -> Result<Self, KeyFileError> {
        Ok(Self(key_file::read(path)?.into()))
    }

    /// Returns what a token allows in a chain.
    pub(super) fn verify(
        &self,
        token: &str,
        chain: &ChainName,
    ) -> Result<TokenAccess, AccessRefusal> {
        if self.0.is_empty() {
            return Err(AccessRefusal::NoKeys);
        }
        crypto::ensure_provider();
        let algorithm = decode_header(token).map_err(|_| AccessRefusal::Malformed)?.alg;
        if !matches!(algorithm, Algorithm::HS256 | Algorithm::EdDSA) {
            return Err(AccessRefusal::Malformed);
        }
        let mut validation = Validation::new(algorithm);
        (validation.validate_nbf, validation.leeway) = (true, CLOCK_SKEW);
        // That takes the leeway from `exp` again.
        validation.reject_tokens_expiring_in_less_than = CLOCK_SKEW;
        for key in self.0.iter().filter_map(|key| key.for_verifying(algorithm)) {
            match decode::<AccessClaims>(token, &key, &validation) {
                Ok(token) => return token.claims.grant(chain),
                Err(error) if *error.kind() == ErrorKind::InvalidSignature => {}
                Err(error) => return Err(refusal_for(error.kind())),
            }
        }
        Err(AccessRefusal::Signature)
    }

    /// Returns a token that expires at a Unix time, by the first key that can sign; `None` if all
    /// are public.
    pub(crate) fn sign(&self, claims: &AccessClaims, exp: u64) -> Option<String> {
        #[derive(Serialize)]
        struct TimedClaims<'a> {
            #[serde(flatten)]
            claims: &'a AccessClaims,
            exp: u64,
        }
        crypto::ensure_provider();
        let (algorithm, key) = self.0.iter().find_map(AccessKey::for_signing)?;
        encode(&Header::new(algorithm), &TimedClaims { claims, exp }, &key).ok()
    }
}

fn refusal_for(error: &ErrorKind) -> AccessRefusal {
    if *error == ErrorKind::ExpiredSignature {
        AccessRefusal::Expired
    } else if *error == ErrorKind::ImmatureSignature {
        AccessRefusal::Early
    } else if matches!(error, ErrorKind::Base64(_)) {
        AccessRefusal::Malformed
    } else {
        AccessRefusal::Claims
    }
}

impl AccessClaims {
    /// Members print the user, and compare it, so it is refused rather than cleaned.
    pub(crate) fn is_valid(&self) -> bool {
        (1..=USER_BYTES_MAX).contains(&self.sub.len())
            && plain(&self.sub) == self.sub
            && !self.chain.is_empty()
            && self.size != Some(0)
    }

    fn grant(self, chain: &ChainName) -> Result<TokenAccess, AccessRefusal> {
        if !self.is_valid() {
            return Err(AccessRefusal::Claims);
        }
        if ChainName::parse(&self.chain).as_ref() != Some(chain) {
            return Err(AccessRefusal::Chain);
        }
        Ok(TokenAccess::Granted { user: self.sub.into(), size: self.size })
    }
}

impl AccessKey {
    fn for_verifying(&self, algorithm: Algorithm) -> Option<DecodingKey> {
        match self {
            Self::Secret(secret) if algorithm == Algorithm::HS256 => {
                DecodingKey::from_secret(secret.as_bytes()).ok()
            }
            Self::Ed25519 { public, .. } if algorithm == Algorithm::EdDSA => {
                Some(DecodingKey::from_ed_der(public))
            }
            Self::Secret(_) | Self::Ed25519 { .. } => None,
        }
    }

    fn for_signing(&self) -> Option<(Algorithm, EncodingKey)> {
        Some(match self {
            Self::Secret(secret) => {
                (Algorithm::HS256, EncodingKey::from_secret(secret.as_bytes()).ok()?)
            }
            Self::Ed25519 { pkcs8, .. } => {
                (Algorithm::EdDSA, EncodingKey::from_ed_der(pkcs8.as_ref()?))
            }
        })
    }
}
