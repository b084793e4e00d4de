//! Where a configuration value came from, so that an error can name its flag, variable or line.

use std::{fmt, path::PathBuf};

use super::Key;

/// The source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The key is not set and has its default.
    Default(&'static Key),
    /// In the environment.
    Environment(&'static Key),
    /// In the configuration file.
    File {
        /// The file.
        path: PathBuf,
        /// The line, from 1.
        line: usize,
        /// The key.
        key: &'static Key,
    },
    /// On the command line, or typed at a prompt.
    Flag(&'static Key),
}

impl Origin {
    pub(super) fn key(&self) -> &'static Key {
        match self {
            Self::Default(key)
            | Self::Environment(key)
            | Self::File { key, .. }
            | Self::Flag(key) => key,
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Environment(key) => f.write_str(&key.env()),
            Self::File { path, line, key } => {
                write!(f, "{}:{line}: {}", path.display(), key.name)
            }
            Self::Default(key) | Self::Flag(key) => write!(f, "--{}", key.flag()),
        }
    }
}
