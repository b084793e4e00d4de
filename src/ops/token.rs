//! Makes an access token, as an application's back end would.

use std::{path::Path, time::Duration};

use crate::{
    base::{clock, limits::USER_BYTES_MAX},
    server::{AccessClaims, AccessKeys},
};

/// Returns a token that is signed with a key from the file, or what is wrong with the arguments.
pub(crate) fn issue(
    keys_file: &Path,
    chain: String,
    user: String,
    size: Option<u64>,
    valid_for: Duration,
) -> Result<String, String> {
    let keys =
        AccessKeys::read(keys_file).map_err(|error| format!("--access-keys-file {error}"))?;
    let claims = AccessClaims { chain, sub: user, size };
    if !claims.is_valid() {
        return Err(format!("the user must be printable text of 1 to {USER_BYTES_MAX} bytes"));
    }
    let expiry = (clock::unix_milliseconds() / 1000).saturating_add(valid_for.as_secs());
    keys.sign(&claims, expiry).ok_or_else(|| {
        format!("{} has only public keys; name a secret or the private key", keys_file.display())
    })
}
