//! Checks the permissions of files that hold secrets, and reads token files.

use std::{
    fs::{self, Metadata},
    io,
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use crate::platform::{files::mode_and_owner, text::read_text};

/// The length of a token: long enough to resist guessing at the rate limit, and short enough for an
/// HTTP header.
const TOKEN_BYTES: RangeInclusive<usize> = 8..=4096;

/// A file with a secret that other users can read.
#[derive(Debug, thiserror::Error)]
#[error("{}: other users can read it (mode {mode:03o}); {}", path.display(), remedy(path))]
pub struct Exposed {
    path: PathBuf,
    mode: u32,
}

/// Kubernetes mounts a Secret read-only, as links into a folder `..data`.
fn remedy(path: &Path) -> &'static str {
    if fs::read_link(path).is_ok_and(|target| target.starts_with("..data")) {
        "give the Secret's volume `defaultMode: 0440`, and the pod an `fsGroup`"
    } else {
        "`chmod 600` it"
    }
}

/// Why a token file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// It can be read by others.
    #[error(transparent)]
    Exposed(#[from] Exposed),
    /// It has characters that an HTTP header cannot carry.
    #[error("{}: it must hold one line of visible ASCII characters", path.display())]
    Invisible {
        /// The file.
        path: PathBuf,
    },
    /// The token is too short or too long.
    #[error(
        "{}: a token of {length} characters; it must have {} at least and {} at most: make one \
         with `head -c 32 /dev/urandom | base64`",
        path.display(), TOKEN_BYTES.start(), TOKEN_BYTES.end()
    )]
    Length {
        /// The file.
        path: PathBuf,
        /// Characters of the token.
        length: usize,
    },
    /// The access token is too long.
    #[error("{}: the access token has {length} bytes, and may have {limit}", path.display())]
    AccessLength {
        /// The file.
        path: PathBuf,
        /// Bytes of the token.
        length: usize,
        /// The limit.
        limit: usize,
    },
    /// The file cannot be read.
    #[error("{} cannot be read: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// The owner of files that the system hands to a service.
const ROOT: u32 = 0;

/// Checks that a file is private. A file owned by root may be group-readable, which is how
/// Kubernetes and systemd pass secrets to an unprivileged service. Every file passes on Windows,
/// which has no such permissions.
///
/// # Errors
/// If others can read it.
pub fn expect_private(path: &Path, file: &Metadata) -> Result<(), Exposed> {
    exposure(file).map_or(Ok(()), |mode| Err(Exposed { path: path.to_owned(), mode }))
}

/// Returns the permissions of a file that is not [private](expect_private).
pub fn exposure(file: &Metadata) -> Option<u32> {
    mode_and_owner(file).and_then(|(mode, owner)| exposed(mode, owner))
}

/// Reads the operators' token from its file.
///
/// # Errors
/// If the file is unreadable or readable by others, or the token is invalid.
pub fn read_token(path: &Path) -> Result<String, TokenError> {
    read_line(path, |length| {
        let error = TokenError::Length { path: path.to_owned(), length };
        if length == 0 || TOKEN_BYTES.contains(&length) { Ok(()) } else { Err(error) }
    })
}

/// Reads an access token of at most `limit` bytes from its file.
///
/// # Errors
/// As [`read_token`].
pub fn read_access_token(path: &Path, limit: usize) -> Result<String, TokenError> {
    read_line(path, |length| {
        let error = TokenError::AccessLength { path: path.to_owned(), length, limit };
        if length <= limit { Ok(()) } else { Err(error) }
    })
}

fn read_line(
    path: &Path,
    check_length: impl FnOnce(usize) -> Result<(), TokenError>,
) -> Result<String, TokenError> {
    let path = path.to_owned();
    let unreadable = |source| TokenError::Unreadable { path: path.clone(), source };
    expect_private(&path, &fs::metadata(&path).map_err(unreadable)?)?;
    let text = read_text(&path).map_err(unreadable)?;
    let token = text.trim();
    check_length(token.len())?;
    // It is sent in an HTTP header, which preserves only these characters (RFC 9110, 5.5).
    let is_visible = token.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ');
    if token.is_empty() || !is_visible {
        return Err(TokenError::Invisible { path });
    }
    Ok(token.to_owned())
}

fn exposed(mode: u32, owner: u32) -> Option<u32> {
    let forbidden = if owner == ROOT { 0o037 } else { 0o077 };
    (mode & forbidden != 0).then_some(mode)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::platform::files::set_mode;

    #[test]
    #[cfg(unix)]
    fn the_advice_for_a_kubernetes_secret_is_not_chmod() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access.keys");
        std::os::unix::fs::symlink("..data/access.keys", &path).unwrap();
        let text = Exposed { path, mode: 0o644 }.to_string();
        assert!(text.contains("defaultMode") && !text.contains("chmod"), "{text}");
    }

    #[test]
    fn a_token_must_be_8_to_4096_printable_ascii_characters() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        let read = |text: &str| {
            fs::write(&path, text).unwrap();
            set_mode(&path, 0o600);
            read_token(&path)
        };
        assert_eq!(read(" s3cret!!\n").unwrap(), "s3cret!!");
        assert_eq!(read("open sesame").unwrap(), "open sesame");
        for text in ["", " \n", "open\nsesame", "open\tsesame", "open sesame\u{1}", "open sesäme"]
        {
            assert_matches!(read(text), Err(TokenError::Invisible { .. }));
        }
        for (length, is_good) in [(1, false), (7, false), (8, true), (4096, true), (4097, false)] {
            match read(&"x".repeat(length)) {
                Ok(token) => assert!(is_good && token.len() == length),
                Err(why) => {
                    let told = format!("{length} characters; it must have 8 at least and 4096");
                    assert!(!is_good && why.to_string().contains(&told), "{why}");
                }
            }
        }
        assert!(read_token(dir.path()).is_err(), "a directory is no file");
    }

    #[test]
    fn a_secret_may_be_group_readable_only_if_root_owns_it() {
        for (mode, owner, is_private) in [
            (0o600, 1000, true),
            (0o400, 1000, true),
            (0o640, 1000, false),
            (0o604, 1000, false),
            (0o600, ROOT, true),
            (0o440, ROOT, true),
            (0o640, ROOT, true),
            (0o660, ROOT, false),
            (0o644, ROOT, false),
        ] {
            assert_eq!(exposed(mode, owner).is_none(), is_private, "{mode:o} of {owner}");
        }
    }
}
