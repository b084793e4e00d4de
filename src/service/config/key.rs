//! The properties of a configuration key, and the macro that declares the keys.

use super::Config;

/// The value of a key that is not set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preset {
    /// A default value.
    Default(&'static str),
    /// No default: the key is required. The text is an example.
    Required(&'static str),
}

/// The protocol of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListenerProtocol {
    Tcp,
    Udp,
}

/// What `config check` expects to find at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PathContent {
    AccessKeys,
    /// A directory, or nothing yet.
    Directory,
    Pem,
    Token,
}

/// The description of a configuration key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key {
    /// The name in the configuration file.
    pub name: &'static str,
    /// Its heading in `--help` and in the configuration file.
    pub section: &'static str,
    /// Its help text, with the line breaks of its declaration.
    pub help: &'static str,
    /// The name of its value in `--help`, such as `ADDR`.
    pub placeholder: &'static str,
    /// Whether the flag without a value means `true`.
    pub is_switch: bool,
    /// The most items, if its value is a list.
    pub(super) items_max: Option<usize>,
    /// Whether a running instance reloads it on SIGHUP.
    pub is_live: bool,
    /// Its value when it is not given.
    pub preset: Preset,
    /// The properties that only some keys have.
    pub extras: KeyExtras,
    pub(super) on_off: [Option<&'static str>; 2],
}

/// The properties that a declaration lists by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyExtras {
    /// Its line in `serve -h`, which lists only the keys that have one.
    pub summary: Option<&'static str>,
    /// Its addresses are bound, so they must not overlap with others of this protocol.
    pub(super) listens: Option<ListenerProtocol>,
    /// The port of an address that is written without one.
    pub(super) port: Option<u16>,
    pub(super) holds: Option<PathContent>,
    /// Another key, and the value of it that makes this key required.
    pub(super) required_if: Option<(&'static str, &'static str)>,
}

impl KeyExtras {
    pub(super) const NONE: Self =
        Self { summary: None, listens: None, port: None, holds: None, required_if: None };
}

impl Key {
    /// Returns its help text, line by line.
    pub fn meaning(&self) -> impl Iterator<Item = &'static str> {
        let live = self.is_live.then_some("Reloaded on SIGHUP.");
        self.help.lines().map(str::trim).chain(live)
    }

    /// Returns whether the flag may be repeated to give several values.
    pub fn is_list(&self) -> bool {
        self.items_max.is_some()
    }

    /// Returns its flag, without the dashes.
    pub fn flag(&self) -> String {
        self.name.replace('_', "-")
    }

    /// Returns its environment variable.
    pub fn env(&self) -> String {
        format!("EMNETCHAIN_{}", self.name.to_uppercase())
    }
}

/// Returns the key of that name. Panics if there is none.
pub fn key(name: &str) -> &'static Key {
    Config::key(name).expect("the key exists")
}

/// The keys whose values differ in a new configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The keys that took effect.
    pub adopted: Vec<&'static str>,
    /// The keys that need a restart.
    pub postponed: Vec<&'static str>,
}

impl Changes {
    /// Notes a key whose value differs, and takes the new value if the key is live.
    pub(super) fn adopt<T: PartialEq>(&mut self, name: &'static str, value: &mut T, new: T) {
        if *value != new && key(name).is_live {
            *value = new;
            self.adopted.push(name);
        } else if *value != new {
            self.postponed.push(name);
        }
    }
}

/// Declares [`Config`], from sections of entries such as this one:
///
/// ```text
/// /// The help text.
/// @live name: Type = Default("10") in 1..=99, extra: value;
/// ```
///
/// `@live` marks a key that is reloaded on SIGHUP. The range and the [`KeyExtras`] are optional.
/// The type's [`Setting`](super::Setting) gives the syntax of the value.
macro_rules! settings {
    ($($section:literal {$(
        $(#[doc = $help:literal])+
        $(@$live:ident)? $name:ident: $type:ty = $preset:ident($text:literal) $(in $range:expr)?
        $(, $extra:ident: $value:expr)*;
    )+})+) => {
        /// The validated configuration of one instance.
        #[derive(Clone, Debug)]
        #[non_exhaustive]
        pub struct Config {
            $($($(#[doc = $help])+ pub $name: $type,)+)+
        }

        impl Config {
            /// Every key, in the order of the configuration file.
            pub const KEYS: &'static [Key] = &[$($(Key {
                name: stringify!($name),
                section: $section,
                help: concat!($($help, "\n"),+),
                placeholder: <$type as Setting>::PLACEHOLDER,
                is_switch: <$type as Setting>::IS_SWITCH,
                items_max: <$type as Setting>::ITEMS_MAX,
                is_live: !stringify!($($live)?).is_empty(),
                preset: Preset::$preset($text),
                extras: KeyExtras { $($extra: Some($value),)* ..KeyExtras::NONE },
                on_off: <$type as Setting>::ON_OFF,
            },)+)+];

            /// Parses every key, even after an error, and records the errors in `raw`.
            fn parse(raw: &mut RawConfig) -> Option<Self> {
                $($(let $name = raw.read(stringify!($name), |text| {
                    let value = <$type as Setting>::parse(text)?;
                    $(within(&value, &$range)?;)?
                    Ok(value)
                });)+)+
                raw.check_prerequisites();
                Some(Self { $($($name: $name?,)+)+ })
            }

            /// Applies the reloadable keys of `new`, and returns all keys that differ.
            pub fn adopt(&mut self, new: Self) -> Changes {
                let mut changes = Changes::default();
                $($(changes.adopt(stringify!($name), &mut self.$name, new.$name);)+)+
                changes
            }
        }
    };
}

pub(super) use settings;
