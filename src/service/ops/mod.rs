//! Operating an instance: the admin HTTP API, the status page, health checks and metrics. It builds
//! on [`crate::cluster`]; clients are served by [`crate::server`].
//!
//! - [`api`] has the request and response types, which the command line shares.
//! - [`http`] is the server.
//! - [`Backend`] is the server's interface to the instance; [`Running`] implements it.
//! - [`readiness`] decides whether the instance can serve clients.
//! - [`gauges`] and [`counters`] keep the metrics up to date.

pub mod api;
pub mod counters;
pub mod gauges;
pub mod http;
pub mod readiness;
pub mod token;

mod backend;
mod link_health;
mod running;

pub use self::{
    backend::{Backend, BackupFile, NoBackup, ReadAt},
    readiness::Readiness,
    running::Running,
};
