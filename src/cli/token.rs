//! `EMNetChain token`: prints an access token.

use std::path::PathBuf;

use emnetchain_common::{base::room::Grants, platform::console::try_say};
use emnetchain_service::{
    config::{Sources, TokenAudience},
    ops::token::{TokenHolder, issue},
};

use super::{args::TokenArgs, failure::Failure};

pub(super) fn run(args: TokenArgs, sources: &Sources) -> Result<(), Failure> {
    let file = sources.read_key::<Option<PathBuf>>("access_keys_file")?;
    let file = file.ok_or_else(|| Failure::usage("--access-keys-file is missing".to_owned()))?;
    let (size, mut grants) = (args.size, Grants::new(args.moderate, args.exclusive));
    grants.write = args.write;
    let holder =
        args.user.map_or(TokenHolder::BackEnd, |name| TokenHolder::User { name, size, grants });
    let TokenAudience(audience) = sources.read_key("access_audience")?;
    let token = issue(&file, &args.name, holder, audience.as_deref(), args.valid_for);
    let token = token.map_err(|error| Failure::usage(error.to_string()))?;
    Ok(try_say(&format!("{token}\n"))?)
}
