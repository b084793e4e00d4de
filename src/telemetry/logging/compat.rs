//! Paths of version 0.2.0 whose items have moved or were renamed.

use super::{LogLevel, OtlpEndpoint};

impl LogLevel {
    /// Does what [`Self::parse`] does.
    ///
    /// # Errors
    /// If the text is no level.
    pub fn new(text: &str) -> Result<Self, String> {
        let names = Self::NAMES.join(", ");
        Self::parse(text).ok_or_else(|| format!("{text:?} is no log level; use one of {names}"))
    }
}

impl OtlpEndpoint {
    /// Does what [`Self::parse`] does.
    ///
    /// # Errors
    /// If the text is no address of a collector, or this build sends no traces.
    pub fn new(text: &str) -> Result<Self, String> {
        if !cfg!(feature = "otlp") {
            return Err("this build sends no traces; make one with `--features otlp`".to_owned());
        }
        Self::parse(text).ok_or_else(|| format!("{text:?} is no address such as http://host:4318"))
    }
}
