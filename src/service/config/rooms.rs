//! The keys about access tokens and rooms. Like those of `extra`, they have no field in
//! [`Config`](super::Config).

use std::{path::PathBuf, sync::Arc};

use super::{ConfigError, Key, Preset, Setting, ValueError, raw::RawConfig, value::choose};
use crate::server::{AccessKeys, KeyFileError, RoomOptions};

pub(super) const KEYS_FILE: Key = Key {
    name: "access_keys_file",
    section: "Rooms",
    help: "File with the keys that verify access tokens. It holds at most 8 keys: HS256 secrets\n\
           of at least 32 characters, one per line, and Ed25519, P-256 or RSA keys in PEM. If it\n\
           holds a secret, it must be readable only by its owner. Give all instances the same\n\
           keys. Needs server 0.4.0 on all instances.\n",
    placeholder: Option::<PathBuf>::PLACEHOLDER,
    is_switch: false,
    is_list: false,
    is_live: true,
    preset: Preset::Default("none"),
};

pub(super) const TOKENS: Key = Key {
    name: "access_tokens",
    help: "Whether a node needs an access token to join. With `required`, every room, including\n\
           the unnamed room, refuses a new node that has neither an access token nor the\n\
           room's shared token (see `room create`). Legacy clients are then always refused.\n",
    placeholder: "optional|required",
    preset: Preset::Default("optional"),
    ..KEYS_FILE
};

pub(super) const AUDIENCE: Key = Key {
    name: "access_audience",
    help: "The audience that this service expects in the `aud` claim of access tokens. A token\n\
           that has this claim is refused unless it names the audience. With `none`, every token\n\
           that has the claim is refused.\n",
    placeholder: "TEXT",
    ..KEYS_FILE
};

pub(super) const AUDIENCE_REQUIRED: Key = Key {
    name: "access_audience_required",
    help: "Whether an access token without the claim `aud` is refused. Switch it on once your\n\
           back end names access_audience in every token.\n",
    placeholder: "on|off",
    preset: Preset::Default("off"),
    ..KEYS_FILE
};

pub(super) const STATE: Key = Key {
    name: "room_state",
    help: "Whether the host of a room may store a room state: a document of up to 16 KiB that\n\
           the members can read. `off` refuses reads and writes, but deletes no stored state;\n\
           removing members, closing rooms and member data keep working. Give all instances the\n\
           same value. Needs server 0.4.0 on all instances.\n",
    placeholder: "on|off",
    preset: Preset::Default("on"),
    ..KEYS_FILE
};

/// The value of `access_audience`.
pub struct TokenAudience(pub Option<Arc<str>>);

impl Setting for TokenAudience {
    const PLACEHOLDER: &'static str = AUDIENCE.placeholder;

    fn parse(text: &str) -> Result<Self, ValueError> {
        Ok(Self((!matches!(text, "" | "none")).then(|| text.into())))
    }
}

/// The values of these keys, before the file is read.
#[derive(Clone, Debug, Default)]
pub(crate) struct RoomSettings {
    keys_file: Option<PathBuf>,
    audience: Option<Arc<str>>,
    requires_audience: bool,
    requires_token: bool,
    is_state_off: bool,
}

impl RoomSettings {
    /// Parses the keys, and records the errors in `raw`.
    pub(super) fn read(raw: &mut RawConfig) -> Option<Self> {
        let keys_file = raw.read(KEYS_FILE.name, Option::<PathBuf>::parse);
        let audience = raw.read(AUDIENCE.name, TokenAudience::parse).map(|it| it.0);
        let requires_audience =
            raw.read(AUDIENCE_REQUIRED.name, |text| choose(text, &[("on", true), ("off", false)]));
        let requires_token =
            raw.read(TOKENS.name, |text| choose(text, &[("optional", false), ("required", true)]));
        let is_state_off =
            raw.read(STATE.name, |text| choose(text, &[("on", false), ("off", true)]));
        if requires_token == Some(true) && keys_file == Some(None) {
            let why = "it is missing, though access_tokens is `required`".into();
            raw.errors.push(ConfigError::BadValue { place: raw.origin(KEYS_FILE.name), why });
        }
        if requires_audience == Some(true) && audience == Some(None) {
            let why = "it is missing, though access_audience_required is `on`".into();
            raw.errors.push(ConfigError::BadValue { place: raw.origin(AUDIENCE.name), why });
        }
        Some(Self {
            keys_file: keys_file?,
            audience: audience?,
            requires_audience: requires_audience?,
            requires_token: requires_token?,
            is_state_off: is_state_off?,
        })
    }

    /// Returns the options, with the keys from their file.
    pub(crate) fn load(self) -> Result<RoomOptions, KeyFileError> {
        let Self { keys_file, audience, requires_audience, requires_token, is_state_off } = self;
        let keys = keys_file.as_deref().map(AccessKeys::read).transpose()?.unwrap_or_default();
        Ok(RoomOptions { keys, audience, requires_audience, requires_token, is_state_off })
    }
}

/// Returns the keys whose values differ.
pub fn changed_room_keys(old: &RoomOptions, new: &RoomOptions) -> Vec<&'static str> {
    let keys = [
        (KEYS_FILE, old.keys == new.keys),
        (AUDIENCE, old.audience == new.audience),
        (AUDIENCE_REQUIRED, old.requires_audience == new.requires_audience),
        (TOKENS, old.requires_token == new.requires_token),
        (STATE, old.is_state_off == new.is_state_off),
    ];
    keys.iter().filter(|(_, is_same)| !is_same).map(|(key, _)| key.name).collect()
}
