//! `EMNetChain cluster ...`: inspects and changes a running cluster through the admin API of one
//! instance, and creates the certificates for a new cluster.

use std::{fmt::Write as _, net::SocketAddr, path::Path};

use emnetchain_common::{
    base::{host_port, ids::InstanceId},
    platform::console::{complain, try_say},
};
use emnetchain_service::{
    cluster::{
        liveness::lease::LOST_AFTER, membership::change::START_EMPTY, tcp::certs::make_certs,
    },
    config::{InitialCluster, Sources},
    ops::api::{AnyMember, NewMember, Nothing, OneMember, Status, StatusReport},
    storage::ClusterId,
};
use serde::Serialize;

use super::{
    admin_client::AdminClient,
    args::ClusterCommand,
    endpoint::AdminEndpoint,
    failure::{Failure, confirm},
    replace,
    table::{OrDash as _, counted, occupants, table},
};

pub(super) fn run(command: ClusterCommand, sources: &Sources) -> Result<(), Failure> {
    let client = || AdminClient::new(sources);
    match command {
        ClusterCommand::Status(format) => {
            let response = client()?.get("/status")?;
            let StatusReport { status, warnings, .. } = response.read()?;
            let mut text = format_status(&status, true);
            text.extend(warnings.iter().map(|warning| format!("\nWarning: {warning}.\n")));
            try_say(&if format.json { format!("{}\n", response.json()) } else { text })?;
        }
        ClusterCommand::Members(format) => {
            let (status, response) = client()?.status()?;
            let json = || format!("{}\n", response.json()["members"]);
            try_say(&if format.json { json() } else { format_status(&status, false) })?;
        }
        ClusterCommand::Add { member: (id, member) } => add(&client()?, id, &member.raft_addr)?,
        ClusterCommand::Promote { id } => change(&client()?, "promote", &OneMember { id })?,
        ClusterCommand::Remove { id } => change(&client()?, "remove", &OneMember { id })?,
        ClusterCommand::Replace(args) => replace::run(args, sources)?,
        ClusterCommand::TransferLeader { id } => {
            change(&client()?, "transfer-leader", &AnyMember { id })?;
        }
        ClusterCommand::Drain => {
            change(&AdminClient::Only(AdminEndpoint::single(sources)?), "drain", &Nothing {})?;
        }
        ClusterCommand::Upgrade => change(&client()?, "upgrade", &Nothing {})?,
        ClusterCommand::Certs { dir } => {
            let dir = dir.to_str().map_or(dir.as_path(), |text| Path::new(text.trim()));
            confirm(&certs(dir, sources)?)?;
        }
    }
    Ok(())
}

/// Requests a change and prints the outcome.
fn change(client: &AdminClient, action: &str, body: &impl Serialize) -> Result<(), Failure> {
    let outcome = client.post(&format!("/api/v1/cluster/{action}"), body)?;
    confirm(&format!("{outcome}\n"))
}

fn add(client: &AdminClient, id: InstanceId, address: &str) -> Result<(), Failure> {
    let member = NewMember { id, address: address.to_owned() };
    let outcome = client.post("/api/v1/cluster/add", &member)?;
    confirm(&format!("{outcome}\n"))?;
    // A member that only moved keeps its data and its flags.
    if outcome.contains(START_EMPTY) {
        match client.status() {
            Ok((status, _)) => confirm(&join_flags(&status, id, address))?,
            // The change is made, so this must not fail the command.
            Err(why) => complain(&format!(
                "the member was added, but its flags cannot be shown: {why}; `EMNetChain cluster \
                 status` has the cluster's id and members"
            )),
        }
    }
    Ok(())
}

