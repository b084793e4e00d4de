//! `EMNetChain cluster replace`: remove, add and promote, for a member that lost its data.
//!
//! The removal comes first: two members cannot share an address, and a dead voter adds nothing to
//! a quorum. The command keeps no state. It reads from the membership which step is next, and
//! removes only the exact id that it was given, so a repetition never removes the replacement.

use std::{thread::sleep, time::Duration};

use clap::ArgMatches;

use super::{admin_client::Remote, args, failure::Failure};
use crate::{
    base::{clock, ids::InstanceId},
    cluster::{membership::change::START_EMPTY, state::lease::LOST_AFTER},
    config::{InitialCluster, Setting, Sources, parse_member},
    ops::api::{Member, NewMember, OneMember, Status},
    platform::console::try_say,
};

/// Twice the longest pause that Kubernetes makes before it restarts a container.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);

const RETRY: Duration = Duration::from_millis(500);

/// In the leader's answer to `add`: it does not hear this member.
const UNHEARD: &str = "is now looked for at";

/// In the leader's refusal of `add`: the id cannot be used again.
const USED: &str = "was a member before";

/// Replaces a member, or continues an interrupted replacement.
pub(super) fn run(matches: &ArgMatches, sources: &Sources) -> Result<(), Failure> {
    let (lost, address) = parse_operand(matches)?;
    let timeout = args::option(matches, "timeout").map(|text| Duration::parse(&text)).transpose();
    let timeout = timeout.map_err(|why| Failure::usage(format!("--timeout: {why}")))?;
    let remote = Remote::of(sources)?;
    let status: Status = remote.get("/status")?.read()?;
    if let Some(why) = &status.trouble {
        // Its membership may be out of date.
        return Err(Failure::instance(format!(
            "nothing was changed: ask an instance that serves; instance {} does not: {why}",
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
            remove(&remote, &status, old, &address)?;
            add_learner(&remote, free_ids, &address)?
        }
        Some(new) if new.voter => return report_done(&remote, lost, new),
        Some(new) => add_learner(&remote, [new.node], address.as_ref().unwrap_or(&new.address))?,
        None => {
            let address = address.map_or_else(|| configured_address(lost, sources), Ok)?;
            add_learner(&remote, free_ids, &address)?
        }
    };
    promote(&remote, learner, timeout.unwrap_or(DEFAULT_TIMEOUT))
}

fn parse_operand(matches: &ArgMatches) -> Result<(InstanceId, Option<String>), Failure> {
    let operand = args::operand(matches).unwrap_or_default();
    let text = operand.to_string_lossy();
    if text.contains('=') {
        let (id, member) = parse_member(text.trim())?;
        return Ok((id, Some(member.raft_addr)));
    }
    let wrong = |_| Failure::usage(format!("{text:?} is not the number of an instance"));
    Ok((InstanceId::parse(text.trim()).map_err(wrong)?, None))
}

/// Returns the address of a member that is removed already.
fn configured_address(lost: InstanceId, sources: &Sources) -> Result<String, Failure> {
    let InitialCluster(listed) = sources.read_key("initial_cluster")?;
    let member = lost.and_predecessors().find_map(|id| listed.get(&id));
    member.map(|member| member.raft_addr.clone()).ok_or_else(|| {
        Failure::instance(format!(
            "{0} is not a member; if it was removed, give its raft address: `EMNetChain cluster \
             replace {0}=HOST:PORT`",
            lost.0
        ))
    })
}

fn add(remote: &Remote, id: InstanceId, address: &str) -> Result<String, Failure> {
    remote.post("/api/v1/cluster/add", &NewMember { id, address: address.to_owned() })
}

/// Returns the leader's verdict on a member. Adding it at its present address changes nothing,
/// and reaches the leader through any instance. An unexpected answer counts as "up".
fn is_down(remote: &Remote, member: &Member) -> Result<bool, Failure> {
    let answer = add(remote, member.node, &member.address)?;
    Ok(answer.contains(UNHEARD) || answer.contains(START_EMPTY))
}

/// Removes a member, if it is down and its replacement can have `address`.
fn remove(remote: &Remote, status: &Status, old: &Member, address: &str) -> Result<(), Failure> {
    let id = old.node.0;
    let mut others = status.members.iter().filter(|other| other.node != old.node);
    if let Some(other) = others.find(|other| other.address == address) {
        let why = format!("{address} is the address of instance {}", other.node.0);
        return Err(Failure::instance(why));
    }
    // Twice, because a new leader has not heard any member yet.
    for pause in [Duration::ZERO, LOST_AFTER] {
        sleep(pause);
        if old.node == status.node || !is_down(remote, old)? {
            return Err(Failure::instance(format!(
                "instance {id} is healthy: the leader heard it within the last {} s; only a member \
                 that is down is replaced",
                LOST_AFTER.as_secs()
            )));
        }
    }
    try_say(&format!("removing {id}={}\n", old.address))?;
    remote.post("/api/v1/cluster/remove", &OneMember { id: old.node }).map(drop)
}

/// Adds a learner under the first of these ids that the cluster accepts.
fn add_learner(
    remote: &Remote,
    ids: impl IntoIterator<Item = InstanceId>,
    address: &str,
) -> Result<InstanceId, Failure> {
    for id in ids {
        match add(remote, id, address) {
            Ok(_) => {
                try_say(&format!(
                    "waiting for {}={address}; start it with an empty data directory and its old \
                     configuration, unless a supervisor does\n",
                    id.0
                ))?;
                return Ok(id);
            }
            Err(refusal) if refusal.to_string().contains(USED) => {}
            Err(failure) => return Err(failure.so("repeat the command to continue")),
        }
    }
    Err(no_id_left())
}

fn no_id_left() -> Failure {
    Failure::instance("no replacement id is left; use `EMNetChain cluster add` with a new node id")
}

/// Promotes the learner as soon as it has caught up, across elections and restarts.
fn promote(remote: &Remote, id: InstanceId, timeout: Duration) -> Result<(), Failure> {
    let start = clock::now();
    loop {
        match remote.post("/api/v1/cluster/promote", &OneMember { id }) {
            Ok(done) => return Ok(try_say(&format!("{done}\n"))?),
            Err(_) if clock::now() - start < timeout => sleep(RETRY),
            Err(failure) => return Err(failure.so("timed out: repeat the command to continue")),
        }
    }
}

fn report_done(remote: &Remote, lost: InstanceId, new: &Member) -> Result<(), Failure> {
    let (lost, id) = (lost.0, new.node.0);
    if is_down(remote, new)? {
        return Err(Failure::instance(format!(
            "instance {lost} was already replaced by {id}, which is down; if that lost its data \
             too, run `EMNetChain cluster replace {id}`"
        )));
    }
    Ok(try_say(&format!("instance {lost} was already replaced by {id}\n"))?)
}
