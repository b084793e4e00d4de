//! Building blocks that all listeners share: opening sockets, TLS certificates, connection
//! eviction, the file descriptor budget and rate limits.

pub mod certificates;
pub(crate) mod directory;
pub(crate) mod eviction;
pub(crate) mod fd_budget;
pub mod listen;
pub(crate) mod proxy_headers;
pub(crate) mod ratelimit;
pub(crate) mod sequence_map;
