//! Command output on standard output and standard error, outside the logs, and the exit codes of
//! the process.

use std::{
    io::{self, Write as _},
    process::ExitCode,
};

use crate::platform::{journal, stdio};

/// The exit code of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Success, or a requested shutdown.
    Clean = 0,
    /// The command line or the configuration is invalid.
    Usage = 2,
    /// No running instance answers a command, or it refuses.
    Unavailable = 69,
    /// An internal error.
    Internal = 70,
    /// A required resource, such as an address or a port, is not available yet.
    Lacking = 71,
    /// The disk failed or is full, or the answer cannot be written.
    Disk = 74,
    /// The data directory is refused: damaged, or another instance's.
    Data = 78,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

impl Exit {
    /// Converts the exit code of a data directory error.
    pub fn of(code: u8) -> Self {
        let known = [Self::Usage, Self::Disk].into_iter();
        known.into_iter().find(|exit| *exit as u8 == code).unwrap_or(Self::Data)
    }
}

/// Writes an error line to standard error, bypassing the logs.
pub fn complain(line: &str) {
    let mut text = format!("EMNetChain: {line}\n").into_bytes();
    if journal::receives_stderr() {
        text = journal::with_priority(tracing::Level::ERROR, &text);
    }
    // If this write fails, the exit code still reports the error.
    drop(stdio::Blocking(io::stderr()).write_all(&text));
}

/// Writing to standard output failed; the error has been reported on standard error.
#[derive(Debug)]
pub struct OutputError;

/// Writes to standard output. A broken pipe is not an error.
///
/// # Errors
/// If the write fails. Otherwise output cut short by a full disk would look complete.
pub fn try_say(text: &str) -> Result<(), OutputError> {
    say_on(text).map(drop)
}

/// Writes to standard output and returns false on a broken pipe, so that streaming commands can
/// stop.
///
/// # Errors
/// As [`try_say`].
pub fn say_on(text: &str) -> Result<bool, OutputError> {
    match stdio::write_all(text.as_bytes()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => {
            complain(&format!("standard output cannot be written: {error}"));
            Err(OutputError)
        }
    }
}

/// Writes a command's complete output and returns its exit code.
pub fn say(text: &str) -> Exit {
    try_say(text).map_or(Exit::Disk, |()| Exit::Clean)
}
