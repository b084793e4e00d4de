//! `proto-docs/clients/examples/vpn.rs` on three hosts.

use std::{net::Ipv4Addr, thread};

use serde_json::Value;
use tokio::sync::oneshot;

use super::Lab;
use crate::{
    exclusive,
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

impl Member {
    fn start(lab: &Lab, site: u8) -> Self {
        let (url, address) = (lab.url("vpn"), Ipv4Addr::new(10, 77, 0, site));
        let (stop, stopped) = oneshot::channel();
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(example::linux::run(&url, "", address, stopped)).unwrap();
        };
        let host = lab.net.host(site);
        let thread = host.within(|| thread::spawn(run));
        // Until then, packets for the VPN would take the default route.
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

/// Waits for the answer to a ping with this payload.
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
fn three_hosts_ping_and_run_tcp_and_one_restarts() {
    require(&["ping", "iperf3"]);
    let (_exclusive, lab) = (exclusive(), Lab::new(3));
    let host = |index: usize| lab.net.host(lab.sites[index]);
    let mut members: Vec<_> = lab.sites.iter().map(|site| Member::start(&lab, *site)).collect();
    for (from, to) in [(0, 1), (1, 2), (2, 0)] {
        ping(host(from), &members[to], "56");
        // The kernel splits this into packets of the largest size.
        ping(host(to), &members[from], "3000");
        let rate = iperf(host(from), (host(to), &members[to]));
        eprintln!("TCP from host {from} to host {to}: {:.0} Mbit/s", rate / 1e6);
    }
    drop(members.remove(1));
    ping(host(0), &members[1], "56");
    ping(host(0), &Member::start(&lab, lab.sites[1]), "56");
}

/// They share a public address, so they try each other's private ones, those of the VPN included.
#[test]
#[ignore = "needs root, nft, dnsmasq, ping"]
fn isolated_hosts_behind_one_nat_lose_no_ping() {
    require(&["ping"]);
    let (_exclusive, mut lab) = (exclusive(), Lab::new(1));
    let (site, other) = (lab.sites[0], 9);
    lab.net.add_to_lan(site, other).nft(
        "table ip isolation {
             chain in { type filter hook input priority 0; ip saddr 192.168.1.2 drop; }
             chain out { type filter hook output priority 0; ip daddr 192.168.1.2 drop; }
         }",
    );
    let [_first, second] = [site, other].map(|site| Member::start(&lab, site));
    ping(lab.net.host(site), &second, "56");
    let report = lab.net.host(site).shell(&format!("ping -q -c 40 -i 0.2 {} || :", second.address));
    assert!(report.contains(" 0% packet loss"), "{report}");
}
