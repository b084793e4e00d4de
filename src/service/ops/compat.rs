//! Paths and names of earlier releases.

/// The former name of [`crate::ops::counters`].
pub mod events {
    pub use crate::ops::counters::{count, set_build_info as tell_build};
}
