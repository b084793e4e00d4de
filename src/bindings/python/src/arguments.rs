//! Converts and checks the arguments of Python calls.

use std::{fs::File, io::Read as _, path::PathBuf};

use emnetchain_client::{
    client::{ChainBuilder, CloseMode, IpNetwork, MemberId, Node, Part},
    limits::{PROFILE_DATA_BYTES_MAX, PROFILE_NAME_BYTES_MAX, SECRET_CHARACTERS, TOKEN_BYTES},
};
use pyo3::{
    exceptions::{PyTypeError, PyValueError},
    prelude::*,
    types::{PyByteArray, PyBytes, PyMemoryView},
};

/// How much of a secret file is checked. A valid file is far shorter.
const CHECKED_BYTES_MAX: u64 = 64 * 1024;

/// Where and how a node joins.
#[pyclass(frozen, module = "emnetchain._native")]
pub(crate) struct Options {
    builder: ChainBuilder,
    secret_file: Option<PathBuf>,
}

#[pymethods]
impl Options {
    #[staticmethod]
    #[pyo3(signature = (
        url, name, data, token, secret_file, ca, exclude_networks = Vec::new(), room = None,
        seats = None, quick_match = false
    ))]
    #[expect(clippy::too_many_arguments, reason = "they are the keyword arguments of `Node`")]
    fn parse(
        url: &str,
        name: String,
        data: String,
        token: String,
        secret_file: Option<PathBuf>,
        ca: Option<PathBuf>,
        exclude_networks: Vec<String>,
        room: Option<String>,
        seats: Option<u16>,
        quick_match: bool,
    ) -> PyResult<Self> {
        let builder = room.into_iter().fold(Node::builder(url), ChainBuilder::room);
        let builder = seats.into_iter().fold(builder, ChainBuilder::seats).quick_match(quick_match);
        emnetchain_client::check_url(&builder)
            .map_err(|it| PyValueError::new_err(it.to_string()))?;
        check_size("name", &name, PROFILE_NAME_BYTES_MAX)?;
        check_size("data", &data, PROFILE_DATA_BYTES_MAX)?;
        check_size("token", trim(&token), *TOKEN_BYTES.end())?;
        // An unset environment variable often arrives as an empty path.
        let [secret_file, ca] =
            [secret_file, ca].map(|path| path.filter(|path| !path.as_os_str().is_empty()));
        let excluded = exclude_networks.iter().map(|text| text.parse::<IpNetwork>());
        let excluded = excluded.collect::<Result<Vec<_>, _>>();
        let excluded = excluded.map_err(|error| PyValueError::new_err(error.to_string()))?;
        let builder = excluded.into_iter().fold(builder, ChainBuilder::exclude_network);
        let builder = ca.into_iter().fold(builder, ChainBuilder::ca);
        let builder = secret_file.iter().fold(builder, ChainBuilder::secret_file);
        Ok(Self { builder: builder.name(name).data(data).token(token), secret_file })
    }
}

impl Options {
    pub(crate) fn builder(&self) -> ChainBuilder {
        self.builder.clone()
    }

    /// Returns how a node ends unless its program has chosen. Leaving would discard the identity
    /// that a secret file is meant to keep.
    pub(crate) fn abandon_mode(&self) -> CloseMode {
        if self.secret_file.is_some() { CloseMode::Detach } else { CloseMode::Leave }
    }

    /// Rejects a secret that the service would refuse. The join reports a file that is unreadable.
    pub(crate) fn check_secret(&self) -> PyResult<()> {
        // A pipe can be read only once.
        let path = self.secret_file.as_ref().filter(|path| path.is_file());
        let Some(path) = path else { return Ok(()) };
        let mut text = String::new();
        let read =
            File::open(path).and_then(|it| it.take(CHECKED_BYTES_MAX).read_to_string(&mut text));
        if read.is_err() {
            return Ok(());
        }
        let secret = trim(&text);
        let is_base64 = secret.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
        if secret.is_empty() || (is_base64 && SECRET_CHARACTERS.contains(&secret.len())) {
            return Ok(());
        }
        let (path, least, most) =
            (path.display(), SECRET_CHARACTERS.start(), SECRET_CHARACTERS.end());
        Err(PyValueError::new_err(format!(
            "secret_file {path} must be empty, or hold {least} to {most} characters of base64url"
        )))
    }
}

/// Removes what the client ignores around a token or a secret.
fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

fn check_size(option: &str, text: &str, limit: usize) -> PyResult<()> {
    let size = text.len();
    if size <= limit {
        return Ok(());
    }
    Err(PyValueError::new_err(format!("{option} has {limit} bytes of UTF-8 at most, not {size}")))
}

/// Copies a message of at most `limit` bytes.
pub(crate) fn payload(data: &Bound<'_, PyAny>, limit: usize) -> PyResult<Vec<u8>> {
    let check = |size: usize| {
        if size <= limit {
            return Ok(());
        }
        Err(PyValueError::new_err(format!("a message has {limit} bytes at most, not {size}")))
    };
    if let Ok(bytes) = data.cast::<PyBytes>() {
        check(bytes.as_bytes().len())?;
        Ok(bytes.as_bytes().to_vec())
    } else if let Ok(array) = data.cast::<PyByteArray>() {
        check(array.len())?;
        Ok(array.to_vec())
    } else if data.is_instance_of::<PyMemoryView>() {
        // The stable ABI of Python 3.9 lacks the buffer protocol.
        check(data.getattr("nbytes")?.extract()?)?;
        payload(&data.call_method0("tobytes")?, limit)
    } else {
        let kind = data.get_type().name()?;
        Err(PyTypeError::new_err(format!("a message is bytes, not {kind}; a text has .encode()")))
    }
}

pub(crate) fn part(text: &str) -> PyResult<Part> {
    match text {
        "head" => Ok(Part::Head),
        "tail" => Ok(Part::Tail),
        _ => Err(PyValueError::new_err(format!(
            "a side is \"head\" or \"tail\", not {}",
            quote(text)
        ))),
    }
}

pub(crate) fn member_id(text: &str) -> PyResult<MemberId> {
    text.parse().map_err(|error| PyValueError::new_err(format!("{error}, not {}", quote(text))))
}

/// Quotes the beginning of an invalid argument, which may be of any length.
fn quote(text: &str) -> String {
    let start = &text[..text.floor_char_boundary(100)];
    format!("{start:?}{}", if start.len() < text.len() { "…" } else { "" })
}
