//! The unit under the real systemd.

use std::{path::Path, thread};

use emnetchain_service::cluster::liveness::lease::LOST_AFTER;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    files::{commands, items, scripts},
    machine::Machine,
    process::{PROGRAM, Terminal, shell},
    room::Room,
};
use crate::support::{
    Client,
    identity::identified,
    net::{Access, Net},
};

pub(crate) const MEMBERS: &str = "1=host1.test:7000,2=host2.test:7000,3=host3.test:7000";

impl Machine {
    pub(crate) fn wait_for_status(&self, text: &str) {
        self.wait_for(&format!("systemctl show -P StatusText emnetchain | grep '{text}'"));
    }

    /// Follows the manual, with the cluster's settings before the first start.
    pub(crate) fn install_member(&self, id: u8, certs: &Path) {
        let mut steps = commands(self.checkout.deploy("systemd.md"), "Install");
        let start = steps.pop().unwrap();
        self.run(&steps.join("\n"));
        shell(certs, &format!("cp ca.pem node-{id}.* '{}'", self.home().display()));
        self.run("cp /root/* /etc/emnetchain; systemd-sysusers");
        self.run("chown emnetchain /etc/emnetchain/*.key");
        let config = format!(
            "node_id = {id}
             raft_addr = '[::]:7000'
             initial_cluster = '{MEMBERS}'
             raft_tls_ca = '/etc/emnetchain/ca.pem'
             raft_tls_cert = '/etc/emnetchain/node-{id}.pem'
             raft_tls_key = '/etc/emnetchain/node-{id}.key'"
        );
        self.run(&format!("echo \"{config}\" >> /etc/emnetchain/emnetchain.toml"));
        self.run(&start);
    }
}

/// Joins a chain of its own, and returns the instance's reply to RELAY.
fn relay_grant(instance: std::net::SocketAddr) -> Value {
    let connect = json!({
        "msg": "CONNECT", "head": "0.0.0.0:4001", "tail": "0.0.0.0:4002", "v": 2, "seq": 1,
        "secret": "s".repeat(22), "chain": "grant",
    });
    let mut client = Client::say(instance, identified(&connect));
    let _welcome_and_state = [(); 4].map(|()| client.object());
    client.send(format!("{}\n", json!({ "msg": "RELAY", "part": "tail", "link": 1 })));
    serde_json::from_str(&client.object()).unwrap()
}

#[test]
#[ignore = "needs root, bwrap, machines"]
fn the_example_config_serves_nodes_behind_routers_and_over_ipv6() {
    let mut net = Net::new();
    let machine = Machine::boot(net.add(1, Access::Server));
    machine.run(&commands("systemd.md", "Install").join("\n"));
    machine.run("EMNetChain health; systemctl reload emnetchain");
    let first = Terminal::node(net.add(2, Access::Home).command(PROGRAM), "host1.test", "first");
    let _second = Terminal::node(net.add(3, Access::Home).command(PROGRAM), "host1.test", "second");
    first.wait_for_link("second");
    // The second node has only IPv4 and the third only IPv6, so they need the relay.
    let url = format!("emnet://[{}]", net.ipv6(1));
    let third = Terminal::node(net.add(4, Access::Ipv6Only).command(PROGRAM), &url, "third");
    third.wait_for_relayed_link();
    // Asked over IPv4, the relay knows its IPv6 address only if the sandbox allows getifaddrs(3).
    let udp = &relay_grant((net.ip(1), 8081).into())["udp"];
    assert!(items(udp).any(|it| *it == format!("[{}]:3478", net.ipv6(1))), "{udp}");
    let result = machine.run("systemctl stop emnetchain; systemctl show -P Result emnetchain");
    assert_eq!(result, "success\n");
}

#[test]
#[ignore = "needs root, bwrap, machines"]
fn port_443_needs_the_drop_in_of_the_hosting_guide() {
    let mut net = Net::new();
    let machine = Machine::boot(net.add(1, Access::Server));
    machine.run(&commands("systemd.md", "Install").join("\n"));
    let said = machine.run(
        "setpriv --reuid emnetchain EMNetChain --chain-addr [::]:443 --dis-addr [::]:0 2>&1 || :",
    );
    assert!(said.contains("CAP_NET_BIND_SERVICE") && said.contains("Port 443"), "{said}");

    machine.run(&commands("HOSTING.md", "Port 443").join("\n"));
    let [first, _second] = [(2, "first"), (3, "second")].map(|(site, name)| {
        let host = net.add(site, Access::NoUdp);
        host.nft(
            "table inet strict { chain out { type filter hook output priority 0; \
             tcp dport != 443 drop; }; }",
        );
        Terminal::node(host.command(PROGRAM), "host1.test:443", name)
    });
    first.wait_for_relayed_link();
}

