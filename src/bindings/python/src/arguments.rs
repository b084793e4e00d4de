//! Converts and checks the arguments of Python calls.

use std::{fs::File, io::Read as _, path::PathBuf, time::Duration};

use emnetchain_client::{
    argument::is_clipped,
    client::{ChainBuilder, CloseMode, IpNetwork, MemberId, Node, Part},
    limits::{
        ARGUMENT_BYTES_MAX, PROFILE_DATA_BYTES_MAX, PROFILE_NAME_BYTES_MAX, SECRET_CHARACTERS,
        TOKEN_BYTES,
    },
    trim,
};
use pyo3::{
    exceptions::{PyTypeError, PyValueError},
    prelude::*,
    types::{PyByteArray, PyBytes, PyMemoryView, PySlice, PyString},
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
        url: Text,
        name: Text,
        data: Text,
        token: Text,
        secret_file: Option<Bound<'_, PyAny>>,
        ca: Option<Bound<'_, PyAny>>,
        exclude_networks: Vec<Text>,
        room: Option<Text>,
        seats: Option<u16>,
        quick_match: bool,
    ) -> PyResult<Self> {
        let (Text(name), Text(data), Text(token)) = (name, data, token);
        let builder = room.iter().map(|it| &it.0).fold(Node::builder(&url.0), ChainBuilder::room);
        let builder = seats.into_iter().fold(builder, ChainBuilder::seats).quick_match(quick_match);
        emnetchain_client::check_url(&builder)
            .map_err(|it| PyValueError::new_err(it.to_string()))?;
        check_size("name", &name, PROFILE_NAME_BYTES_MAX)?;
        check_size("data", &data, PROFILE_DATA_BYTES_MAX)?;
        check_size("token", trim(&token), *TOKEN_BYTES.end())?;
        let (secret_file, ca) = (path("secret_file", secret_file)?, path("ca", ca)?);
        let excluded = exclude_networks.iter().map(|text| text.0.parse::<IpNetwork>());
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

/// A `str` argument. Of an overlong one, only a prefix is encoded, which is still over every limit.
pub(crate) struct Text(pub(crate) String);

impl FromPyObject<'_, '_> for Text {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        if !value.is_instance_of::<PyString>() {
            let kind = value.get_type().name()?;
            return Err(PyTypeError::new_err(format!("expected a str, not {kind}")));
        }
        if value.len()? <= ARGUMENT_BYTES_MAX {
            return value.extract().map(Self);
        }
        let prefix = PySlice::new(value.py(), 0, ARGUMENT_BYTES_MAX.cast_signed() + 1, 1);
        value.get_item(prefix)?.extract().map(Self)
    }
}

/// Converts an optional path. An unset environment variable often arrives as an empty path.
fn path(option: &str, value: Option<Bound<'_, PyAny>>) -> PyResult<Option<PathBuf>> {
    let Some(value) = value else { return Ok(None) };
    let path = value.py().import("os")?.call_method1("fspath", (value,))?;
    match path.len()? {
        0 => Ok(None),
        1..=ARGUMENT_BYTES_MAX => path.extract().map(Some),
        _ => Err(PyValueError::new_err(format!("{option} has {ARGUMENT_BYTES_MAX} bytes at most"))),
    }
}

fn check_size(option: &str, text: &str, limit: usize) -> PyResult<()> {
    let size = text.len();
    if size <= limit {
        return Ok(());
    }
    let found = if is_clipped(text) { String::new() } else { format!(", not {size}") };
    Err(PyValueError::new_err(format!("{option} has {limit} bytes of UTF-8 at most{found}")))
}

/// Copies a message of at most `limit` bytes.
pub(crate) fn message(data: &Bound<'_, PyAny>, limit: usize) -> PyResult<Vec<u8>> {
    bytes("a message", data, |size| {
        if size <= limit {
            return Ok(());
        }
        Err(PyValueError::new_err(format!("a message has {limit} bytes at most, not {size}")))
    })
}

/// Copies the bytes of a `subject`, once `check` has accepted their number.
pub(crate) fn bytes(
    subject: &str,
    data: &Bound<'_, PyAny>,
    check: impl Fn(usize) -> PyResult<()>,
) -> PyResult<Vec<u8>> {
    if let Ok(bytes) = data.cast::<PyBytes>() {
        check(bytes.as_bytes().len())?;
        Ok(bytes.as_bytes().to_vec())
    } else if let Ok(array) = data.cast::<PyByteArray>() {
        check(array.len())?;
        Ok(array.to_vec())
    } else if data.is_instance_of::<PyMemoryView>() {
        // The stable ABI of Python 3.9 lacks the buffer protocol.
        check(data.getattr("nbytes")?.extract()?)?;
        bytes(subject, &data.call_method0("tobytes")?, check)
    } else {
        let kind = data.get_type().name()?;
        Err(PyTypeError::new_err(format!("{subject} is bytes, not {kind}; a text has .encode()")))
    }
}

pub(crate) fn part(Text(text): &Text) -> PyResult<Part> {
    match text.as_str() {
        "head" => Ok(Part::Head),
        "tail" => Ok(Part::Tail),
        _ => Err(PyValueError::new_err(format!(
            "a side is \"head\" or \"tail\", not {}",
            quote(text)
        ))),
    }
}

pub(crate) fn member_id(Text(text): &Text) -> PyResult<MemberId> {
    text.parse().map_err(|error| PyValueError::new_err(format!("{error}, not {}", quote(text))))
}

/// Converts seconds. The client checks the upper limit.
pub(crate) fn duration(name: &str, seconds: f64) -> PyResult<Duration> {
    match Duration::try_from_secs_f64(seconds) {
        Ok(duration) => Ok(duration),
        Err(_) if seconds > 0.0 => Ok(Duration::MAX),
        Err(_) => Err(PyValueError::new_err(format!("{name} is in seconds, not {seconds}"))),
    }
}

/// Quotes the beginning of an invalid argument, which may be of any length.
fn quote(text: &str) -> String {
    let start = &text[..text.floor_char_boundary(100)];
    format!("{start:?}{}", if start.len() < text.len() { "…" } else { "" })
}
