//! `EMNetChain chain create`, `change`, `delete` and `drop`: manage who may join a chain, and
//! remove its clients.

use std::path::Path;

use super::{
    admin_client::AdminClient,
    args::{ChainNameArgs, JoinPolicyArgs},
    failure::Failure,
};
use crate::{
    ops::api::{JoinPolicyRequest, OneChain},
    platform::{console::try_say, secrets::read_token},
};

/// Posts a join policy to the route of `chain create` or `chain change`.
pub(super) fn set(client: &AdminClient, route: &str, args: JoinPolicyArgs) -> Result<(), Failure> {
    let JoinPolicyArgs {
        chain: ChainNameArgs { name },
        token_file,
        max,
        legacy,
        require_encryption,
    } = args;
    let token = match token_file {
        None => None,
        Some(file) if file.as_os_str() == "none" => Some(String::new()),
        Some(file) => Some(read_token_file(&file)?),
    };
    let request = JoinPolicyRequest { name, token, max, legacy, require_encryption };
    let outcome = client.post(route, &request)?;
    Ok(try_say(&format!("{outcome}\n"))?)
}

/// Posts a chain's name to the route of `chain delete` or `chain drop`.
pub(super) fn remove(
    client: &AdminClient,
    route: &str,
    args: ChainNameArgs,
) -> Result<(), Failure> {
    let outcome = client.post(route, &OneChain { name: args.name })?;
    Ok(try_say(&format!("{outcome}\n"))?)
}

/// Reads the file of `--token-file`.
pub(super) fn read_token_file(file: &Path) -> Result<String, Failure> {
    read_token(file).map_err(|error| Failure::usage(format!("--token-file {error}")))
}
