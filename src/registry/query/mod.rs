//! Read-only views of the registry for operators.

pub(super) mod event_log;
pub(super) mod window;
