//! The procedures of the pages in `deploy/kubernetes`.

use std::{fs, path::Path};

use serde_json::Value;

use super::{
    files::{commands, deploy, items, text, yaml, yaml_documents},
    kubectl::Operator,
    process::{PROGRAM, Terminal, shell},
    replace::voters,
};
use crate::support::{eventually, net::Access};

/// Installs the service, and links two clients.
fn install() -> Operator {
    let mut operator = Operator::new();
    operator.follow("Install");
    let [first, _second] = [(8, "first"), (9, "second")].map(|(site, name)| {
        Terminal::node(
            operator.set.net.add(site, Access::Home).command(PROGRAM),
            "host2.test",
            name,
        )
    });
    first.wait_for_link("second");
    operator
}

fn lose_volume(operator: &mut Operator, ordinal: u8) {
    operator.set.pods.remove(&ordinal);
    fs::remove_dir_all(operator.set.storage(&format!("data-emnetchain-{ordinal}"))).unwrap();
}

/// Expects the pods, in order, to be the voters with these Raft ids, and to know both clients.
fn expect_ids(operator: &mut Operator, ids: &[u64]) {
    operator.set.wait_ready();
    for (ordinal, id) in (1..).zip(ids) {
        let ask = format!("kubectl exec emnetchain-{ordinal} -- EMNetChain cluster status --json");
        let status = eventually("the pod knows the voters", || {
            let status: Value = serde_json::from_str(&operator.run(&ask)).unwrap();
            (voters(&status) == ids.iter().copied().collect()).then_some(status)
        });
        assert_eq!(status["node"], *id);
        assert_eq!(status["chains"]["clients"], 2);
    }
}

#[test]
#[ignore = "needs root, bwrap, machines, python3"]
fn a_lost_volume_is_replaced_and_routine_procedures_work() {
    let mut operator = install();
    lose_volume(&mut operator, 2);
    operator.set.reconcile();
    operator.set.pods.get_mut(&2).unwrap().process.expect_exit(78);
    // Wait for the leader's failure detector, as a human operator would be slower than it.
    std::thread::sleep(emnetchain_service::cluster::liveness::lease::LOST_AFTER);
    operator.follow("Replace a lost volume");
    expect_ids(&mut operator, &[1, 1_000_002, 3]);
    operator.run("kubectl exec emnetchain-2 -- EMNetChain config check");

    operator.follow("Change settings or certificates");
    operator.follow("Give each relay an address");
    operator.follow("Add an instance");
    expect_ids(&mut operator, &[1, 1_000_002, 3, 4]);
    operator.follow("Remove an instance");
    expect_ids(&mut operator, &[1, 1_000_002, 3]);
}

#[test]
#[ignore = "needs root, bwrap, machines, python3"]
fn a_backup_through_a_forwarded_port_needs_the_token_of_the_install() {
    let mut operator = install();
    expect_ids(&mut operator, &[1, 2, 3]);
    let refusal = operator.run_forwarded("sh -c '! EMNetChain backup chain.backup 2>&1'");
    assert!(refusal.contains("pass --admin-token-file"), "{refusal}");
    let [backup] = commands("kubernetes/backup.md", "Back up").try_into().unwrap();
    assert!(operator.run_forwarded(&backup).contains("2 clients"));
}

#[test]
#[ignore = "needs python3"]
fn no_update_or_single_machine_can_take_two_voters_down() {
    let set = yaml(&deploy("kubernetes/statefulset.yaml"))["spec"].take();
    assert_eq!(set["updateStrategy"]["type"], "OnDelete", "a rolling update ignores the budget");
    let budget = yaml(&deploy("kubernetes/disruption.yaml"))["spec"].take();
    assert_eq!(budget["maxUnavailable"], 1);
    assert_eq!(budget["selector"], set["selector"]);
    let rules = &set["template"]["spec"]["affinity"]["podAntiAffinity"];
    let rule = &rules["requiredDuringSchedulingIgnoredDuringExecution"][0];
    assert_eq!(rule["topologyKey"], "kubernetes.io/hostname");
    assert_eq!(rule["labelSelector"], set["selector"]);
}

/// The address of the Service that all pods share.
const SHARED_ADDRESS: &str = "192.0.2.100";

