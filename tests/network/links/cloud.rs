//! `EMNetChain doctor` and servers as people rent them: behind a 1:1 NAT, a security group, a load
//! balancer or a port proxy.

use std::net::IpAddr;

use serde_json::Value;
use tempfile::TempDir;

use super::node::{Node, converse};
use crate::{
    program,
    support::{
        Finish as _, Service, eventually,
        net::{Access, Net},
        operator::is_ready,
    },
};

const SERVER: u8 = 1;
const CLIENT: u8 = 10;

/// The server's address behind its router.
const PRIVATE: &str = "192.168.1.2";

/// Instances on one private host. The ports of instance `n` are 8080 + `n` and 3477 + `n`.
struct Cloud {
    instances: Vec<Service>,
    net: Net,
    dir: TempDir,
}

impl Cloud {
    fn new() -> Self {
        let mut net = Net::new();
        net.add(SERVER, Access::OpenWrt);
        net.add(CLIENT, Access::Home);
        Self { instances: Vec::new(), net, dir: TempDir::new().unwrap() }
    }

    fn ip(&self) -> IpAddr {
        self.net.ip(SERVER)
    }

    /// Starts or restarts all instances, each with its further flags.
    fn start(&mut self, count: u16, flags: impl Fn(u16) -> String) {
        self.instances.clear();
        let members = Vec::from_iter((1..=count).map(|id| format!("{id}=127.0.0.1:{}", 7000 + id)));
        for id in 1..=count {
            let data = self.dir.path().join(id.to_string());
            let [chain, stun, raft] = [8080, 3477, 7000].map(|base| base + id);
            let mut line = format!(
                "--chain-addr 0.0.0.0:{chain} --udp-addr 0.0.0.0:{stun} --dis-addr 127.0.0.1:0 \
                 --http-addr 127.0.0.1:0 {}",
                flags(id)
            );
            if count > 1 {
                line += &format!(" --node-id {id} --raft-addr 127.0.0.1:{raft}");
                line += &format!(" --initial-cluster {}", members.join(","));
            }
            let mut command = self.net.host(SERVER).command(program());
            command.args(line.split_whitespace()).arg("--data-dir").arg(&data);
            self.instances.push(Service::try_start_as(command, &data, Vec::new()).unwrap());
        }
        for instance in &self.instances {
            self.net.host(SERVER).within(|| eventually("it is ready", || is_ready(instance)));
        }
    }

    /// Returns the doctor's warnings and failures, each as a line of check, detail and advice.
    fn complaints(&self) -> Vec<String> {
        let mut command = self.net.host(CLIENT).command(program());
        let output = command.args(["doctor", "--json", &self.ip().to_string()]).finish();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        eprintln!("{report:#}");
        assert!(output.status.success(), "nodes can join");
        let findings = report["findings"].as_array().unwrap().iter();
        let complaints = findings.filter(|it| it["status"] != "ok" && it["status"] != "skip");
        let line = |it: &Value| {
            ["check", "detail", "advice"].map(|key| it[key].as_str().unwrap()).join(" ")
        };
        complaints.map(line).collect()
    }
}

#[track_caller]
fn expect(complaints: &[String], check: &str, words: &str) {
    let is_it = |line: &String| line.starts_with(check) && line.contains(words);
    assert!(complaints.iter().any(is_it), "no `{check}` with `{words}`");
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn the_doctor_blames_the_firewall_for_a_blocked_stun_port() {
    let mut cloud = Cloud::new();
    cloud.start(1, |_| String::new());
    cloud.net.publish(SERVER, &format!("udp dport 3478 drop; dnat to {PRIVATE}"), false);
    let complaints = cloud.complaints();
    expect(&complaints, "stun", "allow UDP port 3478 in the server's firewall and security group");
    assert!(!complaints.concat().contains("--udp-addr"));

    cloud.net.publish(SERVER, &format!("dnat to {PRIVATE}"), false);
    assert_eq!(cloud.complaints(), [""; 0]);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn each_relay_behind_a_balancer_needs_its_own_address() {
    let mut cloud = Cloud::new();
    // Simulate session affinity: site 10 always reaches instance 1, and site 11 instance 2.
    cloud.net.add(CLIENT + 1, Access::NoUdp);
    let (ip, other) = (cloud.ip(), cloud.net.ip(CLIENT + 1));
    let rules = format!(
        "ip saddr {other} tcp dport 8081 dnat to {PRIVATE}:8082
         tcp dport 8081 dnat to {PRIVATE}; udp dport 3478 dnat to {PRIVATE}
         meta l4proto tcp dnat to {PRIVATE} : tcp dport \
             map {{ 30001 : 8081, 30002 : 8082, 30003 : 8083 }}
         meta l4proto udp dnat to {PRIVATE} : udp dport \
             map {{ 30001 : 3478, 30002 : 3479, 30003 : 3480 }}"
    );
    cloud.net.publish(SERVER, &rules, false);
    cloud.start(3, |_| String::new());
    let complaints = cloud.complaints();
    expect(&complaints, "relay", "its own public address in --relay-addresses");
    expect(&complaints, "relay", "1 of 3 instances");

    // Following the doctor's advice ends the warning, and nodes at different instances can link.
    cloud.start(3, |id| format!("--relay-addresses udp://{ip}:3000{id},tcp://{ip}:3000{id}"));
    assert_eq!(cloud.complaints(), [""; 0]);
    let mut nodes = [CLIENT, CLIENT + 1].map(|site| {
        let mut node = Node::start(cloud.net.host(site), &[&ip.to_string()]);
        node.wait_joined().expect("it joins");
        node
    });
    nodes.iter_mut().for_each(|node| _ = eventually("it has a link", || node.route()));
    converse(&mut nodes, "");
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn the_doctor_warns_if_a_proxy_hides_source_addresses() {
    let mut cloud = Cloud::new();
    cloud.start(1, |_| String::new());
    cloud.net.publish(SERVER, &format!("dnat to {PRIVATE}"), true);
    let complaints = cloud.complaints();
    expect(&complaints, "instance sees this host as 192.168.1.1", "keep source addresses");
    expect(&complaints, "stun sees this host as 192.168.1.1", "keep source addresses");
    assert_eq!(complaints.len(), 2);
}
