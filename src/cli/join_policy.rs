//! `EMNetChain chain create`, `chain change`, `chain delete` and `chain drop`: the terms on which
//! clients join a chain, and the removal of its clients.

use std::path::Path;

use clap::ArgMatches;

use super::{admin_client::Remote, args, failure::Failure};
use crate::{
    config::Sources,
    ops::api::{NewTerms, OneChain},
    platform::console::try_say,
};

/// Carries out one of the commands.
pub(super) fn run(command: &str, matches: &ArgMatches, sources: &Sources) -> Result<(), Failure> {
    let instance = Remote::of(sources)?;
    let name = args::chain_name(matches)?;
    let path = format!("/api/v1/{}", command.replace(' ', "/"));
    let done = match command {
        "chain delete" | "chain drop" => instance.post(&path, &OneChain { name })?,
        _ => instance.post(&path, &terms(name, matches)?)?,
    };
    Ok(try_say(&format!("{done}\n"))?)
}

fn terms(name: String, matches: &ArgMatches) -> Result<NewTerms, Failure> {
    let token = match args::option(matches, "token-file").as_deref() {
        None => None,
        Some("none") => Some(String::new()),
        Some(file) => Some(args::token(Path::new(file))?),
    };
    let max = args::option(matches, "max").map(|text| {
        let wrong = |_| format!("--max {text:?} is no whole number; 0 is for any number");
        text.parse().map_err(wrong).map_err(Failure::usage)
    });
    let legacy = args::option(matches, "legacy").map(|text| match text.as_str() {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ => Err(Failure::usage(format!("--legacy {text:?} is not known; write yes or no"))),
    });
    Ok(NewTerms { name, token, max: max.transpose()?, legacy: legacy.transpose()? })
}
