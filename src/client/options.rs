//! The node as its neighbours and the service are to know it.

use std::{
    fmt,
    fs::{self, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use super::{
    JoinFailed,
    core::{Card, link::auth::NodeKey},
};
use crate::{platform::private::for_owner_only, wire::v2::client::Credentials};

/// The fields of a CONNECT that stay the same, in bytes: with the others, the original reads 1024.
const CARD_BYTES_MAX: usize = 800;

/// The texts by which others know a node, and what it proves itself by. All of it may be left out,
/// and only a service that speaks protocol 2 takes notice of it.
#[derive(Clone, Default)]
pub struct NodeOptions {
    /// A name for people, of at most 32 bytes.
    pub name: String,
    /// Any text for the neighbours, of at most 256 bytes.
    pub data: String,
    /// The token that the operator of a chain gives to its clients, of at most 128 bytes. Over
    /// `emnet://` all that are on the way can read it; `emnets://` keeps it secret.
    pub token: String,
    /// A file with the certificates (PEM) of the authorities that may vouch for the service, in the
    /// place of those that the system trusts. It is for `emnets://` only.
    pub ca: Option<PathBuf>,
    /// A file for the secret by which the service knows the node; it is made if it is not there.
    /// With it a program that starts again takes its place again. Of two programs with one file,
    /// the later one takes the place of the other.
    pub secret_file: Option<PathBuf>,
}

/// A log must not have the token.
impl fmt::Debug for NodeOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeOptions").field("name", &self.name).finish_non_exhaustive()
    }
}

impl NodeOptions {
    /// Returns the card of a node that begins.
    pub(super) fn card(&self, chain: &str) -> Result<Card, JoinFailed> {
        let secret = match &self.secret_file {
            Some(path) => secret_in(path)
                .map_err(|source| JoinFailed::Secret { path: path.clone(), source })?,
            None => new_secret()?,
        };
        let key = NodeKey::new(random_bytes()?);
        let credentials = Credentials {
            secret,
            chain: chain.to_owned(),
            token: trim(&self.token).to_owned(),
            name: self.name.clone(),
            key: key.public.clone(),
            data: self.data.clone(),
        };
        let length = credentials.encoded_len();
        if length > CARD_BYTES_MAX {
            return Err(JoinFailed::TooMuch(length));
        }
        Ok(Card { credentials, key })
    }
}

/// Removes what editors and shells put around a value: a byte order mark and whitespace.
pub(super) fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

/// Returns 128 random bits.
fn new_secret() -> io::Result<String> {
    Ok(format!("{:032x}", u128::from_be_bytes(random_bytes()?)))
}

fn random_bytes<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}

/// Reads the secret in a file. An empty one is what a power cut leaves of a new one.
fn secret_in(path: &Path) -> io::Result<String> {
    match fs::read_to_string(path) {
        Ok(text) if !trim(&text).is_empty() => return Ok(trim(&text).to_owned()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(_) | Err(_) => {}
    }
    let secret = new_secret()?;
    let mut file =
        for_owner_only(OpenOptions::new().write(true).create(true).truncate(true)).open(path)?;
    writeln!(file, "{secret}")?;
    file.sync_all()?;
    Ok(secret)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::v2::client::ClientRequest;

    #[test]
    fn a_secret_is_made_once_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let options = NodeOptions { secret_file: Some(path.clone()), ..NodeOptions::default() };
        let secret = |options: &NodeOptions| options.card("").unwrap().credentials.secret;
        let first = secret(&options);
        assert_eq!(secret(&options), first);
        assert_ne!(secret(&NodeOptions::default()), first);
        fs::write(&path, format!("\u{feff} {}\r\n", fs::read_to_string(&path).unwrap())).unwrap();
        assert_eq!(secret(&options), first);
        fs::write(&path, "\n").unwrap();
        assert_ne!(secret(&options), first);
        let options =
            NodeOptions { secret_file: Some(dir.path().into()), ..NodeOptions::default() };
        assert!(matches!(options.card(""), Err(JoinFailed::Secret { .. })));
    }

    #[test]
    fn what_the_original_would_not_read_whole_is_refused() {
        let card = |data: &str| {
            let options = NodeOptions { data: data.repeat(256), ..NodeOptions::default() };
            options.card(&"x".repeat(64))
        };
        assert!(card("x").is_ok());
        assert!(matches!(card("{"), Err(JoinFailed::TooMuch(_))));
    }

    #[test]
    fn the_longest_connect_fits_the_single_read_of_the_original() {
        let socket = "[1111:2222:3333:4444:5555:6666:7777:8888]:65535".parse().unwrap();
        let data = "x".repeat(CARD_BYTES_MAX - r#","data":"""#.len());
        let credentials = Credentials { data, ..Credentials::default() };
        let connect = ClientRequest::connect([socket; 2], 1 << 53, &credentials).encode();
        assert!(connect.len() <= 1000, "{}", connect.len());
    }

    #[test]
    fn a_token_goes_to_the_service_and_to_no_log() {
        let options =
            NodeOptions { token: "\u{feff}open sesame\r\n".into(), ..NodeOptions::default() };
        assert_eq!(options.card("").unwrap().credentials.token, "open sesame");
        assert!(!format!("{options:?}").contains("sesame"));
    }
}
