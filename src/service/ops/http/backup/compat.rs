//! Names of earlier releases.

pub use super::PREPARATION_TIMEOUT as PREPARATION_MAX;
