//! Each recipe is installed from the last release, by that release's own pages. It is then upgraded
//! by the changelog's steps, while nodes of that release stay in their room.

use emnetchain_service::registry::Rules;
use serde_json::Value;
use tempfile::TempDir;

use super::{
    checkout::Checkout,
    docker::{build_and_copy, install_cluster},
    files::{items, scripts},
    kubectl::Operator,
    machine::Machine,
    process::{Terminal, shell},
    room::Room,
    systemd::MEMBERS,
};
use crate::support::{
    eventually_eq,
    net::{Access, Net},
};

fn rules_in(status: &str) -> Option<u64> {
    status.parse::<Value>().unwrap()["rules"].as_u64()
}

fn expect_newest_rules(mut status: impl FnMut() -> String) {
    eventually_eq("the rules version", || rules_in(&status()), Some(Rules::NEWEST.0.into()));
}

#[test]
#[ignore = "needs root, bwrap, machines, the git history"]
fn a_cluster_under_systemd_upgrades() {
    let released = Checkout::released();
    let (mut net, certs) = (Net::new(), TempDir::new().unwrap());
    let program = released.program().display();
    shell(certs.path(), &format!("'{program}' cluster certs . --initial-cluster {MEMBERS}"));
    let hosts = [1, 2, 3].map(|site| Machine::boot_in(net.add(site, Access::Server), released));
    (1..).zip(&hosts).for_each(|(id, host)| host.install_member(id, certs.path()));
    hosts.iter().for_each(|host| host.wait_for_status("^serving"));
    let room = Room::open(&hosts[0], net.add(4, Access::Home), "emnet://host1.test");

    let [install, complete] = scripts("upgrade.md");
    let [restart, _, _] = scripts("restart.md");
    for host in &hosts {
        host.run("cp /src/{target/release/EMNetChain,deploy/systemd/emnetchain.service} /root");
        assert!(host.run(&format!("cd\n{install}")).contains(env!("CARGO_PKG_VERSION")));
    }
    for host in &hosts {
        host.run(&restart);
        room.expect_intact(host);
    }
    hosts[0].run(&complete);
    for host in &hosts {
        expect_newest_rules(|| host.run("EMNetChain cluster status --json"));
        room.expect_intact(host);
    }
}

#[test]
#[ignore = "needs root, bwrap, machines, the git history"]
fn a_cluster_of_docker_containers_upgrades() {
    let released = Checkout::released();
    let mut net = Net::new();
    let mut hosts = install_cluster(&mut net, released);
    let room = Room::open(&hosts[0], net.add(4, Access::Home), "emnet://chain.test");

    let [_, _, start, check, backup, build, remove, complete] = scripts("docker/README.md");
    hosts[0].run(&format!("cd\n{backup}test -s before-upgrade-*.backup"));
    hosts[0].checkout = Checkout::Current;
    build_and_copy(&hosts, &build);
    for host in &hosts {
        host.run(&format!("cd\n{remove}{start}{check}"));
        room.expect_intact(host);
    }
    hosts[0].run(&complete);
    for host in &hosts {
        expect_newest_rules(|| host.run("docker exec emnetchain EMNetChain cluster status --json"));
        room.expect_intact(host);
    }
}

#[test]
#[ignore = "needs root, bwrap, machines, python3, the git history"]
fn a_stateful_set_upgrades() {
    let released = Checkout::released();
    let mut operator = Operator::starting_in(released);
    operator.follow("Install");
    operator.run_forwarded("EMNetChain room create kept --max 7");
    operator.run_forwarded("EMNetChain room set-state kept - <<< 'the score'");
    let nodes = [(8, "ada"), (9, "bob")].map(|(site, name)| {
        let command = operator.set.net.add(site, Access::Home).command(released.program());
        Terminal::node(command, "emnet://host2.test/kept", name)
    });
    nodes[0].wait_for_link("bob");
    let member_ids = |operator: &mut Operator| {
        let room = operator.run("kubectl exec emnetchain-1 -- EMNetChain room members kept --json");
        let room: Value = room.parse().unwrap();
        Vec::from_iter(items(&room["members"]).map(|member| member["id"].clone()))
    };
    eventually_eq("the number of members", || member_ids(&mut operator).len(), 2);
    let ids = member_ids(&mut operator);

    assert!(operator.run_forwarded("EMNetChain backup chain.backup").contains("2 clients"));
    operator.checkout = Checkout::Current;
    let [steps] = scripts("../CHANGELOG.md");
    steps.lines().for_each(|line| _ = operator.run(line));

    for ordinal in 1..=3 {
        let program = format!("kubectl exec emnetchain-{ordinal} -- EMNetChain");
        expect_newest_rules(|| operator.run(&format!("{program} cluster status --json")));
        // This fails for a room that was never created.
        operator.run(&format!("{program} room change kept --max 7"));
        assert_eq!(operator.run(&format!("{program} room state kept")), "the score\n");
    }
    eventually_eq("the members", || member_ids(&mut operator), &ids[..]);
}
