//! The options for joining a chain, and the node identity (secret and key pair) that is built from
//! them.

mod key_file;

use std::{
    fmt,
    fs::{self, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    JoinFailed,
    core::{keys::NodeKeys, link::datagram::auth::NodeKey},
};
use crate::{platform::private::for_owner_only, wire::v2::client::Credentials};

/// Maximum encoded size of the credentials. The original implementation reads 1,024 bytes once,
/// which must hold the whole CONNECT.
const CREDENTIALS_BYTES_MAX: usize = 800;

/// Options for [`Chain::join_with`](super::Chain::join_with). All are optional, and take effect
/// only with protocol 2.
#[derive(Clone, Default)]
pub struct NodeOptions {
    /// A display name of at most 32 bytes.
    pub name: String,
    /// Application data of at most 256 bytes, which the service passes to the neighbours.
    pub data: String,
    /// The token of the chain's join policy, of at most 128 bytes. `emnet://` sends it in
    /// plaintext; `emnets://` encrypts it.
    pub token: String,
    /// A PEM file of CA certificates to trust instead of the system's. Only valid with `emnets://`.
    pub ca: Option<PathBuf>,
    /// A file that stores the secret which identifies the node; it is created if missing. With it,
    /// a restarted program resumes its position in the chain. If two programs share a file, the
    /// later one takes over. The node's private keys are kept beside it, in a file with `.keys`
    /// appended to the name; if that fails, they last only as long as the process.
    pub secret_file: Option<PathBuf>,
}

/// The parts of a node's identity that are fixed for its lifetime.
pub(super) struct NodeIdentity {
    pub(super) credentials: Credentials,
    /// The key pair whose public half is in `credentials`.
    pub(super) key: NodeKey,
    pub(super) keys: Arc<NodeKeys>,
}

/// Omits the token, so that it cannot end up in a log.
impl fmt::Debug for NodeOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeOptions").field("name", &self.name).finish_non_exhaustive()
    }
}

impl NodeOptions {
    /// Builds the identity of a new node, with a fresh key pair for the datagram protocol.
    pub(super) fn identity(&self, chain: &str) -> Result<NodeIdentity, JoinFailed> {
        let secret = match &self.secret_file {
            Some(path) => load_or_create_secret(path)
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
            access_token: String::new(),
        };
        let length = credentials.encoded_len();
        if length > CREDENTIALS_BYTES_MAX {
            return Err(JoinFailed::TooMuch(length));
        }
        Ok(NodeIdentity { credentials, key, keys: node_keys(self.secret_file.as_deref())? })
    }
}

/// Returns the keys that are stored beside a secret file, or else new ones for this process. They
/// are never derived from the secret, which the service sees.
pub(super) fn node_keys(secret_file: Option<&Path>) -> io::Result<Arc<NodeKeys>> {
    let new = random_bytes()?;
    let stored = secret_file.map(key_file::path_beside).and_then(|path| {
        let warn = |error: &io::Error| {
            let file = path.display();
            tracing::warn!(%file, %error, "cannot keep the node's key; each start has a new one");
        };
        key_file::load_or_store(&path, new).inspect_err(warn).ok()
    });
    Ok(NodeKeys::new(stored.unwrap_or(new), u64::from_be_bytes(random_bytes()?)))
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

/// Reads the secret, or creates one. An empty file counts as missing, because a power cut can leave
/// a new file empty.
fn load_or_create_secret(path: &Path) -> io::Result<String> {
    match fs::read_to_string(path) {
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
    use super::*;
    use crate::wire::v2::client::NodeRequest;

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

    #[test]
    fn what_the_original_would_not_read_whole_is_refused() {
        let identity = |data: &str| {
            let options = NodeOptions { data: data.repeat(256), ..NodeOptions::default() };
            options.identity(&"x".repeat(64))
        };
        assert!(identity("x").is_ok());
        assert!(matches!(identity("{"), Err(JoinFailed::TooMuch(_))));
    }

    #[test]
    fn the_longest_connect_fits_the_single_read_of_the_original() {
        let socket = "[1111:2222:3333:4444:5555:6666:7777:8888]:65535".parse().unwrap();
        let data = "x".repeat(CREDENTIALS_BYTES_MAX - r#","data":"""#.len());
        let credentials = Credentials { data, ..Credentials::default() };
        let connect = NodeRequest::connect([socket; 2], 1 << 53, &[], &credentials).encode();
        assert!(connect.len() <= 1000, "{}", connect.len());
    }

    #[test]
    fn a_token_goes_to_the_service_and_to_no_log() {
        let options =
            NodeOptions { token: "\u{feff}open sesame\r\n".into(), ..NodeOptions::default() };
        assert_eq!(options.identity("").unwrap().credentials.token, "open sesame");
        assert!(!format!("{options:?}").contains("sesame"));
    }
}
