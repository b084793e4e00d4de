//! `EMNetChain token`: prints an access token.

use std::path::PathBuf;

use super::{args::TokenArgs, failure::Failure};
use crate::{config::Sources, ops::token::issue, platform::console::try_say};

pub(super) fn run(args: TokenArgs, sources: &Sources) -> Result<(), Failure> {
    let file = sources.read_key::<Option<PathBuf>>("access_keys_file")?;
    let file = file.ok_or_else(|| Failure::usage("--access-keys-file is missing".to_owned()))?;
    let token = issue(&file, args.chain.name, args.user, args.size, args.valid_for);
    let token = token.map_err(|error| Failure::usage(error.to_string()))?;
    Ok(try_say(&format!("{token}\n"))?)
}
