//! Configuration errors. Each message is one line that says where the error is and how to fix it.

use std::{fmt, io, net::SocketAddr, path::PathBuf};

use super::{Key, Origin, Preset};
use crate::{base::sanitise::shorten, platform::remedy, storage::ErrorSource};

/// The most errors that are reported for the file's syntax and keys, and for unknown variables.
pub(super) const REPORTED_MAX: usize = 20;

/// A value that cannot be parsed. The message gives the expected form.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ValueError(pub String);

/// One configuration error. Its message is one line, and begins with the location.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The value is invalid for its key.
    #[error("{place}: {why}")]
    BadValue {
        /// Where the value is set.
        place: Origin,
        /// What is wrong, and the expected form.
        #[source]
        why: ErrorSource,
    },
    /// A required key is not set.
    #[error(
        "--{} is missing; give --{} {}, {} or {} in the configuration file",
        key.flag(), key.flag(), example(key), key.env(), key.name
    )]
    Missing {
        /// The key.
        key: &'static Key,
    },
    /// A file that the value names cannot be read.
    #[error("{place}: {} cannot be read: {source}", path.display())]
    NoFile {
        /// Where the value is set.
        place: Origin,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The configuration file is not TOML.
    #[error("{}:{line}: {why}", path.display())]
    NotToml {
        /// The file.
        path: PathBuf,
        /// The line, from 1.
        line: usize,
        /// The parser's message.
        why: String,
    },
    /// Two listeners cannot have the same address.
    #[error("{}", same_address(place, *address, other, *taken))]
    SameAddress {
        /// The second listener.
        place: Origin,
        /// Its address.
        address: SocketAddr,
        /// The first listener.
        other: Origin,
        /// The first listener's address. It is the same, or one of the two is a wildcard.
        taken: SocketAddr,
    },
    /// Checking has stopped, because of the number of errors so far.
    #[error("too many errors, so the rest is not checked; correct these first")]
    TooMany,
    /// The configuration file has a key that does not exist.
    #[error("{}:{line}: unknown key {name}{hint}", path.display())]
    UnknownKey {
        /// The file.
        path: PathBuf,
        /// The line, from 1.
        line: usize,
        /// The key.
        name: String,
        /// A similar key, if any.
        hint: Hint,
    },
    /// An `EMNETCHAIN_` environment variable matches no key.
    #[error("{name}: unknown variable{hint}")]
    UnknownVariable {
        /// Its name.
        name: String,
        /// A similar variable, if any.
        hint: Hint,
    },
    /// The configuration file cannot be read.
    #[error("{}: the configuration file cannot be read: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// Names both listeners, and says what to change.
fn same_address(place: &Origin, address: SocketAddr, other: &Origin, taken: SocketAddr) -> String {
    if place == other {
        let clash = match address == taken {
            true => format!("{address} is listed twice"),
            false => format!("{address} and {taken} of the same list overlap"),
        };
        return format!("{place}: {clash}; leave one of them out, or give it another port");
    }
    let clash = match address == taken {
        true => format!("{address} is the address of {other} as well"),
        false => format!("{address} overlaps with {taken} of {other}"),
    };
    format!("{place}: {clash}; give one of the two another address or port")
}

fn example(key: &Key) -> &'static str {
    match key.preset {
        Preset::Default(text) | Preset::Required(text) => text,
    }
}

/// All errors of a configuration, one line each.
#[derive(Debug, thiserror::Error)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Later errors may only be due to what was not read.
        let last = self.0.iter().position(|error| matches!(error, ConfigError::TooMany));
        let errors = self.0.iter().take(last.map_or(usize::MAX, |last| last + 1));
        let lines = errors.map(|error| shorten(&error.to_string()).into_owned() + &advice(error));
        f.write_str(&Vec::from_iter(lines).join("\n"))
    }
}

/// Returns a clause that says how to make a file readable; empty for other errors.
fn advice(error: &ConfigError) -> String {
    if let ConfigError::NoFile { path, source, .. } | ConfigError::Unreadable { path, source } =
        error
        && source.kind() == io::ErrorKind::NotFound
    {
        return remedy::for_missing_key(path);
    }
    remedy::for_denied_access(error)
}

/// A "did you mean" suffix for an error message; possibly empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hint(Option<String>);

impl fmt::Display for Hint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(name) => write!(f, "; did you mean {name}?"),
            None => Ok(()),
        }
    }
}

/// Suggests the name most similar to `word`, if any is similar enough.
pub fn near<'a>(word: &str, names: impl IntoIterator<Item = &'a str>) -> Hint {
    // A word this long resembles no name, and comparing it with them all would take seconds.
    if word.len() > 256 {
        return Hint(None);
    }
    let best = names
        .into_iter()
        .map(|name| (strsim::jaro_winkler(word, name), name))
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .filter(|(similarity, _)| *similarity > 0.85);
    Hint(best.map(|(_, name)| name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_similar_name_is_suggested() {
        let names = ["chain_addr", "data_dir"];
        assert_eq!(near("chian_addr", names).to_string(), "; did you mean chain_addr?");
        assert_eq!(near("data-dir", names).to_string(), "; did you mean data_dir?");
        assert_eq!(near("zookeeper", names).to_string(), "");
    }
}
