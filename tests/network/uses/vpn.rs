//! `proto-docs/clients/examples/vpn.rs` on three hosts.

use std::{net::Ipv4Addr, thread};

use emnetchain::client::{ChainBuilder, Node};
use serde_json::Value;
use tokio::sync::oneshot;

use super::Lab;
use crate::{
    support::{Finish as _, eventually, net::Host, privileged::require},
    terminal::Terminal,
};

#[allow(dead_code, reason = "the test calls what its `main` calls")]
#[path = "../../../proto-docs/clients/examples/vpn.rs"]
mod example;

/// The example, on a thread in a host's network. It leaves when dropped.
struct Member {
    address: Ipv4Addr,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<thread::JoinHandle<()>>,
}

fn address_of(site: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, site)
}

fn builder(lab: &Lab, site: u8) -> ChainBuilder {
    Node::builder(&lab.url("vpn")).secret_file(lab.dir.path().join(format!("secret-{site}")))
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

/// Runs the example without a hosts file, and returns the hosts line that its error asks for.
fn first_run(lab: &Lab, site: u8, address: Ipv4Addr) -> String {
    let run = example::linux::run(builder(lab, site), address, "", async {});
    let error = lab.net.host(site).within(|| block_on(run)).unwrap_err().to_string();
    format!("{}\n", error.split_once("needs the line: ").expect(&error).1)
}

fn hosts_file(lab: &Lab, sites: &[u8]) -> String {
    sites.iter().map(|site| first_run(lab, *site, address_of(*site))).collect()
}

impl Member {
    fn start(lab: &Lab, site: u8, hosts: &str) -> Self {
        Self::start_as(lab, site, address_of(site), hosts)
    }

    fn start_as(lab: &Lab, site: u8, address: Ipv4Addr, hosts: &str) -> Self {
        let (builder, hosts) = (builder(lab, site), hosts.to_owned());
        let (stop, stopped) = oneshot::channel();
        let run = move || block_on(example::linux::run(builder, address, &hosts, stopped)).unwrap();
        let host = lab.net.host(site);
        let thread = host.within(|| thread::spawn(run));
        // Wait for the route, or packets for the VPN would take the default route.
        eventually("it has a route", || host.shell("ip route").contains("10.77.0.").then_some(()));
        Self { address, stop: Some(stop), thread: Some(thread) }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.stop = None;
        let has_left = self.thread.take().unwrap().join().is_ok();
        assert!(has_left || thread::panicking(), "{} has failed", self.address);
    }
}

/// Waits for the answer to a ping of this size.
fn ping(from: &Host, to: &Member, bytes: &str) {
    eventually(&format!("{} answers {bytes} bytes", to.address), || {
        let arguments = ["-c", "1", "-W", "2", "-s", bytes, &to.address.to_string()];
        from.command("ping").args(arguments).finish().status.success().then_some(())
    });
}

/// Runs TCP for two seconds, and returns the bits per second that arrived.
fn iperf(from: &Host, (host, to): (&Host, &Member)) -> f64 {
    let address = to.address.to_string();
    let mut server = host.command("iperf3");
    server.args(["--server", "--one-off", "--forceflush", "--bind", &address]);
    let server = Terminal::start(server);
    server.expect("listening");
    let output = from.command("iperf3").args(["--client", &address, "-t", "2", "--json"]).finish();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let received = &report["end"]["sum_received"];
    assert!(output.status.success() && received["bytes"].as_u64() > Some(0), "{report}");
    received["bits_per_second"].as_f64().unwrap()
}

#[test]
#[ignore = "needs root, nft, dnsmasq, ping, iperf3"]
fn ping_and_tcp_work_and_a_vpn_member_can_restart() {
    require(&["ping", "iperf3"]);
    let lab = Lab::new(3);
    let host = |index: usize| lab.net.host(lab.sites[index]);
    let hosts = hosts_file(&lab, &lab.sites);
    let mut members = Vec::from_iter(lab.sites.iter().map(|it| Member::start(&lab, *it, &hosts)));
    for (from, to) in [(0, 1), (1, 2), (2, 0)] {
        ping(host(from), &members[to], "56");
        // The kernel splits this into packets of the largest size.
        ping(host(to), &members[from], "3000");
        let rate = iperf(host(from), (host(to), &members[to]));
        eprintln!("TCP from host {from} to host {to}: {:.0} Mbit/s", rate / 1e6);
    }
    drop(members.remove(1));
    ping(host(0), &members[1], "56");
    ping(host(0), &Member::start(&lab, lab.sites[1], &hosts), "56");
}

/// Returns how many packets a host has got from the VPN.
fn packets_received(host: &Host) -> u64 {
    let devices: Value = host.shell("ip -json -stats link show tun0").parse().unwrap();
    devices[0]["stats64"]["rx"]["packets"].as_u64().unwrap()
}

#[test]
#[ignore = "needs root, nft, dnsmasq, ping"]
fn a_member_cannot_take_over_another_members_address_or_packets() {
    require(&["ping"]);
    let lab = Lab::new(3);
    let [client, thief, owner] = lab.sites[..] else { unreachable!() };
    let (hosts, wanted) = (hosts_file(&lab, &lab.sites), address_of(owner));
    let false_hosts = hosts_file(&lab, &[client]) + &first_run(&lab, thief, wanted);
    let goes_unanswered = |from: u8, to: Ipv4Addr| {
        let report = lab.net.host(from).shell(&format!("ping -q -c 10 -i 0.2 -W 1 {to} || :"));
        assert!(report.contains(" 100% packet loss"), "{report}");
    };

    // The thief is a listed host, claims the address before its owner, and is between the two.
    let client_member = Member::start(&lab, client, &hosts);
    let thief_member = Member::start_as(&lab, thief, wanted, &false_hosts);
    goes_unanswered(thief, client_member.address);
    goes_unanswered(client, wanted);
    assert_eq!(packets_received(lab.net.host(client)), 0);

    let owner_member = Member::start(&lab, owner, &hosts);
    ping(lab.net.host(client), &owner_member, "56");
    goes_unanswered(thief, client_member.address);
    ping(lab.net.host(client), &owner_member, "3000");
    assert_eq!(packets_received(lab.net.host(thief)), 0);

    drop(thief_member);
    ping(lab.net.host(client), &Member::start(&lab, thief, &hosts), "56");
}

#[test]
fn a_bad_hosts_file_is_refused_with_the_reason() {
    let [one, other] = ["A", "Q"].map(|letter| format!("10.77.0.1 {}\n", letter.repeat(43)));
    for (hosts, fault) in [("10.77.0.1 abc", "KEY: 10.77.0.1 abc"), (&(one + &other), "two keys")] {
        let run = example::linux::run(Node::builder("127.0.0.1:0"), address_of(1), hosts, async {});
        assert!(block_on(run).unwrap_err().to_string().contains(fault), "{hosts}");
    }
}

/// The hosts share a public address, so they try each other's private addresses, even the VPN's.
#[test]
#[ignore = "needs root, nft, dnsmasq, ping"]
fn hosts_isolated_on_one_lan_lose_no_vpn_ping() {
    require(&["ping"]);
    let mut lab = Lab::new(1);
    let (site, other) = (lab.sites[0], 9);
    lab.net.add_to_lan(site, other).nft(
        "table ip isolation {
             chain in { type filter hook input priority 0; ip saddr 192.168.1.2 drop; }
             chain out { type filter hook output priority 0; ip daddr 192.168.1.2 drop; }
         }",
    );
    let hosts = hosts_file(&lab, &[site, other]);
    let [_first, second] = [site, other].map(|site| Member::start(&lab, site, &hosts));
    ping(lab.net.host(site), &second, "56");
    let report = lab.net.host(site).shell(&format!("ping -q -c 40 -i 0.2 {} || :", second.address));
    assert!(report.contains(" 0% packet loss"), "{report}");
}