/// Formats the member table, preceded by the summary if `with_cluster`.
fn format_status(status: &Status, with_cluster: bool) -> String {
    let mut text = String::new();
    if with_cluster {
        text.push_str(&summary(status));
        text.push('\n');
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
    text.push_str(&table(["NODE", "ROLE", "ADDRESS", "LAG", "HEARD", "RULES"], rows.collect()));
    for member in status.members.iter().filter(|_| with_cluster) {
        if member.silent_ms.is_some_and(|ms| u128::from(ms) > LOST_AFTER.as_millis()) {
            let _ = writeln!(text, "\nInstance {} does not respond.", member.node.0);
        }
    }
    if let Some(why) = &status.trouble {
        let _ = writeln!(
            text,
            "\nThis instance is not serving clients: {why}.\nNo acknowledged data is lost."
        );
    } else if let Some(InstanceId(leader)) =
        status.leader.filter(|leader| with_cluster && *leader != status.node)
    {
        let _ = writeln!(text, "\nOnly the leader knows the lag; query instance {leader}.");
    }
    text
}

fn summary(status: &Status) -> String {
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
        (
            "leader",
            status.leader.map_or_else(|| "none in contact".to_owned(), |id| id.0.to_string()),
        ),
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
            "rooms",
            format!(
                "{} with {}, {}, {} broken, {} cut off",
                chains.count,
                occupants(chains.members, chains.plain_clients),
                counted(chains.links, "link"),
                chains.broken_links,
                chains.cut_off
            ),
        ),
    ];
    let mut text = String::new();
    for (name, value) in lines {
        let _ = writeln!(text, "{name:9} {value}");
    }
    text
}

/// Returns the flags with which a newly added instance joins the cluster.
fn join_flags(status: &Status, id: InstanceId, address: &str) -> String {
    let others = status.members.iter().filter(|member| member.node != id);
    let others = others.map(|member| format!("{}={}", member.node.0, member.address));
    format!(
        "the flags:\n  --node-id {} --raft-addr {} --cluster-id {} --initial-cluster {}\n",
        id.0,
        listen_address(address),
        status.cluster,
        others.collect::<Vec<_>>().join(",")
    )
}

/// Returns the listen address for an advertised one. A host name cannot be bound.
fn listen_address(address: &str) -> String {
    let port = host_port::split(address).map_or_default(|(_, port)| port);
    address.parse::<SocketAddr>().map_or(format!("[::]:{port}"), |address| address.to_string())
}

/// Writes the certificates of a cluster, and returns the instructions to print.
fn certs(dir: &Path, sources: &Sources) -> Result<String, Failure> {
    let members: InitialCluster = sources.read_key("initial_cluster")?;
    let given: Option<ClusterId> = sources.read_key("cluster_id")?;
    if members.0.is_empty() {
        return Err(Failure::usage(
            "--initial-cluster is missing: list the instances, as in \
             --initial-cluster 1=a.example:7000,2=b.example:7000,3=c.example:7000",
        ));
    }
    let cluster = given.unwrap_or_else(|| ClusterId::derived_from(&members.to_string()));
    let host = |address| host_port::parse(address, "", 0).map_or(address, |it| it.0).to_owned();
    let nodes: Vec<_> =
        members.0.iter().map(|(id, member)| (*id, vec![host(&member.raft_addr)])).collect();
    let written = make_certs(dir, cluster, &nodes).map_err(Failure::usage)?;
    let mut text: String = written.iter().map(|path| format!("{}\n", path.display())).collect();
    // An instance that is added later must not bootstrap a second cluster with the same id.
    let cluster_flag = match given {
        Some(cluster) => format!("--cluster-id {cluster}"),
        None => format!("--initial-cluster {members}"),
    };
    let _ = writeln!(
        text,
        "Certificates for cluster {cluster}. Give each instance its certificate, its key and \
         ca.pem, and start it with"
    );
    for (InstanceId(node), member) in &members.0 {
        let at = |name: String| dir.join(name).display().to_string();
        let _ = writeln!(
            text,
            "  --node-id {node} --raft-addr {} {cluster_flag} --raft-tls-cert {} --raft-tls-key {} \
             --raft-tls-ca {}",
            listen_address(&member.raft_addr),
            at(format!("node-{node}.pem")),
            at(format!("node-{node}.key")),
            at("ca.pem".to_owned()),
        );
    }
    text.push_str("Keep ca.key off the instances; you need it to certify instances added later.\n");
    Ok(text)
}