/// Simulates the load balancers in the core router, and hides the pods from sites 8 and 9. The
/// shared address has session affinity, and sends those two sites to different pods.
fn balance(operator: &Operator) {
    let pod = |ordinal| operator.set.net.ip(ordinal);
    let mut rules = String::new();
    for (site, ordinal) in [(8, 1), (9, 2)] {
        let (from, to) = (operator.set.net.ip(site), pod(ordinal));
        rules += &format!("ip saddr {from} ip daddr {SHARED_ADDRESS} dnat to {to}\n");
    }
    for (number, service) in (1..).zip(&operator.services) {
        let name = text(&service["spec"]["selector"]["statefulset.kubernetes.io/pod-name"]);
        let to = pod(name.strip_prefix("emnetchain-").unwrap().parse().unwrap());
        for port in items(&service["spec"]["ports"]) {
            let protocol = port["protocol"].as_str().unwrap_or("TCP").to_lowercase();
            let port = &port["port"];
            rules += &format!("ip daddr 192.0.2.{number} {protocol} dport {port} dnat to {to}\n");
        }
    }
    let clients = [8, 9].map(|site| operator.set.net.ip(site).to_string()).join(",");
    let table = format!(
        "table ip balancers {{
            chain pre {{ type nat hook prerouting priority dstnat; {rules} }}
            chain through {{
                type filter hook forward priority filter
                ct status dnat accept; ip saddr {{ {clients} }} drop
            }}
        }}"
    );
    shell(Path::new("/"), &format!("nft '{table}'"));
}

#[test]
#[ignore = "needs root, bwrap, machines, python3"]
fn clients_of_different_pods_meet_at_one_relay_behind_load_balancers() {
    let mut operator = Operator::new();
    operator.follow("Install");
    operator.follow("Give each relay an address");
    let commands = [(8, Access::Symmetric), (9, Access::NoUdp)]
        .map(|(site, access)| operator.set.net.add(site, access).command(PROGRAM));
    balance(&operator);
    let nodes = commands.map(|command| Terminal::node(command, SHARED_ADDRESS, "node"));
    nodes.iter().for_each(Terminal::wait_for_relayed_link);
    eventually("the service shows the link as relayed", || {
        let page = operator.run("kubectl exec emnetchain-3 -- EMNetChain chain show");
        page.contains("relayed, encrypted").then_some(())
    });
}

#[test]
#[ignore = "needs root, bwrap, machines, python3"]
fn a_lost_quorum_is_restored_from_the_surviving_volume() {
    let mut operator = install();
    expect_ids(&mut operator, &[1, 2, 3]);
    lose_volume(&mut operator, 2);
    lose_volume(&mut operator, 3);
    operator.follow("Restore");
    expect_ids(&mut operator, &[1, 1_000_002, 1_000_003]);
}

#[test]
#[ignore = "needs python3"]
fn the_manifests_give_a_labelled_back_end_access_to_the_http_port() {
    let page = fs::read_to_string(deploy("kubernetes/README.md")).unwrap();
    let pod = yaml(&deploy("kubernetes/statefulset.yaml"))["spec"]["template"].take();
    let mut ports = items(&pod["spec"]["containers"][0]["ports"]);
    let http = &ports.find(|port| port["containerPort"] == 9180).unwrap()["name"];

    let services = yaml_documents(&deploy("kubernetes/services.yaml"));
    let service = services.iter().find(|it| it["spec"]["ports"][0]["targetPort"] == *http);
    let service = service.expect("a Service leads to the HTTP port");
    let (name, spec) = (text(&service["metadata"]["name"]), &service["spec"]);
    assert!(page.contains(&format!("`http://{name}:{}`", spec["ports"][0]["port"])));
    assert_eq!(spec["selector"], pod["metadata"]["labels"]);
    assert!(spec["type"].is_null(), "plain HTTP stays inside the cluster");

    let policy = yaml(&deploy("kubernetes/network.yaml"));
    let rule =
        items(&policy["spec"]["ingress"]).find(|it| it["ports"][0]["port"] == *http).unwrap();
    let labels = items(&rule["from"]).find_map(|it| it["podSelector"]["matchLabels"].as_object());
    for (label, value) in labels.expect("the policy admits back ends") {
        assert!(page.contains(&format!("`{label}: {value}`")), "{label}");
    }
}
