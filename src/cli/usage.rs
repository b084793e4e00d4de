//! Turns a clap parse error into one line that names the argument and suggests a fix.

use std::error::Error as _;

use clap::{
    CommandFactory as _,
    error::{ContextKind, ErrorKind},
};
use emnetchain_common::base::sanitise::shorten;

use super::args::Cli;

pub(super) fn describe(error: &clap::Error) -> String {
    let context = |kind| {
        error.get(kind).map(|value| {
            // clap names a flag `--chain-addr <ADDR>`; the placeholder is noise here.
            shorten(value.to_string().split(" <").next().unwrap_or_default()).into_owned()
        })
    };
    let argument = context(ContextKind::InvalidArg).unwrap_or_default();
    let command = context(ContextKind::InvalidSubcommand).unwrap_or_default();
    let suggestion =
        context(ContextKind::SuggestedArg).or_else(|| context(ContextKind::SuggestedSubcommand));
    let hint = match command_for(&argument, error).or(suggestion) {
        Some(name) => format!("did you mean {name}?"),
        None => "see EMNetChain --help".to_owned(),
    };
    #[expect(clippy::wildcard_enum_match_arm, reason = "clap's own text serves for the rest")]
    match error.kind() {
        ErrorKind::UnknownArgument => format!("unknown argument {argument}; {hint}"),
        ErrorKind::InvalidSubcommand => format!("unknown command {command}; {hint}"),
        ErrorKind::InvalidValue => match context(ContextKind::InvalidValue) {
            Some(value) if !value.is_empty() => {
                let valid = context(ContextKind::ValidValue).unwrap_or_default();
                format!("{value:?} is not valid; write one of {valid}")
            }
            Some(_) | None => format!("{argument} has no value; write it after a space or `=`"),
        },
        ErrorKind::ValueValidation => {
            let why = error.source().map_or_default(ToString::to_string);
            if argument.starts_with("--") { format!("{argument}: {why}") } else { why }
        }
        ErrorKind::ArgumentConflict => {
            match context(ContextKind::PriorArg).filter(|other| *other != argument) {
                Some(other) => format!("{argument} and {other} cannot both be given"),
                None => format!("{argument} is given twice"),
            }
        }
        ErrorKind::MissingRequiredArgument => {
            let name = argument.trim_end_matches(['.', ',']).trim_matches(['<', '>']);
            format!("{name} is missing; {hint}")
        }
        ErrorKind::MissingSubcommand => {
            let valid = context(ContextKind::ValidSubcommand).unwrap_or_default();
            let parent = command.trim_start_matches("EMNetChain ");
            format!("{parent} needs a subcommand: {}", valid.trim_end_matches(", help"))
        }
        _ => {
            let text = error.render().to_string();
            let line = text.lines().next().unwrap_or_default();
            format!("{}; {hint}", line.trim_start_matches("error: "))
        }
    }
}

/// Returns the command that a flag such as `--dev` stands for, if it was given to an instance.
fn command_for(flag: &str, error: &clap::Error) -> Option<String> {
    let name = flag.strip_prefix("--")?;
    let usage = error.get(ContextKind::Usage)?.to_string();
    let given_to = usage.split_whitespace().nth(2).unwrap_or_default();
    let root = Cli::command();
    let is_instance = given_to == "serve" || root.find_subcommand(given_to).is_none();
    let command = root.find_subcommand(name).filter(|_| is_instance)?;
    Some(format!("`EMNetChain {}`", command.get_name()))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn each_error_is_one_line_that_names_its_cause() {
        for (line, expected) in [
            ("config", "config needs a subcommand: check, print"),
            ("--dev", "unknown argument --dev; did you mean `EMNetChain dev`?"),
            ("serve --dev", "unknown argument --dev; did you mean `EMNetChain dev`?"),
            ("node a --token", "unknown argument --token; did you mean --token-file?"),
            ("restore", "FILE is missing; see EMNetChain --help"),
            ("chain list --limit -1", "--limit: \"-1\" is not an integer from 1 to 1000"),
            ("cluster promote 0", "\"0\" is not a node id; ids are integers from 1"),
            ("chain list --limit", "--limit has no value; write it after a space or `=`"),
            ("node a --stdin --pass", "--stdin and --pass cannot both be given"),
            (
                "completions sh",
                "\"sh\" is not valid; write one of bash, elvish, fish, powershell, zsh",
            ),
        ] {
            let words = std::iter::once("EMNetChain").chain(line.split(' '));
            assert_eq!(describe(&Cli::try_parse_from(words).unwrap_err()), expected);
        }
    }
}
