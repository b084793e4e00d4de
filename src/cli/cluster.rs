//! `EMNetChain cluster ...`: looks at a running cluster and changes it, by the HTTP of one of its
//! instances; and makes certificates for a new one.

use std::{fmt::Write as _, net::SocketAddr, path::Path};

use serde::Serialize;

use super::{
    admin_client::Remote,
    failure::Failure,
    table::{OrDash as _, table},
};
use crate::{
    base::ids::InstanceId,
    cluster::{membership::change::START_EMPTY, state::lease::LOST_AFTER, tcp::certs::make_certs},
    config::{InitialCluster, Sources, parse_member},
    ops::api::{AnyMember, NewMember, Nothing, OneMember, Status},
    platform::console::try_say,
    storage::ClusterId,
};

/// Carries out one command.
pub(super) fn run(
    command: &str,
    operand: Option<&str>,
    json: bool,
    sources: &Sources,
) -> Result<(), Failure> {
    let operand_text = operand.unwrap_or_default();
    if command == "certs" {
        return Ok(try_say(&certs(operand_text, sources)?)?);
    }
    let instance = Remote::of(sources)?;
    let status = || {
        let answer = instance.get("/status")?;
        Ok::<_, Failure>((answer.read::<Status>()?, answer))
    };
    let number = || match operand_text.parse::<u64>() {
        Ok(id) if id > 0 => Ok(InstanceId(id)),
        Ok(_) | Err(_) => {
            Err(Failure::usage(format!("{operand_text:?} is not the number of an instance")))
        }
    };
    match command {
        "status" | "members" => {
            let (status, answer) = status()?;
            let shows_all = command == "status";
            let page = match (json, shows_all) {
                (true, true) => format!("{}\n", answer.json()),
                (true, false) => format!("{}\n", answer.json()["members"]),
                (false, _) => page(&status, shows_all),
            };
            Ok(try_say(&page)?)
        }
        "add" => {
            let (id, member) = parse_member(operand_text)?;
            let address = member.raft_addr;
            let done = post(&instance, "add", &NewMember { id, address: address.clone() })?;
            // A member that moved has data, and is started as it was.
            if done.contains(START_EMPTY) {
                try_say(&start_line(&status()?.0, id, &address))?;
            }
            Ok(())
        }
        "transfer-leader" => {
            let id = operand.is_some().then(number).transpose()?;
            post(&instance, command, &AnyMember { id }).map(drop)
        }
        "drain" | "upgrade" => post(&instance, command, &Nothing {}).map(drop),
        promote_or_remove => {
            post(&instance, promote_or_remove, &OneMember { id: number()? }).map(drop)
        }
    }
}

/// Has an instance change its cluster, and says what it did.
fn post(instance: &Remote, action: &str, body: &impl Serialize) -> Result<String, Failure> {
    let done = instance.post(&format!("/api/v1/cluster/{action}"), body)?;
    try_say(&format!("{done}\n"))?;
    Ok(done)
}

/// Returns the status for people.
fn page(status: &Status, with_cluster: bool) -> String {
    let mut page = String::new();
    if with_cluster {
        page.push_str(&head(status));
        page.push('\n');
    }
    let rows = status.members.iter().map(|member| {
        let role = match member.voter {
            true if Some(member.node) == status.leader => "leader",
            true => "voter",
            false => "learner",
        };
        [
            member.node.0.to_string(),
            role.to_owned(),
            Some(member.address.clone()).filter(|address| !address.is_empty()).or_dash(),
            member.lag.or_dash(),
            member.silent_ms.map(|ms| format!("{ms} ms ago")).or_dash(),
            member.newest_rules.or_dash(),
        ]
    });
    page.push_str(&table(["NODE", "ROLE", "ADDRESS", "LAG", "HEARD", "RULES"], rows.collect()));
    for member in status.members.iter().filter(|_| with_cluster) {
        if member.silent_ms.is_some_and(|ms| u128::from(ms) > LOST_AFTER.as_millis()) {
            let _ = writeln!(page, "\nInstance {} does not respond.", member.node.0);
        }
    }
    if let Some(why) = &status.trouble {
        let _ = writeln!(
            page,
            "\nThis instance answers no client now: {why}.\nNothing that was answered is lost."
        );
    } else if let Some(InstanceId(leader)) =
        status.leader.filter(|leader| with_cluster && *leader != status.node)
    {
        let _ = writeln!(page, "\nLag is known to the leader; ask instance {leader}.");
    }
    page
}

