//! Logs why an instance ends, and chooses its exit code.

use crate::{
    base::log,
    platform::{console::Exit, remedy},
    storage::fault,
};

/// Reports a storage fault.
pub(super) fn on_fault(fault: &fault::Fault) -> Exit {
    log::error!("leaving service: {fault}");
    match fault {
        fault::Fault::Disk(_) => Exit::Disk,
        fault::Fault::Data(_) => Exit::Data,
    }
}

/// Reports a configuration that the instance cannot start with.
pub(super) fn on_usage_error(error: &(dyn std::error::Error + 'static)) -> Exit {
    log::error!("{}", with_remedy(error));
    Exit::Usage
}

/// Reports a failed start. A storage fault takes precedence, because it is the cause.
pub(super) fn on_start_failure(faults: &fault::FaultWatch, error: &dyn std::error::Error) -> Exit {
    match faults.current() {
        Some(fault) => on_fault(&fault),
        None => {
            log::error!("{}", error_chain(error));
            Exit::Internal
        }
    }
}

/// Formats an error that may concern a file, with advice if access to the file was denied.
pub(super) fn with_remedy(error: &(dyn std::error::Error + 'static)) -> String {
    error_chain(error) + &remedy::for_denied_access(error)
}

/// Formats an error and its causes on one line, omitting a cause that the text already contains.
pub(super) fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let message = error.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}; so nothing goes on")]
    struct Told(#[source] std::io::Error);

    #[derive(Debug, thiserror::Error)]
    #[error("nothing goes on")]
    struct Untold(#[source] std::io::Error);

    #[test]
    fn an_error_chain_prints_each_cause_once() {
        let cause = || std::io::Error::other("the disk is full");
        assert_eq!(error_chain(&Told(cause())), "the disk is full; so nothing goes on");
        assert_eq!(error_chain(&Untold(cause())), "nothing goes on: the disk is full");
    }
}
