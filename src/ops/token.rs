//! Makes an access token, as an application's back end would.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{
    base::{clock, limits::USER_BYTES_MAX},
    server::{AccessClaims, AccessKeys, KeyFileError},
};

/// Why no token can be made.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IssueError {
    #[error("--access-keys-file {0}")]
    Keys(KeyFileError),
    #[error("the user must be printable text of 1 to {USER_BYTES_MAX} bytes")]
    BadUser,
    #[error("{} has only public keys; name a secret or the private key", .0.display())]
    NoSigningKey(PathBuf),
}

/// Returns a token that is signed with a key from the file.
pub(crate) fn issue(
    keys_file: &Path,
    chain: String,
    user: String,
    size: Option<u64>,
    valid_for: Duration,
) -> Result<String, IssueError> {
    let keys = AccessKeys::read(keys_file).map_err(IssueError::Keys)?;
    let claims = AccessClaims { chain, sub: user, size };
    if !claims.is_valid() {
        return Err(IssueError::BadUser);
    }
    let expiry = (clock::unix_milliseconds() / 1000).saturating_add(valid_for.as_secs());
    keys.sign(&claims, expiry).ok_or_else(|| IssueError::NoSigningKey(keys_file.to_owned()))
}
