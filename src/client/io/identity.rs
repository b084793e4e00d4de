//! Reads a native node's secret and key from their files, or makes them.

use std::{
    fs::File,
    io::{self, ErrorKind, Seek as _, Write as _},
    path::Path,
};

use super::{key_file, private_file};
use crate::{
    base::limits::SECRET_CHARACTERS,
    client::{
        JoinFailed,
        options::{NodeIdentity, NodeOptions, random_bytes},
    },
    platform::{
        private::restrict_to_owner,
        sync::sync_all,
        text::{FILE_MIB_MAX, read_text, read_text_from},
    },
};

impl NodeOptions {
    pub(super) fn identity(&self, chain: &str) -> Result<NodeIdentity, JoinFailed> {
        // The key is never derived from the secret, which the service sees.
        let mut secret = format!("{:032x}", u128::from_be_bytes(random_bytes()?));
        let mut seed = random_bytes()?;
        if let Some(path) = &self.secret_file {
            let keys = key_file::path_beside(path);
            secret = load_or_store_secret(path, &secret, keys.exists())
                .map_err(|source| JoinFailed::Secret { path: path.clone(), source })?;
            seed = key_file::load_or_store(&keys, seed)
                .map_err(|source| JoinFailed::Secret { path: keys, source })?;
        }
        self.identity_with(chain, secret, seed)
    }
}

/// Returns the stored secret. If there is none, it stores `new` first.
///
/// The key file is written after the secret. So an empty file that has a key file beside it has
/// lost its secret, and any other empty file is new, as from `mktemp`.
fn load_or_store_secret(path: &Path, new: &str, has_keys: bool) -> io::Result<String> {
    match read_secret(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => private_file::create(path, new)?,
        Ok(secret) if secret.is_empty() && has_keys => {}
        Ok(secret) if secret.is_empty() => fill(path, new)?,
        result => return result,
    }
    let lost = "the file has lost its secret; restore it, or delete it to get a new id";
    let secret = Some(read_secret(path)?).filter(|it| !it.is_empty());
    secret.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, lost))
}

fn read_secret(path: &Path) -> io::Result<String> {
    let (text, most) = (read_text(path)?, *SECRET_CHARACTERS.end());
    if text.trim().len() > most {
        let why =
            format!("it holds more than the {most} characters of a secret; name another file");
        return Err(io::Error::new(ErrorKind::InvalidData, why));
    }
    Ok(text.trim().to_owned())
}

/// Stores the secret in an empty file, with a single write. The file is not replaced, because it
/// may be a container's mount, or in a read-only directory.
fn fill(path: &Path, secret: &str) -> io::Result<()> {
    if !path.is_file() {
        return Err(io::Error::other("it is empty, and not a regular file"));
    }
    let mut file = File::options().read(true).write(true).open(path)?;
    restrict_to_owner(&file);
    // Of two processes that start at once, the first wins. Not every file system has locks.
    let _ = file.lock();
    if read_text_from(&file, FILE_MIB_MAX)?.trim().is_empty() {
        // A byte order mark may announce another encoding.
        file.set_len(0)?;
        file.rewind()?;
        file.write_all(format!("{secret}\n").as_bytes())?;
    }
    sync_all(&file)
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, fs, sync::Barrier, thread};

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
        fs::remove_file(&path).unwrap();
        assert_ne!(secret(&options), first);
        let options =
            NodeOptions { secret_file: Some(dir.path().into()), ..NodeOptions::default() };
        assert_matches!(options.identity("").err(), Some(JoinFailed::Secret { .. }));
    }

    fn secret_in(path: &Path) -> Result<String, JoinFailed> {
        let options = NodeOptions { secret_file: Some(path.into()), ..NodeOptions::default() };
        Ok(options.identity("")?.credentials.secret)
    }

    #[test]
    fn an_empty_file_gets_a_secret_only_if_it_was_never_in_use() {
        for empty in [&b""[..], b"\n", b"\xff\xfe\r\0\n\0"] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("secret");
            fs::write(&path, empty).unwrap();
            assert_eq!(secret_in(&path).unwrap(), secret_in(&path).unwrap());
            fs::write(&path, empty).unwrap();
            let Err(JoinFailed::Secret { source, .. }) = secret_in(&path) else {
                panic!("an emptied file is accepted");
            };
            assert!(source.to_string().contains("restore it, or delete it"), "{source}");
            assert_eq!(fs::read(&path).unwrap(), empty);
        }
    }

    #[test]
    fn processes_that_start_at_once_get_the_same_secret() {
        let dir = tempfile::tempdir().unwrap();
        for round in 0..10 {
            let (path, start) = (dir.path().join(round.to_string()), Barrier::new(8));
            let race = || {
                start.wait();
                secret_in(&path).unwrap()
            };
            let all = thread::scope(|scope| {
                [(); 8].map(|()| scope.spawn(race)).map(|thread| thread.join().unwrap())
            });
            assert_eq!(all, [&*read_secret(&path).unwrap(); 8]);
        }
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 20, "no draft is left");
    }
}
