//! Raises an exception if a forked child uses its parent's node.

use emnetchain_guest::ProcessLocal;
use pyo3::{exceptions::PyRuntimeError, prelude::*};

pub(crate) trait RaiseInChild<T> {
    fn get(&self) -> PyResult<&T>;
}

impl<T> RaiseInChild<T> for ProcessLocal<T> {
    fn get(&self) -> PyResult<&T> {
        self.get_or(PyRuntimeError::new_err)
    }
}
