//! Paths and names of earlier releases.

pub use super::SessionFactory as Doors;

/// The operators' HTTP, which is now [`crate::ops`].
pub mod http {
    pub use crate::ops::{
        Readiness,
        api::{Chains, Digest, Member, Status},
        http::{DEFAULT_ADDR, HttpAddr, HttpOptions, HttpServer, HttpSources},
    };

    /// Changes by HTTP.
    pub mod admin {
        pub use crate::ops::http::gate::AdminToken;
    }

    /// Backups by HTTP.
    pub mod backup {
        pub use crate::ops::{BackupFile as Backup, ReadAt, http::backup::PREPARATION_MAX};
    }
}
