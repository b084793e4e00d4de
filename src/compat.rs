//! Paths of earlier releases whose modules have moved. Code in `src` uses the new paths.

pub use crate::base::{clock, ids, limits, sanitise as plain};
#[cfg(feature = "server")]
pub use crate::{
    base::{codec, runtime},
    net::{certificates, listen as sockets},
    platform::{console, secrets},
    registry::queue,
    storage::raft_types as raft,
    telemetry::{logging, metrics},
};
