//! Addresses of a host that comes up, or that is set up in another way than most: each in a network
//! of its own.

use std::{
    io::{BufRead as _, BufReader, Read},
    process::{Command, Stdio},
};

use tempfile::TempDir;

use crate::support::{Service, command, eventually, privileged::require, process::ChildGuard};

/// An address that the system does not have at first.
const LATE: &str = "192.0.2.7";

/// Starts a program in a network of its own, after a shell command there.
fn network(prepare: &str) -> [String; 6] {
    let script = format!("ip link set lo up; {prepare} exec \"$@\"");
    ["unshare", "--net", "sh", "-ec", &script, "sh"].map(str::to_owned)
}

/// Runs a command in the network of a process.
fn within(pid: u32, command: &[&str]) -> bool {
    let network = format!("--net=/proc/{pid}/ns/net");
    let status = Command::new("nsenter").arg(network).args(command).status();
    status.expect("nsenter is there").success()
}

#[test]
#[ignore = "needs root, ip, unshare, nsenter"]
fn privileged_an_address_that_comes_late_is_waited_for() {
    require(&["ip", "unshare", "nsenter"]);
    let dir = TempDir::new().unwrap();
    let network = network("");
    let network: Vec<&str> = network.iter().map(String::as_str).collect();
    let late = ["--udp-addr".to_owned(), format!("{LATE}:0")];
    let mut command = command(&network, dir.path(), &late);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut service = ChildGuard(command.spawn().unwrap());
    // If the service ends, its lines do.
    let says = |stream: &mut dyn Read, text: &str| {
        BufReader::new(stream).lines().map_while(Result::ok).any(|line| line.contains(text))
    };
    let mut log = service.stderr.take().unwrap();
    assert!(says(&mut log, "waiting for it"), "it does not say what it waits for");
    assert!(within(service.id(), &["ip", "address", "add", LATE, "dev", "lo"]));
    let mut banner = service.stdout.take().unwrap();
    assert!(says(&mut banner, &format!("EMUDP Server listening on {LATE}:")));
}

/// `[::]` takes IPv4 as well, whatever the system's setting says.
#[test]
#[ignore = "needs root, ip, unshare, nsenter, bash"]
fn privileged_the_ipv6_wildcard_accepts_ipv4_despite_bindv6only() {
    require(&["ip", "unshare", "nsenter", "bash"]);
    let dir = TempDir::new().unwrap();
    let network = network("echo 1 >/proc/sys/net/ipv6/bindv6only;");
    let network: Vec<&str> = network.iter().map(String::as_str).collect();
    let everywhere = ["[::]:0", "[::]:0", "127.0.0.1:0"];
    let service = Service::try_start_at(everywhere, &network, dir.path(), Vec::new()).unwrap();
    for server in ["EMNetChain", "EMDisi"] {
        let port = service.address(server).port();
        for address in ["127.0.0.1", "::1"] {
            let connect = format!("exec 3<>/dev/tcp/{address}/{port}");
            assert!(within(service.pid(), &["bash", "-c", &connect]), "{server} at {address}");
        }
    }
}

/// The host's firewall says from which address nothing leaves. Another one is no way around it.
#[test]
#[ignore = "needs root, unshare, nsenter, bash, nft"]
fn privileged_an_answer_that_the_firewall_refuses_leaves_from_no_other_address() {
    require(&["unshare", "nsenter", "bash", "nft"]);
    let dir = TempDir::new().unwrap();
    let network = network(
        "nft 'add table ip wall; add chain ip wall out { type filter hook output priority 0; }; \
         add rule ip wall out ip saddr 127.0.0.2 drop';",
    );
    let network: Vec<&str> = network.iter().map(String::as_str).collect();
    let everywhere = ["--udp-addr", "0.0.0.0:0"].map(str::to_owned).to_vec();
    let service = Service::try_start_through(&network, dir.path(), everywhere).unwrap();
    let [udp, http] = ["EMUDP", "HTTP"].map(|server| service.address(server).port());
    let ask = format!("exec 3<>/dev/udp/127.0.0.2/{udp}; printf x >&3");
    assert!(within(service.pid(), &["bash", "-c", &ask]));
    let question = r"GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n";
    let refused = r#"emnetchain_udp_dropped_total{reason="send_error"} 1"#;
    let look = format!(
        "exec 3<>/dev/tcp/127.0.0.1/{http}; printf '{question}' >&3; grep -q '{refused}' <&3"
    );
    eventually("the answer is given up", || {
        within(service.pid(), &["bash", "-c", &look]).then_some(())
    });
}
