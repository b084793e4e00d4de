//! The configuration before parsing: the text and origin of each value, and the errors found so
//! far. Also checks listen addresses and referenced files.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    net::{IpAddr, SocketAddr},
    path::Path,
};

use super::{
    Config, ConfigError, Key, Origin, Preset, Setting, ValueError, file, key,
    key::{ListenerProtocol, PathContent},
    spelling::canonical,
    value::check_items,
};
use crate::{
    platform::{secrets::read_token, text::read_pem},
    server::AccessKeys,
};

/// Returns whether two listen addresses conflict. A wildcard covers every address of its family,
/// and the IPv6 wildcard covers IPv4 too.
fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    let [first, second] = [a, b].map(|address| address.ip().to_canonical());
    let holds = |all: IpAddr, one: IpAddr| all.is_unspecified() && (all.is_ipv6() || one.is_ipv4());
    a.port() == b.port()
        && a.port() != 0
        && (first == second || holds(first, second) || holds(second, first))
}

/// The unparsed value of each key that is set, and the errors found so far.
#[derive(Debug, Default)]
pub(super) struct RawConfig {
    values: BTreeMap<&'static str, (Origin, String)>,
    pub(super) errors: Vec<ConfigError>,
}

impl RawConfig {
    /// Returns the text given for a key; `None` if it is not set.
    pub(super) fn text(&self, key: &Key) -> Option<&str> {
        self.values.get(key.name).map(|(_, text)| text.as_str())
    }

    /// Returns the origin of a key's value.
    pub(super) fn origin(&self, name: &str) -> Origin {
        let raw = self.values.get(name).map(|(place, _)| place.clone());
        raw.unwrap_or_else(|| Origin::Default(key(name)))
    }

    /// Parses one key. If its value is invalid, records an error and returns `None`.
    pub(super) fn read<T>(
        &mut self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, ValueError>,
    ) -> Option<T> {
        let key = key(name);
        let (place, text) = match (self.values.get(name), key.preset) {
            (Some((place, text)), _) => (place.clone(), text.as_str()),
            (None, Preset::Default(text)) => (Origin::Default(key), text),
            (None, Preset::Required(_)) => {
                self.errors.push(ConfigError::Missing { key });
                return None;
            }
        };
        match check_items(key, text.split(',')).and_then(|()| parse(text.trim())) {
            Ok(value) => Some(value),
            Err(why) => {
                self.errors.push(ConfigError::BadValue { place, why: why.into() });
                None
            }
        }
    }

    /// Returns whether none of these keys has an error so far.
    pub(super) fn are_valid(&self, names: &[&str]) -> bool {
        !self.errors.iter().any(|error| {
            let ConfigError::BadValue { place, .. } = error else { return false };
            names.contains(&place.key().name)
        })
    }

    /// Returns the valid values, and the default or example of every other key.
    pub(super) fn without_invalid(&self) -> Self {
        let values = Config::KEYS.iter().map(|key| {
            let (Preset::Default(preset) | Preset::Required(preset)) = key.preset;
            let text = self.text(key).filter(|_| self.are_valid(&[key.name])).unwrap_or(preset);
            (key.name, (self.origin(key.name), text.to_owned()))
        });
        Self { values: values.collect(), errors: Vec::new() }
    }

    /// Records an error for each key that another key requires, but that has no value.
    pub(super) fn check_prerequisites(&mut self) {
        for &Key { name, preset, extras, .. } in Config::KEYS {
            let Some((other, value)) = extras.required_if else { continue };
            let is_required =
                self.text(key(other)).is_some_and(|it| it.trim().eq_ignore_ascii_case(value));
            let (Preset::Default(unset) | Preset::Required(unset)) = preset;
            let is_missing = self.text(key(name)).is_none_or(|it| ["", unset].contains(&it.trim()));
            if is_required && is_missing && self.are_valid(&[name]) {
                let why = format!("it is missing, though {other} is `{value}`").into();
                self.errors.push(ConfigError::BadValue { place: self.origin(name), why });
            }
        }
    }

    /// Records an error for each listener whose address is already taken by another.
    pub(super) fn check_addresses(&mut self) {
        for protocol in [ListenerProtocol::Tcp, ListenerProtocol::Udp] {
            let keys = Config::KEYS.iter().filter(|key| key.extras.listens == Some(protocol));
            let listeners = Vec::from_iter(keys.flat_map(|key| self.addresses(key.name)));
            let mut seen: Vec<(SocketAddr, Origin)> = Vec::new();
            for (address, place) in listeners {
                match seen.iter().find(|(other, _)| overlap(*other, address)) {
                    Some((taken, other)) => self.errors.push(ConfigError::SameAddress {
                        place,
                        address,
                        other: other.clone(),
                        taken: *taken,
                    }),
                    None => seen.push((address, place)),
                }
            }
        }
    }

    /// Returns the addresses of a listener, with their origin.
    fn addresses(&self, name: &str) -> impl Iterator<Item = (SocketAddr, Origin)> {
        let list = self.values.get(name);
        let list = list.filter(|(place, text)| check_items(place.key(), text.split(',')).is_ok());
        list.into_iter().flat_map(|(place, text)| {
            // An address may be followed by `=CHAIN`.
            let addresses = text.split(',').filter_map(|text| text.split('=').next());
            let addresses = addresses.filter_map(|text| SocketAddr::parse(text.trim()).ok());
            addresses.map(|address| (address, place.clone()))
        })
    }

    /// Records an error for each path that does not hold what its key needs.
    pub(super) fn check_files(&mut self) {
        for key in Config::KEYS {
            let Some(content) = key.extras.holds else { continue };
            let text = self.text(key).map_or_default(str::trim);
            if text.is_empty() || (text == "none" && content != PathContent::Directory) {
                continue;
            }
            let (path, place) = (Path::new(text), self.origin(key.name));
            let why = match content {
                PathContent::AccessKeys => AccessKeys::read(path).err().map(Into::into),
                PathContent::Directory => (path.exists() && !path.is_dir())
                    .then(|| format!("{text} is not a directory").into()),
                PathContent::Pem => {
                    let source = fs::File::open(path).and_then(read_pem).err();
                    let path = path.to_owned();
                    let error = source.map(|source| ConfigError::NoFile { place, path, source });
                    self.errors.extend(error);
                    continue;
                }
                PathContent::Token => read_token(path).err().map(Into::into),
            };
            self.errors.extend(why.map(|why| ConfigError::BadValue { place, why }));
        }
    }

    pub(super) fn add(&mut self, place: Origin, value: OsString) {
        match value.into_string() {
            Ok(text) => self.set(place, text),
            Err(_) => self
                .errors
                .push(ConfigError::BadValue { place, why: "the value is not UTF-8 text".into() }),
        }
    }

    fn set(&mut self, place: Origin, text: String) {
        let key = place.key();
        self.values.insert(key.name, (place, canonical(key, text)));
    }

    pub(super) fn add_file(&mut self, path: &Path) {
        let text = match file::read(path) {
            Ok(text) => text,
            Err(source) => {
                return self.errors.push(ConfigError::Unreadable { path: path.to_owned(), source });
            }
        };
        self.add_text(path, &text);
    }

    /// Adds the values in `text`, the contents of the file at `path`.
    pub(super) fn add_text(&mut self, path: &Path, text: &str) {
        let (values, errors) = file::parse(path, text);
        self.errors.extend(errors);
        values.into_iter().for_each(|(place, text)| self.set(place, text));
    }
}
