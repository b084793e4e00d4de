//! `emnetchain._native`, on which the package in `python/` builds its API.
//!
//! Each node runs on a thread of its own ([`engine`]), which never calls Python. So it needs no
//! GIL, and cannot disturb the interpreter's shutdown. A call that has to wait is a future that the
//! calling Python thread polls ([`operation`]); the engine only wakes that thread ([`wakeup`]).
//!
//! `_gate.py` wraps every method, so that the interpreter's shutdown ends no thread inside this
//! module. Export only classes with plain or static methods and positional arguments: the gate does
//! not cover constructors, properties, special methods or free functions.

mod arguments;
mod engine;
mod errors;
mod events;
mod fork;
mod lock;
mod node;
mod operation;
mod stall;
mod wakeup;

#[pyo3::pymodule]
mod _native {
    use emnetchain_client::limits;

    #[pymodule_export]
    const GRACE_MAX: u64 = emnetchain_client::client::GRACE_MAX.as_secs();
    #[pymodule_export]
    const REQUEST_TIMEOUT: u64 = limits::REQUEST_TIMEOUT.as_secs();
    #[pymodule_export]
    const ARGUMENT_BYTES_MAX: usize = limits::ARGUMENT_BYTES_MAX;
    #[pymodule_export]
    const URLS_MAX: usize = emnetchain_client::ADDRESSES_MAX;
    #[pymodule_export]
    const SEATS_MAX: u16 = limits::SEATS_MAX;
    #[pymodule_export]
    const RELIABLE_BYTES_MAX: usize = limits::RELIABLE_BYTES_MAX;
    #[pymodule_export]
    const UNRELIABLE_BYTES_MAX: usize = limits::UNRELIABLE_BYTES_MAX;

    #[pymodule_export]
    use crate::{arguments::Options, node::NodeHandle, operation::Operation, wakeup::Wakeup};
}
