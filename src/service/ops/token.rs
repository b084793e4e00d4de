//! Makes an access token, as an application's back end would.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use serde_json::{Value, json};

use crate::{
    base::{clock, ids::ChainName, limits::USER_BYTES_MAX, room::Grants},
    server::{AccessClaims, AccessKeys, AccessRefusal, KeyFileError, is_user},
};

/// Why no token can be made.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    #[error("--access-keys-file {0}")]
    Keys(KeyFileError),
    #[error("the user must be printable text of 1 to {USER_BYTES_MAX} bytes")]
    BadUser,
    #[error("only a token with --manage can be for all rooms")]
    AllChains,
    #[error("--valid-for is too long")]
    Validity(#[source] AccessRefusal),
    #[error("{} has only public keys; name a secret or the private key", .0.display())]
    NoSigningKey(PathBuf),
}

/// Whom a token is for.
pub enum TokenHolder {
    BackEnd,
    User { name: String, size: Option<u64>, grants: Grants },
}

/// Returns a token that is signed with a key from the file.
pub fn issue(
    keys_file: &Path,
    chain: &str,
    holder: TokenHolder,
    audience: Option<&str>,
    valid_for: Duration,
) -> Result<String, IssueError> {
    let keys = AccessKeys::read(keys_file).map_err(IssueError::Keys)?;
    let now = clock::unix_seconds();
    let mut claims = json!({"chain": chain, "exp": now.saturating_add(valid_for.as_secs())});
    if let Some(audience) = audience {
        claims["aud"] = audience.into();
    }
    match holder {
        TokenHolder::BackEnd => claims["emnet"]["manage"] = Value::Bool(true),
        TokenHolder::User { name, .. } if !is_user(&name) => return Err(IssueError::BadUser),
        TokenHolder::User { name, size, grants } => {
            ChainName::parse(chain).ok_or(IssueError::AllChains)?;
            claims["sub"] = name.into();
            size.inspect(|size| claims["size"] = json!(size));
            grants.moderate.inspect(|may| claims["emnet"]["moderate"] = json!(may));
            for (name, is_granted) in [("exclusive", grants.exclusive), ("write", grants.write)] {
                if is_granted {
                    claims["emnet"][name] = Value::Bool(true);
                }
            }
        }
    }
    let claims = AccessClaims(claims);
    // At time 0, because `--valid-for 0s` makes a token that has expired already.
    claims.check(audience, 0).map_err(IssueError::Validity)?;
    keys.sign(&claims).ok_or_else(|| IssueError::NoSigningKey(keys_file.to_owned()))
}
