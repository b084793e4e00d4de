//! `EMNetChain chain create`, `change`, `delete`, `drop` and `remove`: manage who may join a chain,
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
    // The change is made, so a failure to count the clients must not fail the command.
    let clients = count_clients(client, &request.name).unwrap_or_default();
    warnings(&request, clients).try_for_each(|line| confirm(&format!("WARNING: {line}\n")))?;
    Ok(())
}

fn count_clients(client: &AdminClient, name: &str) -> Option<u64> {
    let query = serde_urlencoded::to_string([("name", name), ("limit", "1")]).ok()?;
    let window: Window = client.get(&format!("/api/v1/chain?{query}")).ok()?.read().ok()?;
    Some(window.totals.clients)
}

/// Returns what a new policy will do to the room's present clients. It is checked at each CONNECT,
/// so the effect may come weeks after the command.
fn warnings(request: &JoinPolicyRequest, clients: u64) -> impl Iterator<Item = String> {
    let has_token = request.token.as_ref().is_some_and(|token| !token.is_empty());
    let effects = [
        has_token.then(|| "those without this token are refused (BAD_TOKEN) and exit".to_owned()),
        request
            .max
            .filter(|max| (1..clients).contains(max))
            .map(|max| format!("all but {max} are refused (CHAIN_FULL) and wait for a free place")),
    ];
    effects.into_iter().flatten().filter(move |_| clients > 0).map(move |effect| {
        format!(
            "the room's present clients ({clients}) stay only until they reconnect, as after a \
             restart of an instance; then {effect}"
        )
    })
}

/// Posts a chain's name to the route of `chain delete` or `chain drop`.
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
