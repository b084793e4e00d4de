//! The error type of commands: a message for stderr, and an exit code.

use std::fmt::Display;

use emnetchain_client::client::JoinFailed;
use emnetchain_common::{
    base::sanitise::shorten,
    platform::{
        console::{Exit, OutputError, complain, try_say},
        remedy,
    },
};
use emnetchain_service::{
    config::{ConfigErrors, ValueError},
    storage::StorageError,
};

/// Marks the message of a change that may have been made. The manual promises it to scripts.
const IN_DOUBT: &str = "the outcome is unknown";

/// Prints the result of a change. If that fails, the error must not pass for a refusal.
pub(super) fn confirm(text: &str) -> Result<(), Failure> {
    try_say(text).map_err(|OutputError| Failure::disk("the change was made nevertheless"))
}

/// A failed command.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    /// One line per error. Empty if it has been printed already.
    message: String,
    exit: Exit,
}

impl Failure {
    /// The command line or the configuration is invalid.
    pub(super) fn usage(message: impl Display) -> Self {
        Self { message: message.to_string(), exit: Exit::Usage }
    }

    /// The instance is unreachable, or refused the request.
    pub(super) fn unavailable(message: impl Display) -> Self {
        Self { message: message.to_string(), exit: Exit::Unavailable }
    }

    /// The operating system denied a resource.
    pub(super) fn internal(message: impl Display) -> Self {
        Self { message: message.to_string(), exit: Exit::Internal }
    }

    /// A file cannot be read or written.
    pub(super) fn disk(message: impl Display) -> Self {
        Self { message: message.to_string(), exit: Exit::Disk }
    }

    /// A port is not available.
    pub(super) fn lacking(message: impl Display) -> Self {
        Self { message: message.to_string(), exit: Exit::Lacking }
    }

    /// A directory holds data that the command must not use.
    pub(super) fn data(message: impl Display) -> Self {
        Self { message: message.to_string(), exit: Exit::Data }
    }

    /// An instance that this command started has exited with `code`, which the command passes on.
    pub(super) fn of_child(code: i32, message: impl Display) -> Self {
        let known = [Exit::Usage, Exit::Lacking, Exit::Disk, Exit::Data];
        let exit = known.into_iter().find(|exit| *exit as i32 == code).unwrap_or(Exit::Internal);
        Self { message: message.to_string(), exit }
    }

    /// Nobody reads the output any more, as after `| head`.
    pub(super) fn unread() -> Self {
        Self { message: String::new(), exit: Exit::Clean }
    }

    /// Combines the failures of several addresses, with a line for each distinct message.
    pub(super) fn combined(failures: &[Self]) -> Self {
        let mut lines = Vec::new();
        for failure in failures {
            if !lines.contains(&failure.message.as_str()) {
                lines.push(&failure.message);
            }
        }
        let exit = failures.last().map_or(Exit::Unavailable, |failure| failure.exit);
        Self { message: lines.join("\n"), exit }
    }

    /// Says that the change may have been made despite this failure, unless the instance has.
    pub(super) fn in_doubt(self) -> Self {
        if self.is_in_doubt() {
            return self;
        }
        Self {
            message: format!("{}; {IN_DOUBT}: check before you repeat the command", self.message),
            ..self
        }
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.message.contains(IN_DOUBT)
    }

    /// Appends the consequence of the failure to the message.
    pub(super) fn with_outcome(mut self, outcome: &str) -> Self {
        if !self.message.is_empty() {
            self.message.push_str("; ");
            self.message.push_str(outcome);
        }
        self
    }

    /// Prints the message and returns the exit code.
    pub(super) fn report(self) -> Exit {
        self.message.lines().for_each(|line| complain(&shorten(line)));
        self.exit
    }
}

impl Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<ConfigErrors> for Failure {
    fn from(errors: ConfigErrors) -> Self {
        Self::usage(errors)
    }
}

impl From<ValueError> for Failure {
    fn from(error: ValueError) -> Self {
        Self::usage(error)
    }
}

impl From<JoinFailed> for Failure {
    fn from(error: JoinFailed) -> Self {
        let source = std::error::Error::source(&error).map(|source| format!(": {source}"));
        let exit = match error {
            JoinFailed::TooMuch(_) | JoinFailed::Trust(_) | JoinFailed::Url(_) => Exit::Usage,
            JoinFailed::Secret { .. } => Exit::Disk,
            JoinFailed::Name { .. } => Exit::Unavailable,
            JoinFailed::System(_) => Exit::Lacking,
        };
        Self { message: format!("{error}{}", source.unwrap_or_default()), exit }
    }
}

impl From<StorageError> for Failure {
    fn from(error: StorageError) -> Self {
        let message = format!("{error}{}", remedy::for_denied_access(&error));
        Self { message, exit: Exit::of(error.exit_code()) }
    }
}

impl From<OutputError> for Failure {
    fn from(OutputError: OutputError) -> Self {
        Self { message: String::new(), exit: Exit::Disk }
    }
}
