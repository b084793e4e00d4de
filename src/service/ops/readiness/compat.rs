//! Names of earlier releases.

pub use super::ReadinessMonitor as Watching;
