//! Why a command failed, and the exit code that says so.

use std::fmt::Display;

use crate::{
    config::{ConfigErrors, ValueError},
    platform::console::{Exit, OutputError, complain},
    storage::StorageError,
};

/// Why a command was not carried out: what its caller reads, a sentence a line, each with the way
/// out; and how the process ends.
#[derive(Debug)]
pub(super) struct Failure {
    /// Empty if the caller has read it already.
    why: String,
    exit: Exit,
}

impl Failure {
    /// The command cannot be meant like this.
    pub(super) fn usage(why: impl Display) -> Self {
        Self { why: why.to_string(), exit: Exit::Usage }
    }

    /// No instance answers, or it refuses.
    pub(super) fn instance(why: impl Display) -> Self {
        Self { why: why.to_string(), exit: Exit::Unavailable }
    }

    /// The system does not give what the command needs.
    pub(super) fn system(why: impl Display) -> Self {
        Self { why: why.to_string(), exit: Exit::Internal }
    }

    /// Adds what the command left undone.
    pub(super) fn so(mut self, outcome: &str) -> Self {
        if !self.why.is_empty() {
            self.why.push_str("; ");
            self.why.push_str(outcome);
        }
        self
    }

    /// Tells the caller, and returns how the process ends.
    pub(super) fn tell(self) -> Exit {
        self.why.lines().for_each(complain);
        self.exit
    }
}

impl Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.why)
    }
}

impl From<ConfigErrors> for Failure {
    fn from(faults: ConfigErrors) -> Self {
        Self::usage(faults)
    }
}

impl From<ValueError> for Failure {
    fn from(fault: ValueError) -> Self {
        Self::usage(fault)
    }
}

impl From<StorageError> for Failure {
    fn from(error: StorageError) -> Self {
        Self { why: error.to_string(), exit: Exit::of(error.exit_code()) }
    }
}

impl From<OutputError> for Failure {
    fn from(OutputError: OutputError) -> Self {
        Self { why: String::new(), exit: Exit::Disk }
    }
}
