//! The admin token that an instance makes for itself, in a private file of its data directory.
//!
//! A loopback connection does not say which account made it, but only the instance's own account
//! and root can read this file. A denied request learns the file's path from a header, so the
//! commands need no flag, wherever the directory is.
//!
//! Any local program can listen on a free port and send that header. So the token ends with the
//! address of its instance, and a command sends it only there. Each start makes a new token, so a
//! program that takes over the port of a stopped instance gets nothing of value.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    net::SocketAddr,
    path::{Path, PathBuf},
};

use axum::http::{HeaderMap, HeaderName};

use crate::{
    base::runtime,
    net::directory::covers,
    platform::{
        files::open_regular,
        private::for_owner_only,
        text::{FILE_MIB_MAX, read_text_from},
    },
};

/// The response header with the absolute path of the token's file.
pub(super) const FILE_HEADER: HeaderName = HeaderName::from_static("emnetchain-token-file");

const FILE_NAME: &str = "admin.token";

/// An instance's own admin token: `RANDOM@IP:PORT`.
#[derive(Clone)]
pub struct LocalToken {
    text: String,
    address: SocketAddr,
}

impl std::fmt::Debug for LocalToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalToken").field("address", &self.address).finish_non_exhaustive()
    }
}

impl LocalToken {
    /// Returns where a data directory keeps the token.
    pub fn path_in(data_dir: &Path) -> PathBuf {
        data_dir.join(FILE_NAME)
    }

    /// Returns the token file that a response names.
    pub fn path_named_by(headers: &HeaderMap) -> Option<&Path> {
        let path = Path::new(str::from_utf8(headers.get(FILE_HEADER)?.as_bytes()).ok()?);
        path.ends_with(FILE_NAME).then_some(path)
    }

    /// Replaces the file with a new token for the HTTP server at `address`. It needs no sync,
    /// because no token outlives its process.
    pub(super) fn create(path: &Path, address: SocketAddr) -> io::Result<Self> {
        let text = format!("{:032x}@{address}", runtime::random()?);
        // An existing file would keep its owner and its mode.
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let mut file = for_owner_only(File::options().write(true).create_new(true)).open(path)?;
        file.write_all(format!("{text}\n").as_bytes())?;
        Ok(Self { text, address })
    }

    /// Reads the token from its file.
    ///
    /// # Errors
    /// If the file is unreadable, or no instance has written it.
    pub fn read(path: &Path) -> io::Result<Self> {
        let file = open_regular(path, File::options().read(true))?;
        let text = read_text_from(file, FILE_MIB_MAX)?.trim().to_owned();
        let address = text.split_once('@').and_then(|(_, address)| address.parse().ok());
        let address = address.ok_or_else(|| io::Error::other("no instance has written it"))?;
        Ok(Self { text, address })
    }

    /// Returns the listen address of the instance's HTTP server.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the token, if a connection to `peer` leads to its instance.
    pub fn for_peer(&self, peer: SocketAddr) -> Option<&str> {
        let ip = peer.ip().to_canonical();
        let is_own = ip.is_loopback()
            && peer.port() == self.address.port()
            && covers(self.address.ip().to_canonical(), ip);
        is_own.then_some(&self.text)
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::files::{mode, set_mode};

    #[test]
    fn each_token_is_new_and_private() {
        let dir = tempfile::tempdir().unwrap();
        let (path, address) = (LocalToken::path_in(dir.path()), "[::]:9180".parse().unwrap());
        let first = LocalToken::create(&path, address).unwrap();
        set_mode(&path, 0o644);
        let second = LocalToken::create(&path, address).unwrap();
        assert_ne!(first.text, second.text);
        assert_eq!(mode(&path), 0o600);
        let read = LocalToken::read(&path).unwrap();
        assert_eq!((read.text(), read.address()), (second.text(), address));
        assert!(!format!("{read:?}").contains(&read.text[..32]));
    }

    #[test]
    fn a_token_is_only_for_its_own_listener_on_loopback() {
        for (listener, peer, is_own) in [
            ("127.0.0.1:9180", "127.0.0.1:9180", true),
            ("127.0.0.1:9180", "[::ffff:127.0.0.1]:9180", true),
            ("127.0.0.1:9180", "127.0.0.1:9181", false),
            ("127.0.0.1:9180", "127.0.0.2:9180", false),
            ("127.0.0.1:9180", "[::1]:9180", false),
            ("0.0.0.0:9180", "127.0.0.2:9180", true),
            ("0.0.0.0:9180", "[::1]:9180", false),
            ("[::]:9180", "127.0.0.1:9180", true),
            ("[::]:9180", "192.0.2.1:9180", false),
        ] {
            let token = LocalToken { text: "secret".into(), address: listener.parse().unwrap() };
            let given = token.for_peer(peer.parse().unwrap());
            assert_eq!(given.is_some(), is_own, "{listener} at {peer}");
        }
    }
}
