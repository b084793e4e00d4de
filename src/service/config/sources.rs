//! Merges the sources of the configuration: flags, then the environment, then the TOML file. Only
//! the value with the highest precedence is parsed.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    path::{Path, PathBuf},
};

use super::{
    Config, ConfigError, ConfigErrors, Key, Origin, Setting, error::REPORTED_MAX, key, near,
    raw::RawConfig, template, warning_about,
};

/// The flags, environment variables and file that configure an instance. Each read opens the file
/// again, which is how a running instance reloads it.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    flags: BTreeMap<&'static str, OsString>,
    environment: BTreeMap<&'static str, OsString>,
    file: Option<PathBuf>,
}

impl Sources {
    /// Adds a value from the command line.
    pub fn give_flag(&mut self, key: &'static Key, value: OsString) {
        self.flags.insert(key.name, value);
    }

    /// Adds the environment variables of all keys. An empty one counts as unset, because that is
    /// how service managers and containers omit one.
    pub fn give_environment(&mut self, variable: impl Fn(&str) -> Option<OsString>) {
        for key in Config::KEYS {
            if let Some(value) = variable(&key.env()).filter(|value| !value.is_empty()) {
                self.environment.insert(key.name, value);
            }
        }
    }

    /// Sets the configuration file; `-` is standard input.
    pub fn give_file(&mut self, path: PathBuf) {
        self.file = Some(path);
    }

    /// Returns the path of the configuration file, unless there is none or it is a pipe.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref().filter(|path| *path != Path::new("-") && path.is_file())
    }

    /// Parses and validates the configuration.
    ///
    /// # Errors
    /// Every error in the configuration.
    pub fn read(&self) -> Result<Config, ConfigErrors> {
        let mut raw = self.collect();
        read(&mut raw).filter(|_| raw.errors.is_empty()).ok_or(ConfigErrors(raw.errors))
    }

    /// Validates as [`Self::read`] does. Also opens the files that the configuration names, and
    /// checks `variables` for misspelt names. Returns a warning if the settings are unwise
    /// together. It reads the sources only once, because the file may be a pipe.
    ///
    /// # Errors
    /// Every error in the configuration.
    pub fn check<'a>(
        &self,
        variables: impl Iterator<Item = &'a str>,
    ) -> Result<Option<String>, ConfigErrors> {
        let mut raw = self.collect();
        let config = read(&mut raw);
        raw.check_files();
        config.as_ref().inspect(|it| it.check_certificates(&mut raw));
        let mut errors = raw.errors;
        let known: Vec<String> = Config::KEYS.iter().map(Key::env).collect();
        let mut unknown = variables
            .filter(|name| name.starts_with("EMNETCHAIN_") && *name != "EMNETCHAIN_CONFIG")
            .filter(|name| !known.iter().any(|known| known == name));
        for name in unknown.by_ref().take(REPORTED_MAX) {
            let hint = near(name, known.iter().map(String::as_str));
            errors.push(ConfigError::UnknownVariable { name: name.to_owned(), hint });
        }
        errors.extend(unknown.next().map(|_| ConfigError::TooMany));
        let warning = config.and_then(|it| warning_about(&it));
        if errors.is_empty() { Ok(warning) } else { Err(ConfigErrors(errors)) }
    }

    /// Parses a single key, for commands that need nothing else. The file is read if neither a flag
    /// nor the environment gives the key.
    ///
    /// # Errors
    /// If its value or the file is invalid.
    pub fn read_key<T: Setting>(&self, name: &str) -> Result<T, ConfigErrors> {
        let mut raw =
            if self.overrides(key(name)) { self.collect_from(None) } else { self.collect() };
        // Invalid values of other keys do not matter here.
        raw.errors.retain(|error| {
            let ConfigError::BadValue { place, .. } = error else { return true };
            place.key().name == name
        });
        match raw.read(name, T::parse) {
            Some(value) if raw.errors.is_empty() => Ok(value),
            Some(_) | None => Err(ConfigErrors(raw.errors)),
        }
    }

    /// Returns a commented TOML file equivalent to these sources. Required keys may be missing.
    ///
    /// # Errors
    /// Every other error in the configuration.
    pub fn page(&self) -> Result<String, ConfigErrors> {
        let mut raw = self.collect();
        Config::parse(&mut raw);
        raw.check_addresses();
        raw.errors.retain(|error| !matches!(error, ConfigError::Missing { .. }));
        if raw.errors.is_empty() {
            Ok(template::render(&raw))
        } else {
            Err(ConfigErrors(raw.errors))
        }
    }

    /// Returns whether a flag sets the key.
    pub fn is_flag(&self, key: &Key) -> bool {
        self.flags.contains_key(key.name)
    }

    /// Returns whether a flag or the environment sets the key, so that the file does not matter.
    pub fn overrides(&self, key: &Key) -> bool {
        self.is_flag(key) || self.environment.contains_key(key.name)
    }

    /// Returns whether any source sets the key.
    pub fn gives(&self, key: &Key) -> bool {
        self.collect().text(key).is_some()
    }

    /// Returns the unparsed value of each key, from the source with the highest precedence.
    pub(super) fn collect(&self) -> RawConfig {
        self.collect_from(self.file.as_deref())
    }

    fn collect_from(&self, file: Option<&Path>) -> RawConfig {
        let mut raw = RawConfig::default();
        if let Some(path) = file {
            raw.add_file(path);
        }
        for (name, value) in &self.environment {
            raw.add(Origin::Environment(key(name)), value.clone());
        }
        for (name, value) in &self.flags {
            raw.add(Origin::Flag(key(name)), value.clone());
        }
        raw
    }
}

