//! Paths and names of earlier releases.

/// The former name of [`crate::ops::http::access`].
pub mod gate {
    pub(crate) use crate::ops::http::access::CLI_USER_AGENT as COMMAND;
    pub use crate::ops::http::access::{AdminToken, Open};
}
