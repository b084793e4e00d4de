//! The C library. cbindgen turns the public items and their comments into `emnetchain.h`, so those
//! are written for a C programmer; `cbindgen.toml` has the rules that hold for all functions.
//!
//! Each node runs on a thread of its own ([`engine`]), which never calls the program. Sends and
//! events use the client's queues straight from the caller's thread ([`wait`]). A request that
//! needs an answer runs on the node's thread, and the program polls its handle ([`call`]). Every
//! exported function runs inside [`error::guard`], so no panic reaches C.

#![allow(unsafe_code, reason = "C passes raw pointers, and needs unmangled names")]
#![allow(non_camel_case_types, reason = "exported types have the same names as in the header")]
#![allow(unreachable_pub, reason = "cbindgen exports the items that are `pub`")]

// The header has the functions in the order of these groups.
mod error;
mod options;

mod node;

mod event;
mod send;

mod call;
mod request;
mod room;
mod stats;

mod answer;
mod arguments;
mod engine;
mod inbox;
mod member;
mod text;
mod wait;

/// Returns the version of the library that is loaded, such as "0.5.0".
///
/// Ownership: the text is static. Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_version() -> *const std::ffi::c_char {
    concat!(env!("CARGO_PKG_VERSION"), "\0").as_ptr().cast()
}