/// Parses a configuration, and records all errors in `raw`. Invalid keys get their presets, so
/// that the constraints between the other keys are still checked.
pub(super) fn read(raw: &mut RawConfig) -> Option<Config> {
    let config = Config::parse(raw).or_else(|| Config::parse(&mut raw.without_invalid()));
    raw.check_addresses();
    let mut config = config?;
    config.check_cluster(raw);
    // An operator who has chosen how long clients are kept must not lose some of them sooner.
    if raw.text(key("client_retention")).is_some() {
        config.abandoned_retention.0.get_or_insert(config.client_retention);
    }
    Some(config)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn from_file(text: &str) -> (Sources, tempfile::NamedTempFile) {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), text).unwrap();
        let mut sources = Sources::default();
        sources.give_file(file.path().to_owned());
        (sources, file)
    }

    const ADDRS: &str = "chain_addr = '127.0.0.1:8081'\ndis_addr = '127.0.0.1:8080'\n";

    #[test]
    fn a_flag_beats_the_environment_and_that_the_file() {
        let (mut sources, _file) = from_file(&format!("{ADDRS}node_id = 2\npeers_max = 1_000\n"));
        assert_eq!(sources.read().unwrap().node_id.0, 2);
        sources.give_environment(|name| (name == "EMNETCHAIN_NODE_ID").then(|| "3".into()));
        assert_eq!(sources.read().unwrap().node_id.0, 3);
        sources.give_flag(key("node_id"), "4".into());
        let config = sources.read().unwrap();
        assert_eq!((config.node_id.0, config.peers_max), (4, 1000));
    }

    #[test]
    fn an_empty_environment_variable_counts_as_unset() {
        let (mut sources, _file) = from_file(&format!("{ADDRS}node_id = 2\n"));
        sources.give_environment(|_| Some(OsString::new()));
        assert_eq!(sources.read().unwrap().node_id.0, 2);
    }

    #[test]
    fn the_file_is_read_again_each_time() {
        let (sources, file) = from_file(ADDRS);
        assert_eq!(sources.read().unwrap().node_id.0, 1);
        fs::write(file.path(), format!("{ADDRS}node_id = 9\n")).unwrap();
        assert_eq!(sources.read().unwrap().node_id.0, 9);
    }

    #[test]
    fn errors_in_the_file_name_their_lines() {
        let (sources, _file) =
            from_file(&format!("{ADDRS}shutdown_dedline = '5s'\nnode_id = []\ngather = 'x'\n"));
        let message = sources.read().unwrap_err().to_string();
        assert!(message.contains(":3: unknown key shutdown_dedline; did you mean shutdown_deadl"));
        assert!(message.contains(":4: node_id: a value of type array"), "{message}");
        assert!(message.contains(":5: gather: \"x\" is not a time"), "{message}");
    }

    #[test]
    fn a_syntax_error_names_its_line() {
        for (text, line) in [("a = 1\nb = = 2\n", ":2:"), ("node_id = 1\nnode_id = 2\n", ":2:")] {
            let (sources, _file) = from_file(text);
            let message = sources.read().unwrap_err().to_string();
            assert!(message.contains(line), "{message}");
        }
    }

    #[test]
    fn an_invalid_key_neither_hides_nor_invents_other_errors() {
        let errors = |text: &str| from_file(text).0.read().unwrap_err().0;
        let found = errors("gather = 'xx'\nraft_addr = '10.0.0.1:7000'\n");
        assert_eq!(found.len(), 4, "two missing addresses, the time, and TLS: {found:?}");
        assert!(found[3].to_string().contains("raft_addr"), "{found:?}");
        for text in [
            "raft_addr = 'x'\ninitial_cluster = '1=a:1,2=b:1'",
            "raft_addr = '10.0.0.1:7000'\ninsecure_cluster = 'maybe'",
            "raft_addr = '0.0.0.0:7000'\ninsecure_cluster = true\ninitial_cluster = [1]",
        ] {
            assert_eq!(errors(&format!("{ADDRS}{text}")).len(), 1, "{text}");
        }
    }

    #[test]
    fn levels_and_choices_ignore_case() {
        let read = |text: &str| format!("{:?}", from_file(text).0.read().unwrap());
        let text = format!("\u{feff}{ADDRS}log_level = 'DEBUG'\nlog_format = 'Json'");
        assert_eq!(read(&text), read(&text.to_lowercase()));
    }

    #[test]
    fn a_lookalike_character_is_named() {
        for (line, name) in [
            ("node_id\u{a0}= 2", "no-break space (U+00A0)"),
            ("node_id =\u{a0}2", "no-break space (U+00A0)"),
            ("\u{200b}node_id = 2", "invisible character (U+200B)"),
            ("gather = \u{201c}5s\u{201d}", "typographic quote (U+201C)"),
        ] {
            let error = from_file(&format!("{ADDRS}{line}")).0.read().unwrap_err().to_string();
            assert!(error.contains(":3:") && error.contains(name), "{error}");
        }
    }

    #[test]
    fn a_long_valid_file_is_read_whole() {
        let origins =
            String::from_iter((0..3000).map(|it| format!("  'https://a{it}.example',\n")));
        let (sources, _file) = from_file(&format!("web_origins = [\n{origins}]\n{ADDRS}"));
        assert_eq!(sources.read().unwrap().web_origins.len(), 3000);
    }

    #[test]
    fn the_first_20_errors_of_a_file_are_reported_and_none_is_invented() {
        for count in [20, 21, 5000] {
            let unknown = String::from_iter((1..=count).map(|it| format!("key_{it} = 1\n")));
            let message = from_file(&(unknown + ADDRS)).0.read().unwrap_err().to_string();
            let lines = Vec::from_iter(message.lines());
            assert!(lines[19].ends_with(":20: unknown key key_20"), "{message}");
            assert_eq!(lines.len(), count.min(21), "{message}");
            assert_eq!(message.ends_with("correct these first"), count > 20, "{message}");
        }
    }

    #[test]
    fn a_missing_file_is_reported() {
        let mut sources = Sources::default();
        sources.give_file("/nonexistent/emnetchain.toml".into());
        let message = sources.read().unwrap_err().to_string();
        assert!(
            message.starts_with("/nonexistent/emnetchain.toml: the configuration file"),
            "{message}"
        );
    }
}
