//! Decides what an argument with one leading hyphen means, before clap sees it. clap would read
//! `-http-addr` as `-h` with more letters, print the help, and exit with 0.

use std::ffi::OsString;

use clap::{Arg, Command};
use emnetchain_common::base::sanitise::shorten;
use emnetchain_service::config::near;

/// The flags that also take one hyphen: those of the original implementation, and the address of
/// its third server.
const ORIGINAL_FLAGS: [&str; 3] = ["chain-addr", "dis-addr", "udp-addr"];

/// A word with one hyphen that is neither a flag nor a flag's value.
#[derive(Debug, thiserror::Error)]
#[error("unknown argument {}{hint}", shorten(word))]
pub(super) struct UnknownWord {
    word: String,
    hint: String,
}

/// Rewrites the command line into the form that clap parses. `-chain-addr` becomes `--chain-addr`.
/// A value that begins with one hyphen is attached to its flag, as in `--reason=-1`. No value
/// changes, and nothing after `--`.
///
/// # Errors
/// If any other word begins with one hyphen and has several letters.
pub(super) fn normalise(
    mut command: &Command,
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<Vec<OsString>, UnknownWord> {
    let mut arguments = arguments.into_iter();
    let mut result = Vec::from_iter(arguments.next());
    // The flag just before this argument, if it needs a value.
    let mut waiting: Option<&Arg> = None;
    for argument in arguments.by_ref() {
        let text = argument.to_string_lossy().into_owned();
        let flag = waiting.take();
        if flag.is_some_and(Arg::is_allow_hyphen_values_set) {
            result.push(argument);
            continue;
        }
        let argument = match text.as_bytes() {
            b"--" => {
                result.push(argument);
                break;
            }
            [b'-', b'-', ..] => {
                waiting = needing_value(command, &text[2..]);
                argument
            }
            // `-` is standard input, and `-h` asks for help even where a value is missing.
            b"-" | b"-h" => argument,
            [b'-', ..] if is_original_flag(command, &text[1..]) => {
                waiting = needing_value(command, &text[1..]);
                OsString::from_iter(["-".into(), argument])
            }
            [b'-', ..] if flag.is_some() => {
                OsString::from_iter(result.pop().into_iter().chain(["=".into(), argument]))
            }
            [b'-', _, _, ..] => return Err(refuse(command, &text)),
            _ => {
                let subcommand = command.find_subcommand(&text).filter(|_| flag.is_none());
                command = subcommand.unwrap_or(command);
                argument
            }
        };
        result.push(argument);
    }
    result.extend(arguments);
    Ok(result)
}

fn find<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|arg| {
        arg.get_long() == Some(name) || arg.get_all_aliases().is_some_and(|it| it.contains(&name))
    })
}

/// Returns the flag of this name, if its value is the next argument.
fn needing_value<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    find(command, name)
        .filter(|arg| arg.get_action().takes_values() && !arg.is_require_equals_set())
}

fn is_original_flag(command: &Command, word: &str) -> bool {
    let name = word.split_once('=').map_or(word, |(name, _)| name);
    ORIGINAL_FLAGS.contains(&name) && find(command, name).is_some()
}

fn refuse(command: &Command, word: &str) -> UnknownWord {
    let name = word.split_once('=').map_or(word, |(name, _)| name);
    let names = command.get_arguments().filter_map(Arg::get_long).chain(["help", "version"]);
    let flags = Vec::from_iter(names.map(|name| format!("--{name}")));
    let mut hint = near(&format!("-{name}"), flags.iter().map(String::as_str)).to_string();
    if hint.is_empty() && command.get_positionals().next().is_some() {
        hint += "; if it is not a flag, write `--` before it";
    } else if hint.is_empty() {
        hint += "; see EMNetChain --help";
    }
    UnknownWord { word: word.to_owned(), hint }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::args::Cli;

    fn normalised(line: &str) -> Result<String, UnknownWord> {
        let words = std::iter::once("EMNetChain").chain(line.split(' ')).map(OsString::from);
        let words = normalise(&Cli::command(), words)?;
        Ok(words[1..].join(OsStr::new(" ")).into_string().unwrap())
    }

    #[test]
    fn the_original_flags_take_one_hyphen_and_a_value_may_begin_with_one() {
        for (line, expected) in [
            ("-chain-addr=a -dis-addr b -udp-addr c", "--chain-addr=a --dis-addr b --udp-addr c"),
            ("config check -chain-addr -dis-addr b", "config check --chain-addr --dis-addr b"),
            ("--gather -5s --data-dir -d -V", "--gather=-5s --data-dir=-d -V"),
            ("--data-dir id -dis-addr b", "--data-dir id --dis-addr b"),
            ("room ban g u --reason -chain-addr", "room ban g u --reason=-chain-addr"),
            ("chain ban --reason -Xy9 -- g -Xy9", "chain ban --reason=-Xy9 -- g -Xy9"),
        ] {
            assert_eq!(normalised(line).unwrap(), expected);
        }
    }

    #[test]
    fn nothing_else_changes() {
        for line in [
            "room ban -- g -Xy9",
            "-- -chain-addr --node-id -1",
            "room ban g u --reason=-x --reason -h",
            "send u - --name - -- -file --from -x",
            "receive u d --from -Xy9 --from --Xy9",
        ] {
            assert_eq!(normalised(line).unwrap(), line);
        }
    }

    #[test]
    fn any_other_word_with_one_hyphen_is_refused() {
        for (line, expected) in [
            ("-http-addr=off", "-http-addr=off; did you mean --http-addr?"),
            ("--insecure-cluster -help", "-help; did you mean --help?"),
            ("token g -write", "-write; did you mean --write?"),
            ("room ban g -Xy9", "-Xy9; if it is not a flag, write `--` before it"),
            ("id -dis-addr", "-dis-addr; see EMNetChain --help"),
        ] {
            assert_eq!(
                normalised(line).unwrap_err().to_string(),
                format!("unknown argument {expected}")
            );
        }
    }
}
