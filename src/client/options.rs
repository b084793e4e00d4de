//! The options for joining a chain, and the node identity (secret and key pair) that is built from
//! them.

use std::{fmt, io, path::PathBuf, sync::Arc};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};

use super::{
    JoinFailed,
    core::keys::{KeySeed, NodeKeys},
};
use crate::{
    base::{
        argument::{clip, is_clipped},
        limits::MESSAGE_BYTES_MAX,
    },
    wire::v2::client::Credentials,
};

/// The most bytes of credentials with which CONNECT stays within the service's limit for a message.
/// Texts within their own limits always fit, and the service names a text that exceeds its limit.
const CREDENTIALS_BYTES_MAX: usize = MESSAGE_BYTES_MAX - 512;

/// Options for [`ChainBuilder::options`](super::ChainBuilder::options). All are optional.
#[derive(Clone, Default)]
pub struct NodeOptions {
    /// A display name of at most 32 bytes.
    pub name: String,
    /// Application data of at most 256 bytes, which the neighbours and the member list show.
    pub data: String,
    /// The chain's shared token, of at most 128 bytes, if its join policy requires a token.
    ///
    /// Without TLS, a token is sent only to loopback and private addresses. For a public address
    /// the join fails, unless the URL begins with `emnets://` or has the query `?insecure`.
    pub token: String,
    /// A PEM file of CA certificates to trust instead of the system's. Only valid with `emnets://`.
    pub ca: Option<PathBuf>,
    /// A file that stores the secret which identifies the node. It is created if missing.
    ///
    /// A program that restarts with the same file keeps its id. It also keeps its position in the
    /// chain, if it returns before its neighbours have linked to each other. If two programs share
    /// a file, the program that joins later takes over the identity.
    ///
    /// The node's private keys are stored beside the file, with `.keys` appended to the name. In a
    /// read-only directory that lacks that file, they last only as long as the process. The join
    /// fails if the key file is damaged, or if the secret file was in use and is now empty.
    pub secret_file: Option<PathBuf>,
}

/// The parts of a node's identity that are fixed for its lifetime.
pub(super) struct NodeIdentity {
    pub(super) credentials: Credentials,
    pub(super) keys: Arc<NodeKeys>,
}

/// Omits the token, so that it cannot end up in a log.
impl fmt::Debug for NodeOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeOptions").field("name", &self.name).finish_non_exhaustive()
    }
}

impl NodeOptions {
    /// Builds the identity of a new node.
    pub(super) fn identity_with(
        &self,
        chain: &str,
        secret: String,
        seed: KeySeed,
    ) -> Result<NodeIdentity, JoinFailed> {
        // Escaping only makes a text longer, so this refuses a huge text before it is copied.
        let length = self.name.len() + self.data.len() + trim(&self.token).len();
        if length > CREDENTIALS_BYTES_MAX {
            return Err(JoinFailed::TooMuch(length));
        }
        let credentials = Credentials {
            secret,
            chain: chain.to_owned(),
            token: trim(&self.token).to_owned(),
            name: self.name.clone(),
            // The service and the neighbours tell a member's processes apart by this text.
            key: BASE64_URL_SAFE_NO_PAD.encode(random_bytes::<32>()?),
            data: self.data.clone(),
            access_token: String::new(),
        };
        let length = credentials.encoded_len();
        if length > CREDENTIALS_BYTES_MAX {
            return Err(JoinFailed::TooMuch(length));
        }
        Ok(NodeIdentity { credentials, keys: node_keys(seed)? })
    }
}

/// Returns the keys of this process.
pub(super) fn node_keys(seed: KeySeed) -> io::Result<Arc<NodeKeys>> {
    Ok(NodeKeys::new(seed, u64::from_be_bytes(random_bytes()?)))
}

/// Removes what editors and shells put around a value: a byte order mark and whitespace. An
/// overlong text is only [clipped](clip), so that it stays over every limit.
pub fn trim(text: &str) -> &str {
    if is_clipped(text) {
        return clip(text);
    }
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

pub(super) fn random_bytes<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::base::ids::{Part, PartExt as _};

    #[test]
    fn texts_within_their_limits_fit_however_they_are_escaped() {
        let identity = |data_bytes| {
            let [name, token, data] = [32, 128, data_bytes].map(|bytes| "\u{1}".repeat(bytes));
            let options = NodeOptions { name, token, data, ..NodeOptions::default() };
            options.identity_with(&"x".repeat(64), "s".repeat(64), [0; 32])
        };
        assert!(identity(256).is_ok());
        assert_matches!(identity(MESSAGE_BYTES_MAX).err(), Some(JoinFailed::TooMuch(_)));
    }

    #[test]
    fn the_longest_connect_fits_into_a_message() {
        let socket = "[1111:2222:3333:4444:5555:6666:7777:8888]:65535".parse().unwrap();
        let data = "x".repeat(CREDENTIALS_BYTES_MAX - r#","data":"""#.len());
        let credentials = Credentials { data, ..Credentials::default() };
        let connect = credentials.connect([socket; 2], 1 << 53, Part::BOTH.into()).encode();
        assert!(connect.len() <= MESSAGE_BYTES_MAX, "{}", connect.len());
    }

    #[test]
    fn a_token_goes_to_the_service_and_to_no_log() {
        let options =
            NodeOptions { token: "\u{feff}open sesame\r\n".into(), ..NodeOptions::default() };
        let identity = options.identity_with("", String::new(), [0; 32]).unwrap();
        assert_eq!(identity.credentials.token, "open sesame");
        assert!(!format!("{options:?}").contains("sesame"));
    }
}
