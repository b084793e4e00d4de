//! Fuzz tests of the configuration parser, with whole files and single values.

use std::path::Path;

use super::{Config, Key, Origin, raw::RawConfig, template::render};
use crate::fuzz::Target;

/// Returns the configuration if it is valid.
fn read(raw: &mut RawConfig) -> Option<Config> {
    super::sources::read(raw).filter(|_| raw.errors.is_empty())
}

fn from_text(text: &str) -> RawConfig {
    let mut raw = RawConfig::default();
    raw.add_text(Path::new("emnetchain.toml"), text);
    raw
}

#[test]
fn config() {
    // The parser reports every error, which can take hundreds of bytes per byte of input.
    Target::new("config", 2 << 20).inputs_below(2048).run(2000, |input, _| {
        let text = String::from_utf8_lossy(input);
        let mut raw = from_text(&text);
        let Some(config) = read(&mut raw) else {
            for error in raw.errors {
                let line = error.to_string();
                assert!(!line.is_empty() && line.len() < 40 * 1024, "{line}");
            }
            return false;
        };
        let printed = render(&raw);
        let again = read(&mut from_text(&printed)).expect("what is printed is read");
        assert_eq!(format!("{again:?}"), format!("{config:?}"), "{printed}");
        true
    });
}

#[test]
fn values() {
    let keys: Vec<&'static Key> = Config::KEYS.iter().collect();
    let corpus = keys.iter().map(|key| match key.preset {
        super::Preset::Default(text) | super::Preset::Required(text) => text.into(),
    });
    let target = Target::new("values", 512 * 1024).with(corpus).inputs_below(512);
    target.run(5000, |input, chance| {
        let key = chance.pick(&keys);
        let mut raw = from_text("chain_addr='127.0.0.1:1'\ndis_addr='127.0.0.1:2'\n");
        raw.add(Origin::Flag(key), String::from_utf8_lossy(input).into_owned().into());
        read(&mut raw).is_some()
    });
}
