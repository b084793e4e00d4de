//! Logs, traces and Prometheus metrics.

pub(crate) mod logging;
pub mod metrics;