/// The cluster in a few lines.
fn head(status: &Status) -> String {
    let chains = &status.chains;
    let lines = [
        ("cluster", status.cluster.clone()),
        ("instance", format!("{} ({})", status.node.0, status.role)),
        (
            "state",
            match &status.trouble {
                Some(why) => format!("not serving: {why}"),
                None => "serving".to_owned(),
            },
        ),
        ("leader", status.leader.map_or_else(|| "none".to_owned(), |leader| leader.0.to_string())),
        ("term", status.term.to_string()),
        (
            "rules",
            format!(
                "version {}; this instance knows versions up to {}",
                status.rules, status.newest_rules
            ),
        ),
        ("applied", format!("{} of {}", status.applied_index, status.last_log_index)),
        (
            "chains",
            format!(
                "{} with {} clients, {} links, {} broken, {} waiting, {} cut off",
                chains.count,
                chains.clients,
                chains.links,
                chains.broken_links,
                chains.asks,
                chains.cut_off
            ),
        ),
    ];
    let mut page = String::new();
    for (name, value) in lines {
        let _ = writeln!(page, "{name:9} {value}");
    }
    page
}

/// Returns the flags of an instance that was taken in.
fn start_line(status: &Status, id: InstanceId, address: &str) -> String {
    let others = status.members.iter().filter(|member| member.node != id);
    let others = others.map(|member| format!("{}={}", member.node.0, member.address));
    format!(
        "the flags:\n  --node-id {} --raft-addr {} --cluster-id {} --initial-cluster {}\n",
        id.0,
        listened_at(address),
        status.cluster,
        others.collect::<Vec<_>>().join(",")
    )
}

/// Returns where an instance listens that others reach at this address: a name is not an address to
/// bind.
fn listened_at(address: &str) -> String {
    let port = address.rsplit_once(':').map_or("", |(_, port)| port);
    address.parse::<SocketAddr>().map_or(format!("[::]:{port}"), |address| address.to_string())
}

/// Makes certificates for the instances of a cluster.
fn certs(dir: &str, sources: &Sources) -> Result<String, Failure> {
    let members: InitialCluster = sources.read_key("initial_cluster")?;
    let given: Option<ClusterId> = sources.read_key("cluster_id")?;
    if members.0.is_empty() {
        return Err(Failure::usage(
            "--initial-cluster is missing: say for which instances, as in \
             --initial-cluster 1=a.example:7000,2=b.example:7000,3=c.example:7000",
        ));
    }
    let cluster = given.unwrap_or_else(|| ClusterId::derived_from(&members.to_string()));
    let host = |address: &str| {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        host.trim_matches(['[', ']']).to_owned()
    };
    let nodes: Vec<_> =
        members.0.iter().map(|(id, member)| (*id, vec![host(&member.raft_addr)])).collect();
    let written = make_certs(Path::new(dir), cluster, &nodes).map_err(Failure::usage)?;
    let mut page: String = written.iter().map(|path| format!("{}\n", path.display())).collect();
    // A certificate of a later instance must not found a second cluster under the same id.
    let place = match given {
        Some(cluster) => format!("--cluster-id {cluster}"),
        None => format!("--initial-cluster {members}"),
    };
    let _ = writeln!(
        page,
        "They are for cluster {cluster}. Give each instance its own two and ca.pem, and start it \
         with"
    );
    for (InstanceId(node), member) in &members.0 {
        let at = |name: String| Path::new(dir).join(name).display().to_string();
        let _ = writeln!(
            page,
            "  --node-id {node} --raft-addr {} {place} --raft-tls-cert {} --raft-tls-key {} \
             --raft-tls-ca {}",
            listened_at(&member.raft_addr),
            at(format!("node-{node}.pem")),
            at(format!("node-{node}.key")),
            at("ca.pem".to_owned()),
        );
    }
    page.push_str(
        "Keep ca.key where no instance runs: it makes the certificates of later instances.\n",
    );
    Ok(page)
}
