//! The macros of `tracing`, with targets that do not depend on the crate that logs.
//!
//! Users filter logs by target, as in `emnetchain::cluster=debug`, also with a subscriber of their
//! own. The default target is the module's path, which would begin with the name of an inner crate.

pub use crate::{
    log_debug as debug, log_debug_span as debug_span, log_error as error, log_info as info,
    log_info_span as info_span, log_trace as trace, log_warn as warn,
};

const PREFIX: &[u8] = b"emnetchain";

const fn without_crate_name(module_path: &str) -> &[u8] {
    let mut path = module_path.as_bytes();
    while let [first, rest @ ..] = path
        && *first != b':'
    {
        path = rest;
    }
    path
}

/// Returns the length of [`target_bytes`].
pub const fn target_length(module_path: &str) -> usize {
    PREFIX.len() + without_crate_name(module_path).len()
}

/// Returns a module's path with `emnetchain` in place of the crate's name.
pub const fn target_bytes<const LENGTH: usize>(module_path: &str) -> [u8; LENGTH] {
    let mut target = [0; LENGTH];
    let (prefix, rest) = target.split_at_mut(PREFIX.len());
    prefix.copy_from_slice(PREFIX);
    rest.copy_from_slice(without_crate_name(module_path));
    target
}

/// The target of the calling module. `tracing` needs it as a constant.
#[macro_export]
macro_rules! log_target {
    () => {{
        const BYTES: [u8; $crate::base::log::target_length(module_path!())] =
            $crate::base::log::target_bytes(module_path!());
        const TARGET: &str = match str::from_utf8(&BYTES) {
            Ok(target) => target,
            Err(_) => panic!("a module's path is UTF-8"),
        };
        TARGET
    }};
}

/// Calls [`tracing::error`] with the target `emnetchain::<calling module>`.
#[macro_export]
macro_rules! log_error {
    ($($all:tt)+) => { ::tracing::error!(target: $crate::log_target!(), $($all)+) };
}

/// Calls [`tracing::warn`] with the target `emnetchain::<calling module>`.
#[macro_export]
macro_rules! log_warn {
    ($($all:tt)+) => { ::tracing::warn!(target: $crate::log_target!(), $($all)+) };
}

/// Calls [`tracing::info`] with the target `emnetchain::<calling module>`.
#[macro_export]
macro_rules! log_info {
    ($($all:tt)+) => { ::tracing::info!(target: $crate::log_target!(), $($all)+) };
}

/// Calls [`tracing::debug`] with the target `emnetchain::<calling module>`.
#[macro_export]
macro_rules! log_debug {
    ($($all:tt)+) => { ::tracing::debug!(target: $crate::log_target!(), $($all)+) };
}

/// Calls [`tracing::trace`] with the target `emnetchain::<calling module>`.
#[macro_export]
macro_rules! log_trace {
    ($($all:tt)+) => { ::tracing::trace!(target: $crate::log_target!(), $($all)+) };
}

/// Calls [`tracing::info_span`] with the target `emnetchain::<calling module>`.
#[macro_export]
macro_rules! log_info_span {
    ($($all:tt)+) => { ::tracing::info_span!(target: $crate::log_target!(), $($all)+) };
}

/// Calls [`tracing::debug_span`] with the target `emnetchain::<calling module>`.
#[macro_export]
macro_rules! log_debug_span {
    ($($all:tt)+) => { ::tracing::debug_span!(target: $crate::log_target!(), $($all)+) };
}
