//! Read-only views of the registry for operators and sessions.

pub(super) mod event_log;
mod identity;
#[cfg(feature = "server")]
mod links;
pub(super) mod presence;
pub(super) mod window;
