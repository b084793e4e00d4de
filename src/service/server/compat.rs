//! Paths and names of earlier releases.

pub use super::SessionFactory as Doors;

/// The HTTP API, which has moved to [`crate::ops`].
pub mod http {
    pub use crate::ops::{
        Readiness,
        api::{Chains, Digest, Member, Status},
        http::{DEFAULT_ADDR, HttpAddr, HttpOptions, HttpServer, HttpSources},
    };

    /// The former path of the HTTP API's admin token.
    pub mod admin {
        pub use crate::ops::http::gate::AdminToken;
    }

    /// The former paths of the HTTP API's backup items.
    pub mod backup {
        pub use crate::ops::{BackupFile as Backup, ReadAt, http::backup::PREPARATION_MAX};
    }
}
