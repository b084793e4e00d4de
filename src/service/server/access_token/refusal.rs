//! The reasons for refusing a token. Of the token, an error message quotes only the room's name.

use crate::base::limits::{ACCESS_TOKEN_BYTES_MAX, USER_BYTES_MAX};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessRefusal {
    #[error(
        "this service requires an access token; the application's back end issues it (or the \
         operator sets --access-tokens optional)"
    )]
    Missing,
    #[error("this service has no keys for access tokens (--access-keys-file)")]
    NoKeys,
    #[error("the access token is not a JWT that is signed with HS256, RS256, ES256 or EdDSA")]
    Malformed,
    #[error("the access token {0}")]
    Encoding(#[from] BadEncoding),
    #[error("no key of this service has signed the access token")]
    Signature,
    #[error("the access token's claim {0}")]
    Claim(#[from] BadClaim),
    #[error(
        "the access token is for the room {named:?}, but the node joins {joined:?}; the claim \
         chain must be that name, with any seats"
    )]
    Chain { named: String, joined: String },
    #[error("the access token has expired; get a new one")]
    Expired,
    #[error("the access token is not valid yet; check the clock of its issuer")]
    Early,
}

/// Why a token that may well be genuine cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadEncoding {
    #[error(
        "has more than {ACCESS_TOKEN_BYTES_MAX} bytes; have the back end leave out the claims that \
         the service does not read"
    )]
    TooLarge,
    #[error("begins with `Bearer`; pass only the text after that word")]
    Bearer,
    #[error("has quotes, spaces or line breaks; pass only the JWT itself")]
    Surplus,
    #[error("has the padding `=`; encode its three parts in base64url without padding")]
    Padding,
    #[error("has `+` or `/`; encode its three parts in base64url, not base64")]
    Alphabet,
    #[error(
        "has its ES256 signature in DER; a JWT needs r and s as 64 raw bytes (IEEE P1363), as a \
         JWT library writes them"
    )]
    DerSignature,
    #[error("has the header crit, but the service supports no extension; leave it out")]
    Extension,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadClaim {
    #[error("chain must be a room's name, as text")]
    Chain,
    #[error("sub must be printable text of 1 to {USER_BYTES_MAX} bytes; put a number in quotes")]
    User,
    #[error("{0} must be a number: a Unix time in seconds")]
    Time(&'static str),
    #[error("{0} must be in seconds, not milliseconds")]
    Unit(&'static str),
    #[error("size must be a whole number from 1 on, without quotes")]
    Size,
    #[error("aud does not name this service's --access-audience")]
    Audience,
    #[error(
        "aud is missing, and must name this service's --access-audience (or the operator sets \
         --access-audience-required off)"
    )]
    NoAudience,
    #[error("emnet must be an object with no keys but moderate, exclusive, write and manage")]
    Grants,
    #[error("emnet.{0} must be true or false")]
    Grant(&'static str),
    #[error("emnet.manage is for a back end: such a token has no sub, and admits no node")]
    Manages,
    #[error("emnet.manage must be true; a token for joining manages nothing")]
    Joins,
}

impl AccessRefusal {
    /// Returns the refusal's label in metrics.
    pub(in crate::server) fn as_str(&self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::NoKeys => "no_keys",
            Self::Malformed | Self::Encoding(_) => "malformed",
            Self::Signature => "signature",
            Self::Claim(_) => "claims",
            Self::Chain { .. } => "chain",
            Self::Expired => "expired",
            Self::Early => "early",
        }
    }

    /// Returns whether the token had a valid signature, and so was not an attempt at guessing.
    pub(crate) fn is_authentic(&self) -> bool {
        matches!(self, Self::Claim(_) | Self::Chain { .. } | Self::Expired | Self::Early)
    }
}
