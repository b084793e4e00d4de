//! Unusual host network setups: an address that appears late, `bindv6only`, and a firewall. Each
//! test has its own network namespace.

use std::{
    io::{BufRead as _, BufReader, Read},
    process::{Command, Stdio},
};

use tempfile::TempDir;

use crate::support::{Service, command, eventually, privileged::require, process::ChildGuard};

/// An address that the host does not have yet when the service starts.
const LATE: &str = "192.0.2.7";

/// Returns a wrapper that runs `prepare` and then a program in a new network namespace.
fn network(prepare: &str) -> [String; 6] {
    let script = format!("ip link set lo up; {prepare} exec \"$@\"");
    ["unshare", "--net", "sh", "-ec", &script, "sh"].map(str::to_owned)
}

/// Runs a command in the network namespace of a process, and returns whether it succeeded.
fn within(pid: u32, command: &[&str]) -> bool {
    let network = format!("--net=/proc/{pid}/ns/net");
    let status = Command::new("nsenter").arg(network).args(command).status();
    status.expect("nsenter is there").success()
}

#[test]
#[ignore = "needs root, ip, unshare, nsenter"]
fn privileged_the_service_waits_for_a_listen_address_to_appear() {
    require(&["ip", "unshare", "nsenter"]);
    let dir = TempDir::new().unwrap();
    let network = network("");
    let network: Vec<&str> = network.iter().map(String::as_str).collect();
    let late = ["--udp-addr".to_owned(), format!("{LATE}:0")];
    let mut command = command(&network, dir.path(), &late);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut service = ChildGuard(command.spawn().unwrap());
    // The search cannot hang on a service that has exited, because its streams end too.
    let says = |stream: &mut dyn Read, text: &str| {
        BufReader::new(stream).lines().map_while(Result::ok).any(|line| line.contains(text))
    };
    let mut log = service.stderr.take().unwrap();
    assert!(says(&mut log, "waiting for it"), "it does not say what it waits for");
    assert!(within(service.id(), &["ip", "address", "add", LATE, "dev", "lo"]));
    let mut banner = service.stdout.take().unwrap();
    assert!(says(&mut banner, &format!("EMUDP Server listening on {LATE}:")));
}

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

/// If the firewall blocks a source address, the service must not evade it by using another address.
#[test]
#[ignore = "needs root, unshare, nsenter, bash, nft"]
fn privileged_a_blocked_udp_response_is_not_sent_from_another_address() {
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
