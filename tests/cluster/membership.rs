//! Membership changes in a running cluster, made with the operator's commands: growing from one
//! instance to five, removing an instance, and draining an instance.

use std::{net::TcpStream, path::Path, process::Command};

use tempfile::TempDir;

use crate::support::{
    self, Client, Finish as _, Member, Service, chain, eventually, eventually_eq, free_address,
    operator::{done, is_ready, operate, read_status, refused},
    repaired, told,
};

fn status(service: &Service) -> serde_json::Value {
    read_status(service, "/status")
}

/// Adds a learner with `cluster add`, and starts it with the flags that the command prints.
fn join(by: &Service, id: u64, dir: &Path) -> Service {
    let said = done(by, &["add", &format!("{id}={}", free_address())]);
    let flags = said.lines().last().unwrap().split_whitespace().collect::<Vec<_>>();
    let joined = Service::start(&dir.join(id.to_string()), &flags);
    eventually("the newcomer serves", || is_ready(&joined));
    joined
}

/// Promotes a learner to a voter, retrying until it has caught up.
fn promote(by: &Service, id: u64) {
    eventually("it may vote", || (operate(by, &["promote", &id.to_string()]).0 == 0).then_some(()));
}

/// Runs commands of which the first transfers the leadership. On a busy machine, a further election
/// can depose the new leader before it has answered. The commands may fail only in that case, and
/// are then repeated.
fn done_across_a_transfer(by: &Service, all: &[&Service], commands: &[&[&str]]) {
    let term = || all.iter().map(|it| status(it)["term"].as_u64().unwrap()).max().unwrap();
    eventually("no election interrupts the commands", || {
        let planned = term() + 1;
        let failure = commands.iter().map(|words| operate(by, words)).find(|(code, _)| *code != 0);
        assert!(failure.is_none() || term() > planned, "{commands:?}: {failure:?}");
        failure.is_none().then_some(())
    });
}

#[test]
fn a_cluster_grows_from_one_to_five_and_survives_losing_its_first_instance() {
    let dir = TempDir::new().unwrap();
    let raft = free_address().to_string();
    let alone = Service::start(&dir.path().join("1"), &["--raft-addr", &raft]);
    let members: Vec<Member> = (0..6).map(Member).collect();
    let mut tip = chain(&alone, &members);

    let second = join(&alone, 2, dir.path());
    let third = join(&second, 3, dir.path());
    promote(&third, 2);
    promote(&second, 3);
    // A reconnecting client gets the same neighbours at any instance. The waiting tip gets its
    // response from the instance that it is connected to.
    let mut again = Client::say(third.chain(), members[2].connect());
    let partners = told("tail", &members[1].head()) + &told("head", &members[3].tail());
    assert_eq!(again.rest(), partners);
    let newcomer = Member(100);
    let mut next = Client::say(third.chain(), newcomer.connect());
    assert_eq!(next.object(), told("tail", &members[5].head()));
    assert_eq!(tip.rest(), told("head", &newcomer.tail()));

    let fourth = join(&second, 4, dir.path());
    let fifth = join(&fourth, 5, dir.path());
    promote(&fifth, 4);
    // Below, a new leader must promote the fifth even though it has heard from no member yet.
    let sees_no_lag = |service: &Service| {
        let status = status(service);
        let members = status["members"].as_array().unwrap();
        members.iter().any(|member| member["node"] == 5 && member["lag"] == 0)
    };
    // Only the leader knows the lag, and on a busy machine any voter may have become the leader.
    eventually("the fifth has caught up", || {
        [&alone, &second, &third, &fourth].into_iter().any(sees_no_lag).then_some(())
    });
    let all = [&alone, &second, &third, &fourth, &fifth];
    done_across_a_transfer(&fifth, &all, &[&["transfer-leader", "2"], &["promote", "5"]]);
    done_across_a_transfer(&fifth, &all, &[&["transfer-leader", "1"]]);
    let voters = |service: &Service| {
        let status = status(service);
        let members = status["members"].as_array().unwrap().clone();
        members.iter().filter(|member| member["voter"] == true).count()
    };
    for service in all {
        eventually("all know of five", || (voters(service) == 5).then_some(()));
        eventually_eq("the number of clients", || status(service)["chains"]["clients"].take(), 7);
    }

    // Remove and stop the first instance. Its node id can never be used again.
    assert!(done(&second, &["remove", "1"]).contains("never reuse its node id"));
    drop(alone);
    refused(&second, &["add", &format!("1={}", free_address())], &["a node id is never reused"]);
    eventually("another one leads", || is_ready(&fifth));
    let mut again = Client::say(fifth.chain(), members[2].connect());
    assert_eq!(again.rest(), partners);
    let (mut left, mut right) = (
        Client::say(second.repair(), support::reconnect("7", &members[2].head())),
        Client::say(fourth.repair(), support::reconnect("8", &members[4].tail())),
    );
    assert_eq!(left.rest(), repaired(&members[4].tail()));
    assert_eq!(right.rest(), repaired(&members[2].head()));
    eventually_eq("the number of voters", || voters(&fifth), 4);
}

