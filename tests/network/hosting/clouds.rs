//! The recipes of `deploy/relay.md` for servers that are behind a NAT.

use std::{fs, net::TcpStream, path::Path, process::Command};

use tempfile::TempDir;

use super::start_node;
use crate::{
    manual::{blocks, page},
    program,
    support::{
        Finish as _, Service, eventually,
        net::{Access, Net},
        privileged::require,
        proofs::write_token,
    },
    terminal::Terminal,
};

const GUIDE: &str = "deploy/relay.md";
const SERVICE: u8 = 1;
const COTURN: u8 = 2;
const PRIVATE_IP: &str = "172.31.0.9";

/// Adds a host that has only [`PRIVATE_IP`]. A packet to the site's public address reaches the host
/// only if one of the nftables statements in `mappings` forwards it.
fn add_behind_nat(net: &mut Net, site: u8, mappings: &str) {
    net.add(site, Access::Public);
    let (public, gateway) = (net.ip(site), net.dns().ip());
    net.host(site).shell(&format!(
        "ip -4 addr flush dev wan; ip addr add {PRIVATE_IP}/32 dev wan
         ip route replace default via {gateway} dev wan onlink"
    ));
    net.host(site).nft(&format!(
        "table ip cloud {{
            chain pre {{ type nat hook prerouting priority dstnat; {mappings}; }}
            chain post {{
                type nat hook postrouting priority srcnat; oifname wan snat to {public}
            }}
        }}"
    ));
    // This thread is in the namespace of the test network's core router, so the route goes there.
    let route = format!("route add {public} via {PRIVATE_IP} dev site{site} onlink");
    assert!(Command::new("ip").args(route.split(' ')).finish().status.success());
}

fn start_instance(net: &Net, dir: &Path, settings: &str) -> Service {
    let (data, config) = (dir.join("data"), dir.join("emnetchain.toml"));
    let listeners = "chain_addr = '[::]:8081'\ndis_addr = '[::]:8080'";
    fs::write(&config, format!("{listeners}\n{settings}")).unwrap();
    let mut command = net.host(SERVICE).command(program());
    command.arg("--config").arg(config).arg("--data-dir").arg(&data);
    Service::try_start_as(command, &data, Vec::new()).unwrap()
}

/// Links two client nodes, each behind its own NAT of this kind, over this path.
fn expect_link(net: &mut Net, access: Access, url: &str, path: &str) {
    let [ada, bob] = [(10, "ada"), (11, "bob")]
        .map(|(site, name)| start_node(net.add(site, access), &[url], name));
    for node in [&ada, &bob] {
        node.expect(&format!(r#""path":"{path}""#));
    }
    ada.type_line("hello");
    bob.expect("ada: hello");
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn nodes_link_directly_if_the_services_ports_are_mapped() {
    let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
    let mappings = format!(
        "tcp dport 30081 dnat to {PRIVATE_IP}:8081; udp dport 30478 dnat to {PRIVATE_IP}:3478"
    );
    add_behind_nat(&mut net, SERVICE, &mappings);
    let guide = page(GUIDE);
    let row = guide.lines().find(|line| line.starts_with("| ports are mapped")).unwrap();
    let setting = row.split('`').nth(1).unwrap().replace("192.0.2.1", &net.ip(SERVICE).to_string());
    let _service = start_instance(&net, dir.path(), &setting);
    let url = format!("{}:30081", net.ip(SERVICE));
    expect_link(&mut net, Access::Home, &url, "direct");
}

#[test]
#[ignore = "needs root, nft, dnsmasq, coturn"]
fn coturn_relays_behind_a_one_to_one_nat() {
    require(&["turnserver"]);
    let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
    net.add(SERVICE, Access::Public);
    let mappings = format!("meta l4proto {{ tcp, udp }} th dport 3478 dnat to {PRIVATE_IP}");
    add_behind_nat(&mut net, COTURN, &mappings);
    let [secret, config] = ["secret", "turnserver.conf"].map(|name| dir.path().join(name));
    write_token(&secret, "THE-SECRET");
    let guide = page(GUIDE)
        .replace("192.0.2.9", &net.ip(COTURN).to_string())
        .replace("10.0.0.9", PRIVATE_IP)
        .replace("/etc/emnetchain/relay-secret", secret.to_str().unwrap());
    fs::write(&config, blocks::<2>(&guide, "ini").concat()).unwrap();
    let mut command = net.host(COTURN).command("turnserver");
    command.arg("-c").arg(config).arg("--log-file=stdout");
    command.arg("--pidfile").arg(dir.path().join("pid")).arg("--db").arg(dir.path().join("db"));
    let _coturn = Terminal::start(command);
    eventually("coturn listens", || TcpStream::connect((net.ip(COTURN), 3478)).ok());
    let [settings] = blocks(&guide, "toml");
    let _service = start_instance(&net, dir.path(), &settings);
    let url = net.ip(SERVICE).to_string();
    expect_link(&mut net, Access::Symmetric, &url, "relayed");
}
