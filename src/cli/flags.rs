//! Flags generated from the configuration keys: which ones each command accepts, and how their
//! values reach [`Sources`].
//!
//! clap treats the values as opaque text. `config` parses them together with the environment and
//! the file, so that all errors are reported at once.

use std::ffi::{OsStr, OsString};

use clap::{Arg, ArgAction, ArgMatches, ValueHint, value_parser};
use emnetchain_service::config::{Config, Key, Preset, Sources, key};

use super::{failure::Failure, help};

/// The id of `--config`, which is not a key.
const CONFIG: &str = "config";

/// Every setting, documented by its key.
pub(super) fn server() -> Vec<Arg> {
    let settings = Config::KEYS.iter().map(|key| {
        let meaning: Vec<&str> = key.meaning().collect();
        let preset = match key.preset {
            Preset::Default(text) => format!("[default: {text}]"),
            Preset::Required(text) => format!("Required. [example: {text}]"),
        };
        let long_help = format!("{}\n{preset}", meaning.join("\n"));
        let arg = flag(key).long_help(long_help).help_heading(key.section);
        match key.extras.summary {
            Some(summary) => arg.help(summary),
            // Shell completions show this line.
            None => arg.help(first_sentence(&meaning.join(" "))).hide_short_help(true),
        }
    });
    std::iter::once(config_file()).chain(settings).collect()
}

fn first_sentence(text: &str) -> String {
    text.split(". ").next().unwrap_or(text).trim_end_matches('.').to_owned()
}

/// The flags of a command that calls the admin API of a running instance.
pub(super) fn client() -> Vec<Arg> {
    vec![
        described("http_addr", "Instance to contact [default: 127.0.0.1:9180]")
            .value_name("HOST:PORT")
            .long_help(help::HTTP_ADDR),
        described("admin_token_file", "File with the admin token to send")
            .long_help(help::ADMIN_TOKEN_FILE),
        config_file(),
    ]
}

pub(super) fn backup() -> Vec<Arg> {
    let mut own = client();
    own.push(described("data_dir", "Read this stopped instance's directory instead"));
    own
}

pub(super) fn restore() -> Vec<Arg> {
    vec![
        described("data_dir", "New or empty directory [default: ./emnetchain-data]"),
        described("node_id", "Node id of the restored instance [default: 1]"),
        config_file(),
    ]
}

pub(super) fn check() -> Vec<Arg> {
    vec![described("data_dir", "Directory to verify [default: ./emnetchain-data]"), config_file()]
}

pub(super) fn import() -> Vec<Arg> {
    vec![described("data_dir", "Directory to migrate [default: ./emnetchain-data]"), config_file()]
}

pub(super) fn token() -> Vec<Arg> {
    vec![
        described("access_keys_file", "Key file; its first secret or private key signs"),
        described("access_audience", "Audience to name in the claim `aud`"),
        config_file(),
    ]
}

pub(super) fn certs() -> Vec<Arg> {
    vec![
        described("initial_cluster", "The instances: 1=HOST:PORT,2=HOST:PORT"),
        described("cluster_id", "Id of an existing cluster [default: derived]")
            .long_help(help::CERTS_CLUSTER_ID),
        config_file(),
    ]
}

fn config_file() -> Arg {
    Arg::new(CONFIG)
        .long(CONFIG)
        .value_name("FILE")
        .value_hint(ValueHint::FilePath)
        .value_parser(value_parser!(OsString))
        .help("Configuration file (TOML); `-` reads stdin")
}

/// Returns the flag of a key, with help that says what it means to one command.
fn described(name: &str, help: &'static str) -> Arg {
    flag(key(name)).help(help)
}

fn flag(key: &'static Key) -> Arg {
    let hint = match key.placeholder {
        "FILE" => ValueHint::FilePath,
        "DIR" => ValueHint::DirPath,
        _ => ValueHint::Other,
    };
    let arg = Arg::new(key.name)
        .long(key.flag())
        .value_name(key.placeholder)
        .value_hint(hint)
        .value_parser(value_parser!(OsString))
        .action(if key.is_list() { ArgAction::Append } else { ArgAction::Set });
    // The released names say "chain" for a room.
    let arg = arg.aliases(key.name.contains("chain").then(|| key.flag().replace("chain", "room")));
    if key.is_switch {
        arg.num_args(0..=1).require_equals(true).default_missing_value("true")
    } else {
        arg
    }
}

/// Returns the first flag before the subcommand that is a setting or `--config`, without dashes.
pub(super) fn first_setting(matches: &ArgMatches) -> Option<String> {
    let mut ids = matches.ids().map(clap::Id::as_str);
    ids.find(|id| *id == CONFIG || Config::key(id).is_some()).map(|id| id.replace('_', "-"))
}

/// Adds the settings on the command line to `sources`, whether they stand before or after a
/// subcommand. Returns the value of `--config`.
pub(super) fn collect(
    matches: &ArgMatches,
    sources: &mut Sources,
) -> Result<Option<OsString>, Failure> {
    let (mut seen, mut file) = (Vec::new(), None);
    let levels = std::iter::successors(Some(matches), |level| Some(level.subcommand()?.1));
    for level in levels {
        for id in level.ids().map(clap::Id::as_str) {
            let key = Config::key(id);
            if key.is_none() && id != CONFIG {
                continue;
            }
            if seen.contains(&id) {
                return Err(Failure::usage(format!("--{} is given twice", id.replace('_', "-"))));
            }
            seen.push(id);
            // Repeating the flag of a list is the same as separating its values by commas.
            let values = level.get_many::<OsString>(id).into_iter().flatten();
            let value = values.map(OsString::as_os_str).collect::<Vec<_>>().join(OsStr::new(","));
            match key {
                Some(key) => sources.give_flag(key, value),
                None => file = Some(value),
            }
        }
    }
    Ok(file)
}
