//! The file that keeps a node's private key. It is separate from the secret file, which earlier
//! releases must still read.
//!
//! It has one line: [`FORMAT`], the seed in base64url, and the member key, which shows damage.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};

use super::private_file;
use crate::{
    base::log,
    client::core::keys::{KeySeed, NodeKeys},
    platform::text::read_text,
};

const FORMAT: &str = "emnetchain-private-keys-1";

pub(super) fn path_beside(secret_file: &Path) -> PathBuf {
    let mut name = secret_file.as_os_str().to_owned();
    name.push(".keys");
    name.into()
}

/// Returns the stored seed. If there is no file, it stores `new` first; it replaces none.
///
/// Where the file can never exist, as beside a secret that is mounted read-only, no key is lost,
/// and `new` lasts as long as the process.
pub(super) fn load_or_store(path: &Path, new: KeySeed) -> io::Result<KeySeed> {
    use ErrorKind::{InvalidFilename, NotFound, PermissionDenied, ReadOnlyFilesystem};
    match load(path) {
        Err(error) if matches!(error.kind(), NotFound | InvalidFilename) => {}
        result => return result,
    }
    match private_file::create(path, &encode(new)) {
        Ok(()) => load(path),
        // The folder `/dev/fd`, which has a pipe's name, reports `NotFound`.
        Err(error)
            if matches!(
                error.kind(),
                InvalidFilename | NotFound | PermissionDenied | ReadOnlyFilesystem
            ) =>
        {
            let file = path.display();
            log::warn!(%file, %error, "cannot keep the node's key; each start has a new one");
            Ok(new)
        }
        Err(error) => Err(error),
    }
}

fn load(path: &Path) -> io::Result<KeySeed> {
    let damaged = "the file is damaged; restore it, or delete it to get a new key";
    let seed = decode(read_text(path)?.trim());
    seed.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, damaged))
}

fn encode(seed: KeySeed) -> String {
    let private = BASE64_URL_SAFE_NO_PAD.encode(seed);
    format!("{FORMAT} {private} {}", NodeKeys::new(seed, 0).public.signing)
}

fn decode(line: &str) -> Option<KeySeed> {
    let seed = BASE64_URL_SAFE_NO_PAD.decode(line.split(' ').nth(1)?).ok()?.try_into().ok()?;
    (encode(seed) == line).then_some(seed)
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::Barrier, thread};

    use super::*;
    use crate::{
        base::keys::PublicKeys,
        client::{JoinFailed, NodeOptions},
    };

    fn keys_with(secret_file: &Path) -> PublicKeys {
        let secret_file = Some(secret_file.to_owned());
        NodeOptions { secret_file, ..NodeOptions::default() }.identity("").unwrap().keys.public
    }

    #[test]
    fn keys_last_beside_an_unchanged_secret_and_do_not_follow_from_it() {
        let dir = tempfile::tempdir().unwrap();
        let (path, secret) = (dir.path().join("node.secret"), "0123456789-_abcdefghij\n");
        fs::write(&path, secret).unwrap();
        let (first, again) = (keys_with(&path), keys_with(&path));
        assert_eq!(first.signing, again.signing);
        assert_ne!(first.nonce, again.nonce);
        assert_eq!(fs::read_to_string(&path).unwrap(), secret);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "no draft is left");
        let file = dir.path().join("node.secret.keys");
        fs::remove_file(file).unwrap();
        assert_ne!(keys_with(&path).signing, first.signing);
    }

    #[test]
    fn a_damaged_file_is_an_error_and_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let (first, file) = (keys_with(&path), path_beside(&path));
        let whole = fs::read(&file).unwrap();
        let mut altered = whole.clone();
        altered[30] = if whole[30] == b'A' { b'B' } else { b'A' };
        for damaged in [&altered[..], &whole[..60], b"", b"\xff"] {
            fs::write(&file, damaged).unwrap();
            let options = NodeOptions { secret_file: Some(path.clone()), ..NodeOptions::default() };
            let Err(JoinFailed::Secret { path: named, source }) = options.identity("") else {
                panic!("{damaged:?} is accepted");
            };
            assert_eq!((&named, source.kind()), (&file, ErrorKind::InvalidData));
            assert_eq!(fs::read(&file).unwrap(), damaged);
        }
        fs::write(&file, whole).unwrap();
        assert_eq!(keys_with(&path).signing, first.signing);
    }

    #[test]
    fn where_the_file_cannot_exist_the_process_has_keys_of_its_own() {
        let dir = tempfile::tempdir().unwrap();
        // Unlike a read-only directory, a name that is too long stops root too.
        let longest = dir.path().join("s".repeat(255));
        assert_ne!(keys_with(&longest).signing, keys_with(&longest).signing);
    }

    #[test]
    fn processes_that_start_at_once_get_the_same_keys() {
        let dir = tempfile::tempdir().unwrap();
        let (path, start) = (&dir.path().join("keys"), &Barrier::new(8));
        let race = |byte| {
            start.wait();
            load_or_store(path, [byte; 32]).unwrap()
        };
        let all = thread::scope(|scope| {
            let threads = [0, 1, 2, 3, 4, 5, 6, 7].map(|byte| scope.spawn(move || race(byte)));
            threads.map(|thread| thread.join().unwrap())
        });
        assert!(all == [load(path).unwrap(); 8]);
    }
}
