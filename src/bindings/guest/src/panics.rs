//! Records the message of a panic, which Rust would otherwise print to standard error.

use std::sync::{Mutex, PoisonError};

static LAST_PANIC: Mutex<Option<String>> = Mutex::new(None);

/// The library has its own copy of the standard library, so other Rust code keeps its panic hook.
pub(crate) fn record_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let message = panic.to_string().replace('\n', " ");
        *LAST_PANIC.lock().unwrap_or_else(PoisonError::into_inner) = Some(message);
    }));
}

/// Appends the location and message of the library's latest panic, if there was one, to an error.
pub fn with_last_panic(text: &str) -> String {
    match &*LAST_PANIC.lock().unwrap_or_else(PoisonError::into_inner) {
        Some(panic) => format!("{text}; the library {panic}"),
        None => text.to_owned(),
    }
}
