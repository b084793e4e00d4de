//! What the C library and the Python wheel need to run inside a program that is not written in
//! Rust. They must not take that program's signals, write to its standard streams, or keep a file
//! descriptor after a node has ended.

#![allow(unsafe_code, reason = "the standard library has no signal masks and no fork handlers")]

mod fork;
mod panics;
mod thread;

pub use self::{
    fork::ProcessLocal,
    panics::with_last_panic,
    thread::{block_on, spawn},
};
