//! `EMNetChain room create`, `change`, `delete`, `drop` and `remove`: manage who may join a room,
//! and remove its clients.

use std::path::Path;

use emnetchain_common::platform::secrets::read_token;
use emnetchain_service::ops::api::{JoinPolicyRequest, OneChain, Window};

use super::{
    admin_client::AdminClient,
    args::{ChainNameArgs, JoinPolicyArgs, RemovalArgs},
    failure::{Failure, confirm},
};

/// Posts a join policy to the route of `chain create` or `chain change`.
pub(super) fn set(client: &AdminClient, route: &str, args: JoinPolicyArgs) -> Result<(), Failure> {
    let JoinPolicyArgs {
        chain: ChainNameArgs { name },
        token_file,
        max,
        legacy,
        require_encryption,
        strict,
    } = args;
    let token = match token_file {
        None => None,
        Some(file) if file.as_os_str() == "none" => Some(String::new()),
        Some(file) => Some(read_token_file(&file)?),
    };
    let mut request = JoinPolicyRequest::default();
    request.name = name;
    request.token = token;
    request.max = max;
    request.legacy = legacy;
    request.require_encryption = require_encryption;
    request.strict = strict;
    let outcome = client.post(route, &request)?;
    confirm(&format!("{outcome}\n"))?;
    let Some(max) = request.max.filter(|max| *max > 0) else { return Ok(()) };
    // The change is made, so a failure to count the clients must not fail the command.
    match count_clients(client, &request.name).filter(|clients| max < *clients) {
        // The limit is checked at each CONNECT, so its effect may come weeks after the command.
        Some(clients) => confirm(&format!(
            "WARNING: the room's present clients ({clients}) stay only until they reconnect, as \
             after a restart of an instance; then all but {max} are refused (CHAIN_FULL) and wait \
             for a free place\n"
        )),
        None => Ok(()),
    }
}

fn count_clients(client: &AdminClient, name: &str) -> Option<u64> {
    let query = serde_urlencoded::to_string([("name", name), ("limit", "1")]).ok()?;
    let window: Window = client.get(&format!("/api/v1/chain?{query}")).ok()?.read().ok()?;
    Some(window.totals.clients)
}

/// Posts a room's name to the route of `room delete` or `room drop`.
pub(super) fn remove(
    client: &AdminClient,
    route: &str,
    args: ChainNameArgs,
) -> Result<(), Failure> {
    let outcome = client.post(route, &OneChain { name: args.name })?;
    confirm(&format!("{outcome}\n"))
}

pub(super) fn remove_member(client: &AdminClient, args: RemovalArgs) -> Result<(), Failure> {
    let request = serde_json::json!({
        "name": args.chain.name,
        "member": args.member.to_string(),
        "reason": args.reason.unwrap_or_default(),
        "ban_seconds": args.ban.as_secs(),
    });
    let outcome = client.post("/api/v1/chain/remove", &request)?;
    confirm(&format!("{outcome}\n"))
}

/// Reads the file of `--token-file`.
pub(super) fn read_token_file(file: &Path) -> Result<String, Failure> {
    read_token(file).map_err(|error| Failure::usage(format!("--token-file {error}")))
}
