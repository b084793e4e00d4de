//! Read-only views of the registry for operators and sessions.

pub(super) mod event_log;
mod identity;
mod links;
pub(super) mod presence;
pub(crate) mod search;
pub(super) mod window;
