//! Reads a native node's secret and key from their files, or makes them.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write as _},
    path::Path,
};

use super::key_file;
use crate::{
    base::log,
    client::{
        JoinFailed,
        core::keys::KeySeed,
        options::{NodeIdentity, NodeOptions, random_bytes, trim},
    },
    platform::{private::for_owner_only, text::read_file},
};

impl NodeOptions {
    pub(super) fn identity(&self, chain: &str) -> Result<NodeIdentity, JoinFailed> {
        let secret = match &self.secret_file {
            Some(path) => load_or_create_secret(path)
                .map_err(|source| JoinFailed::Secret { path: path.clone(), source })?,
            None => new_secret()?,
        };
        self.identity_with(chain, secret, key_seed(self.secret_file.as_deref())?)
    }
}

/// Returns the seed that is stored beside a secret file, or else a new one for this process. It
/// is never derived from the secret, which the service sees.
fn key_seed(secret_file: Option<&Path>) -> io::Result<KeySeed> {
    let new = random_bytes()?;
    let stored = secret_file.map(key_file::path_beside).and_then(|path| {
        let warn = |error: &io::Error| {
            let file = path.display();
            log::warn!(%file, %error, "cannot keep the node's key; each start has a new one");
        };
        key_file::load_or_store(&path, new).inspect_err(warn).ok()
    });
    Ok(stored.unwrap_or(new))
}

/// Returns 128 random bits.
fn new_secret() -> io::Result<String> {
    Ok(format!("{:032x}", u128::from_be_bytes(random_bytes()?)))
}

/// Reads the secret, or creates one. An empty file counts as missing, because a power cut can leave
/// a new file empty.
fn load_or_create_secret(path: &Path) -> io::Result<String> {
    match File::open(path).and_then(read_file).and_then(|it| io::read_to_string(it.as_slice())) {
        Ok(text) if !trim(&text).is_empty() => return Ok(trim(&text).to_owned()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(_) | Err(_) => {}
    }
    let secret = new_secret()?;
    let mut file =
        for_owner_only(OpenOptions::new().write(true).create(true).truncate(true)).open(path)?;
    writeln!(file, "{secret}")?;
    crate::platform::sync::sync_all(&file)?;
    Ok(secret)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_secret_is_made_once_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let options = NodeOptions { secret_file: Some(path.clone()), ..NodeOptions::default() };
        let secret = |options: &NodeOptions| options.identity("").unwrap().credentials.secret;
        let first = secret(&options);
        assert_eq!(secret(&options), first);
        assert_ne!(secret(&NodeOptions::default()), first);
        fs::write(&path, format!("\u{feff} {}\r\n", fs::read_to_string(&path).unwrap())).unwrap();
        assert_eq!(secret(&options), first);
        fs::write(&path, "\n").unwrap();
        assert_ne!(secret(&options), first);
        let options =
            NodeOptions { secret_file: Some(dir.path().into()), ..NodeOptions::default() };
        assert!(matches!(options.identity(""), Err(JoinFailed::Secret { .. })));
    }
}
