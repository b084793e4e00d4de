//! Paths and names of earlier releases.

/// The former name of [`crate::ops::http::access`].
pub mod gate {
    pub use crate::ops::http::access::{AdminToken, Open};
}