#[test]
#[ignore = "needs root, bwrap, machines"]
fn a_cluster_is_bootstrapped_restarted_and_repaired_host_by_host() {
    let (mut net, certs) = (Net::new(), TempDir::new().unwrap());
    shell(certs.path(), &format!("EMNetChain cluster certs . --initial-cluster {MEMBERS}"));
    let mut machines = [1, 2, 3].map(|site| Machine::boot(net.add(site, Access::Server)));
    let [first, second, third] = &machines;
    first.install_member(1, certs.path());
    first.wait_for_status("^not serving: bootstrapping");
    second.install_member(2, certs.path());
    third.install_member(3, certs.path());
    machines.iter().for_each(|machine| machine.wait_for_status("^serving"));
    for machine in &machines {
        machine.run("systemctl restart emnetchain; EMNetChain health");
    }

    let room = Room::open(first, net.add(4, Access::Home), "emnet://host1.test");

    machines.iter_mut().for_each(Machine::cut_power);
    let [first, second, third] = &mut machines;
    // A boot must not wait for the quorum.
    first.power_on();
    first.wait_for_status("no majority");
    assert_eq!(first.run("systemctl show -P ActiveState emnetchain"), "activating\n");
    third.power_on();
    first.wait_for("systemctl is-active emnetchain");
    second.power_on();
    room.expect_intact(second);

    second.run("systemctl stop emnetchain; rm -r /var/lib/emnetchain");
    thread::sleep(LOST_AFTER);
    let replace = &commands("instances.md", "Replace a lost instance")[0];
    let mut replace = Terminal::spawn(&mut first.command(replace));
    replace.expect("waiting for 1000002");
    second.run("systemctl start emnetchain");
    replace.expect_exit(0);
    second.wait_for_status("^serving");
}

#[test]
#[ignore = "needs root, bwrap, machines"]
fn an_invalid_file_fails_the_reload_and_the_journal_lists_the_error() {
    let mut net = Net::new();
    let machine = Machine::boot(net.add(1, Access::Server));
    machine.run(&commands("systemd.md", "Install").join("\n"));
    for (line, error) in [
        ("colour = 1", "unknown key colour"),
        ("admin_token_file = \"/etc/emnetchain/token\"", "chown -R"),
    ] {
        machine.run("install -m 600 /etc/hosts /etc/emnetchain/token");
        machine.run(&format!("echo '{line}' >> /etc/emnetchain/emnetchain.toml"));
        machine.fail("systemctl reload emnetchain");
        for source in ["was not reloaded", "EMNetChain: "] {
            machine.wait_for(&format!("journalctl -p err | grep '{source}.*{error}'"));
        }
        machine.run("sed -i '$d' /etc/emnetchain/emnetchain.toml; systemctl reload emnetchain");
    }
    machine.run("EMNetChain health");
    assert_eq!(machine.run("systemctl show -P NRestarts emnetchain"), "0\n");
    let warnings = machine.run("journalctl -u emnetchain -p warning");
    assert!(warnings.contains("ERROR") && !warnings.contains("INFO"), "{warnings}");
}

#[test]
#[ignore = "needs root, bwrap, machines"]
fn the_watchdog_restarts_a_frozen_instance_but_not_one_without_a_quorum() {
    let (mut net, certs) = (Net::new(), TempDir::new().unwrap());
    shell(certs.path(), &format!("EMNetChain cluster certs . --initial-cluster {MEMBERS}"));
    let [waiting, frozen] = [1, 4].map(|site| Machine::boot(net.add(site, Access::Server)));
    waiting.install_member(1, certs.path());
    frozen.run(&commands("systemd.md", "Install").join("\n"));
    frozen.run(
        "pid=$(systemctl show -P MainPID emnetchain)
         kill -STOP $pid
         while kill -0 $pid; do sleep 1; done",
    );
    frozen.wait_for("EMNetChain health");
    assert_eq!(waiting.run("systemctl show -P NRestarts emnetchain"), "0\n");
}

#[test]
#[ignore = "needs root, bwrap, machines"]
fn a_second_install_keeps_the_configuration_and_each_upgrade_installs_its_unit() {
    let mut net = Net::new();
    let machine = Machine::boot(net.add(1, Access::Server));
    let install = commands("systemd.md", "Install").join("\n");
    machine.run(&install);
    let config = machine.run("cd /etc/emnetchain; echo 'gather = \"7s\"' >> *.toml; cat *.toml");
    machine.run(&install);
    assert_eq!(machine.run("cat /etc/emnetchain/*.toml"), config);

    let [upgrade, _] = scripts("upgrade.md");
    for release in ["first", "second"] {
        machine.run(&format!(
            "cp target/release/EMNetChain /root
             sed 's/^Description=.*/Description={release}/' deploy/systemd/emnetchain.service \
                 > /root/emnetchain.service
             sleep 1 # the backup's name counts seconds
             cd\n{upgrade}systemctl restart emnetchain"
        ));
        assert_eq!(machine.run("systemctl show -P Description emnetchain").trim(), release);
    }
    assert_eq!(machine.run("ls /root/*.backup | wc -l"), "2\n");
}
