//! `EMNetChain cluster replace`: remove, add and promote, for a member that lost its data.
//!
//! The removal comes first: two members cannot share an address, and a dead voter adds nothing to
//! a quorum. The command keeps no state. It reads from the membership which step is next, and
//! removes only the exact id that it was given, so a repetition never removes the replacement.

use std::{thread::sleep, time::Duration};

use emnetchain_common::{
    base::{clock, ids::InstanceId},
    platform::console::try_say,
};
use emnetchain_service::{
    cluster::{liveness::lease::LOST_AFTER, membership::change::START_EMPTY},
    config::{InitialCluster, Sources},
    ops::api::{Member, NewMember, OneMember, Status},
};

use super::{
    admin_client::AdminClient,
    args::ReplaceArgs,
    failure::{Failure, confirm},
};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Part of the leader's response to `add` when the member is unreachable.
const UNREACHABLE: &str = "is now looked for at";

/// Part of the leader's refusal of `add` when the id has been used before.
const USED: &str = "was a member before";

/// Ends every error after the first step, because the earlier steps stay in force.
const INCOMPLETE: &str = "the replacement is incomplete: repeat the command to continue";

/// Replaces a member, or continues an interrupted replacement.
pub(super) fn run(args: ReplaceArgs, sources: &Sources) -> Result<(), Failure> {
    let ReplaceArgs { member: (lost, address), timeout } = args;
    let client = AdminClient::new(sources)?;
    let (status, _) = client.status()?;
    if let Some(why) = &status.trouble {
        // Its membership may be out of date.
        return Err(Failure::unavailable(format!(
            "nothing was changed: use a ready instance; instance {} is not serving: {why}",
            status.node.0
        )));
    }
    let member = |id| status.members.iter().find(|member| member.node == id);
    let mut free_ids = lost.and_successors().filter(|id| member(*id).is_none()).peekable();
    // Before anything is removed.
    free_ids.peek().ok_or_else(no_id_left)?;
    let learner = match lost.and_successors().find_map(member) {
        Some(old) if old.node == lost => {
            let address = address.unwrap_or_else(|| old.address.clone());
            remove(&client, &status, old, &address)?;
            add_learner(&client, free_ids, &address)?
        }
        Some(new) if new.voter => return report_done(&client, lost, new),
        Some(new) => add_learner(&client, [new.node], address.as_ref().unwrap_or(&new.address))?,
        None => {
            let address = address.map_or_else(|| configured_address(lost, sources), Ok)?;
            add_learner(&client, free_ids, &address)?
        }
    };
    promote(&client, learner, timeout)
}

/// Returns the address of a member that is removed already.
fn configured_address(lost: InstanceId, sources: &Sources) -> Result<String, Failure> {
    let InitialCluster(listed) = sources.read_key("initial_cluster")?;
    let member = lost.and_predecessors().find_map(|id| listed.get(&id));
    member.map(|member| member.raft_addr.clone()).ok_or_else(|| {
        Failure::unavailable(format!(
            "{0} is not a member; if it was removed, give its raft address: `EMNetChain cluster \
             replace {0}=HOST:PORT`",
            lost.0
        ))
    })
}

fn add(client: &AdminClient, id: InstanceId, address: &str) -> Result<String, Failure> {
    client.post("/api/v1/cluster/add", &NewMember { id, address: address.to_owned() })
}

/// Returns the leader's verdict on a member. Adding it at its present address changes nothing,
/// and reaches the leader through any instance. An unexpected response counts as "up".
fn is_down(client: &AdminClient, member: &Member) -> Result<bool, Failure> {
    let response = add(client, member.node, &member.address)?;
    Ok(response.contains(UNREACHABLE) || response.contains(START_EMPTY))
}

/// Removes a member, if it is down and its replacement can have `address`.
fn remove(
    client: &AdminClient,
    status: &Status,
    old: &Member,
    address: &str,
) -> Result<(), Failure> {
    let id = old.node.0;
    let mut others = status.members.iter().filter(|other| other.node != old.node);
    if let Some(other) = others.find(|other| other.address == address) {
        let why = format!("{address} is the address of instance {}", other.node.0);
        return Err(Failure::unavailable(why));
    }
    // Twice, because a new leader has not heard from any member yet.
    for pause in [Duration::ZERO, LOST_AFTER] {
        sleep(pause);
        if old.node == status.node || !is_down(client, old)? {
            return Err(Failure::unavailable(format!(
                "instance {id} is healthy: it responded to the leader within the last {} s; only a \
                 member that is down is replaced",
                LOST_AFTER.as_secs()
            )));
        }
    }
    try_say(&format!("removing {id}={}\n", old.address))?;
    client.post("/api/v1/cluster/remove", &OneMember { id: old.node }).map(drop)
}

/// Adds a learner under the first of these ids that the cluster accepts.
fn add_learner(
    client: &AdminClient,
    ids: impl IntoIterator<Item = InstanceId>,
    address: &str,
) -> Result<InstanceId, Failure> {
    for id in ids {
        match add(client, id, address) {
            Ok(_) => {
                try_say(&format!(
                    "waiting for {}={address}; start it with an empty data directory and its old \
                     configuration, unless a supervisor does\n",
                    id.0
                ))
                .map_err(|_| Failure::disk(INCOMPLETE))?;
                return Ok(id);
            }
            Err(refusal) if refusal.to_string().contains(USED) => {}
            Err(failure) => return Err(failure.with_outcome(INCOMPLETE)),
        }
    }
    Err(no_id_left().with_outcome("the replacement is incomplete: the old member is removed"))
}

fn no_id_left() -> Failure {
    Failure::unavailable(
        "no replacement id is left; use `EMNetChain cluster add` with a new node id",
    )
}

/// Promotes the learner as soon as it has caught up, across elections and restarts. Repeating this
/// change is safe: promoting a voter changes nothing, and a removed id is never used again.
fn promote(client: &AdminClient, id: InstanceId, timeout: Duration) -> Result<(), Failure> {
    let start = clock::now();
    let mut was_in_doubt = false;
    loop {
        let mut failure = match client.post("/api/v1/cluster/promote", &OneMember { id }) {
            Ok(done) => return confirm(&format!("{done}\n")),
            Err(failure) => failure,
        };
        if clock::now() - start >= timeout {
            // The refusal of the last attempt says nothing about an earlier attempt.
            if was_in_doubt {
                failure = failure.in_doubt();
            }
            return Err(failure.with_outcome("timed out").with_outcome(INCOMPLETE));
        }
        was_in_doubt |= failure.is_in_doubt();
        sleep(RETRY_INTERVAL);
    }
}

fn report_done(client: &AdminClient, lost: InstanceId, new: &Member) -> Result<(), Failure> {
    let (lost, id) = (lost.0, new.node.0);
    if is_down(client, new)? {
        return Err(Failure::unavailable(format!(
            "instance {lost} was already replaced by {id}, which is down; if that lost its data \
             too, run `EMNetChain cluster replace {id}`"
        )));
    }
    Ok(try_say(&format!("instance {lost} was already replaced by {id}\n"))?)
}