#[test]
fn invalid_membership_changes_are_refused_with_a_remedy() {
    let dir = TempDir::new().unwrap();
    // An instance without a Raft address cannot add members.
    let unreached = Service::start(&dir.path().join("0"), &[]);
    eventually("it serves", || is_ready(&unreached));
    refused(&unreached, &["add", "2=127.0.0.1:9"], &["it has no --raft-addr: start it again with"]);
    drop(unreached);
    let raft = free_address().to_string();
    let alone = Service::start(&dir.path().join("1"), &["--raft-addr", &raft]);
    eventually("it serves", || is_ready(&alone));
    refused(&alone, &["promote", "7"], &["7 is not a member; members are 1"]);
    refused(&alone, &["remove", "1"], &["is the only voter; promote another one first"]);
    refused(&alone, &["transfer-leader"], &["no other voter is reachable"]);
    let newest = emnetchain_service::registry::Rules::NEWEST.0;
    let current = format!("rules version {newest} is in force, and no instance knows a newer one");
    let raised = done(&alone, &["upgrade"]);
    assert!(raised.contains(&current) || newest > 2, "{raised}");
    assert!(done(&alone, &["status"]).contains(&format!("knows versions up to {newest}")));
    assert!(done(&alone, &["promote", "1"]).contains("votes already"));
    let absent = free_address().to_string();
    let said = done(&alone, &["add", &format!("2={absent}")]);
    assert!(said.contains("--node-id 2") && said.contains(&format!("1={raft}")), "{said}");
    let said = done(&alone, &["add", "2=b.example:7000"]);
    assert!(said.contains("--raft-addr [::]:7000"), "a name is no address to listen at: {said}");
    done(&alone, &["add", &format!("2={absent}")]);
    refused(&alone, &["promote", "2"], &["instance 2 is not reached"]);
    refused(&alone, &["transfer-leader", "2"], &["does not vote"]);
    assert!(done(&alone, &["members"]).contains(&format!("2     learner  {absent}")));
    refused(
        &alone,
        &["upgrade"],
        &[&format!("instance 2 ({absent}) is not reached: start it, or")],
    );
    assert!(done(&alone, &["remove", "2"]).contains("instance 2 is no longer a member"));
    for wrong in [
        &["promote", "two"][..],
        &["add", "2"],
        &["add", "2=here"],
        &["add", "2=0.0.0.0:7"],
        &["remove"],
        &[],
    ] {
        assert_eq!(operate(&alone, wrong).0, 2, "{wrong:?}");
    }
    let address = alone.address("HTTP").to_string();
    drop(alone);
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    let output = command.args(["cluster", "status", "--http-addr", &address]).finish();
    assert_eq!(output.status.code(), Some(69));
    assert!(String::from_utf8(output.stderr).unwrap().contains("cannot connect to"));
}

#[test]
fn a_drained_instance_refuses_new_clients_but_replicates() {
    let dir = TempDir::new().unwrap();
    let raft = free_address().to_string();
    let mut first = Service::start(&dir.path().join("1"), &["--raft-addr", &raft]);
    let second = join(&first, 2, dir.path());
    let third = join(&first, 3, dir.path());
    promote(&first, 2);
    promote(&first, 3);
    let members = [Member(0), Member(1)];
    let tip = chain(&first, &members);
    assert!(done(&first, &["drain"]).contains("accepts no new clients"));
    eventually("it says that it is drained", || {
        let (code, why) = first.get("/readyz");
        (code == 503 && why.contains("drained")).then_some(())
    });
    eventually("it is closed", || TcpStream::connect(first.chain()).is_err().then_some(()));
    // The drained instance stops leading, but still replicates and answers the waiting tip.
    eventually("another leads", || (status(&second)["leader"] != 1).then_some(()));
    let mut next = Client::say(third.chain(), Member(2).connect());
    assert_eq!(next.object(), told("tail", &members[1].head()));
    let mut tip = tip;
    assert_eq!(tip.rest(), told("head", &Member(2).tail()));
    eventually("it has it too", || (status(&first)["chains"]["clients"] == 3).then_some(()));
    assert_eq!(first.stop().code(), Some(0));
}
