//! Converts and checks the arguments of Python calls.

use std::path::PathBuf;

use emnetchain::client::{Chain, ChainBuilder, MemberId, NodeOptions, Part, ServiceUrl};
use pyo3::{
    exceptions::{PyTypeError, PyValueError},
    prelude::*,
    types::{PyByteArray, PyBytes, PyMemoryView},
};

/// Where and how a node joins.
#[pyclass(frozen, module = "emnetchain._native")]
pub(crate) struct Options {
    pub(crate) url: String,
    pub(crate) node: NodeOptions,
}

#[pymethods]
impl Options {
    #[new]
    fn new(
        url: String,
        name: String,
        data: String,
        token: String,
        secret_file: Option<PathBuf>,
        ca: Option<PathBuf>,
    ) -> PyResult<Self> {
        url.parse::<ServiceUrl>().map_err(|error| PyValueError::new_err(error.to_string()))?;
        // An unset environment variable often arrives as an empty path.
        let [secret_file, ca] =
            [secret_file, ca].map(|path| path.filter(|path| !path.as_os_str().is_empty()));
        Ok(Self { url, node: NodeOptions { name, data, token, ca, secret_file } })
    }
}

impl Options {
    pub(crate) fn builder(&self) -> ChainBuilder {
        Chain::builder(&self.url).options(self.node.clone())
    }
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
        _ => Err(PyValueError::new_err(format!("a side is \"head\" or \"tail\", not {text:?}"))),
    }
}

pub(crate) fn member_id(text: &str) -> PyResult<MemberId> {
    text.parse().map_err(|error| PyValueError::new_err(format!("{error}, not {text:?}")))
}
