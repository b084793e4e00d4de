//! An external coturn in place of the built-in relay, and `EMNetChain doctor` behind NATs.

use std::{fs, net::TcpStream, path::Path};

use tempfile::TempDir;

use super::{
    node::{Node, Route, converse, new_chain},
    start_service,
};
use crate::{
    program,
    support::{
        Finish as _, Service, eventually,
        net::{Access, Host, Net, SERVICE_NAME},
        privileged::require,
        proofs::write_token,
    },
    terminal::Terminal,
};

const SERVICE: u8 = 1;
const COTURN: u8 = 2;
const SYMMETRIC: u8 = 10;
const NO_UDP: u8 = 11;
const HOME: u8 = 12;

const SECRET: &str = "the-secret-that-coturn-and-the-service-share";

fn start_coturn(net: &Net, dir: &Path) -> Terminal {
    let (ip, path, file) = (net.ip(COTURN), dir.display(), dir.join("turnserver.conf"));
    let config = format!(
        "listening-ip={ip}\nrelay-ip={ip}\nrealm=test\nuse-auth-secret\n\
         static-auth-secret={SECRET}\n\
         no-cli\nno-tls\nno-dtls\nno-rfc5780\nrelay-threads=0\nlog-file=stdout\n\
         pidfile={path}/pid\nuserdb={path}/db\n"
    );
    fs::write(&file, config).unwrap();
    let mut command = net.host(COTURN).command("turnserver");
    command.arg("-c").arg(file);
    let coturn = Terminal::start(command);
    eventually("coturn listens", || TcpStream::connect((ip, 3478)).ok());
    coturn
}

fn start_instance(net: &Net, dir: &Path, secret: &str) -> Service {
    let (data, file) = (dir.join("data"), dir.join("secret"));
    write_token(&file, secret);
    let mut command = net.host(SERVICE).command(program());
    command.args(["--chain-addr", "0.0.0.0:8081", "--dis-addr", "0.0.0.0:8080"]);
    command.args(["--relay", "external", "--relay-addresses", &net.ip(COTURN).to_string()]);
    command.arg("--relay-secret-file").arg(file).arg("--data-dir").arg(&data);
    Service::try_start_as(command, &data, Vec::new()).unwrap()
}

/// Runs the doctor. Each expectation is the beginning of a line and some words in it.
#[track_caller]
fn expect_doctor(host: &Host, arguments: &[&str], code: i32, expected: &[(&str, &str)]) {
    let output = host.command(program()).arg("doctor").args(arguments).finish();
    let text = String::from_utf8(output.stdout).unwrap();
    eprintln!("{text}");
    assert_eq!(output.status.code(), Some(code));
    for (start, words) in expected {
        let is_it = |line: &str| line.starts_with(start) && line.contains(words);
        assert!(text.lines().any(is_it), "no `{start}` with `{words}`");
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, coturn"]
fn nodes_without_a_direct_path_link_through_coturn() {
    require(&["turnserver"]);
    let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
    net.add(SERVICE, Access::Public);
    net.add(COTURN, Access::Public);
    net.add(SYMMETRIC, Access::Symmetric);
    net.add(NO_UDP, Access::NoUdp);
    net.name(&[SERVICE]);
    let _coturn = start_coturn(&net, dir.path());
    let mut service = start_instance(&net, dir.path(), SECRET);

    // One node reaches the relay over UDP, and the other node over TCP.
    let url = new_chain();
    let mut nodes = [SYMMETRIC, NO_UDP].map(|site| Node::start(net.host(site), &[&url]));
    for node in &mut nodes {
        eventually("it is relayed", || (node.route() == Some(Route::Relayed)).then_some(()));
    }
    converse(&mut nodes, &"x".repeat(1000));
    let through = ["UDP", "TCP"].map(|over| format!("{over} at {}:3478", net.ip(COTURN)));
    let expected = through.each_ref().map(|words| ("ok    relay", words.as_str()));
    expect_doctor(net.host(SYMMETRIC), &[&url], 0, &expected);

    service.kill();
    converse(&mut nodes, "without the service");
    drop(nodes);
    let _service = start_instance(&net, dir.path(), "a-secret-that-coturn-does-not-know");
    let expected = [("fail  relay", "TURN error 401"), (" ", "the service's shared secret")];
    expect_doctor(net.host(SYMMETRIC), &[&url], 69, &expected);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn the_doctor_diagnoses_nat_kinds_blocked_udp_and_a_lost_quorum() {
    let mut hosted = start_service(&[]);
    hosted.add_client(HOME, Access::Home);
    hosted.add_client(SYMMETRIC, Access::Symmetric);
    hosted.add_client(NO_UDP, Access::NoUdp);
    let ca = hosted.enable_tls();
    let secure = [&format!("emnets://{SERVICE_NAME}"), "--ca", ca.to_str().unwrap()];
    let expected =
        [("warn  nat", "symmetric NAT"), ("skip  instance", "IPv6"), ("ok    relay", "UDP at")];
    expect_doctor(hosted.net.host(SYMMETRIC), &secure, 0, &expected);
    let expected =
        [("warn  nat", "blocked"), ("warn  relay", "does not answer"), ("ok    relay", "TLS at")];
    expect_doctor(hosted.net.host(NO_UDP), &secure, 0, &expected);

    // The URL names one instance, which advertises the other two.
    let [second, third] = [2, 3].map(|id| format!("{}:8081", hosted.net.ip(id)));
    let expected = [("ok    nat", "independent mapping, port changed"), ("ok    join", &second)];
    expect_doctor(hosted.net.host(HOME), &["host1.test"], 0, &expected);
    hosted.kill(2);
    hosted.kill(3);
    let expected = [("warn  instance", third.as_str()), ("fail  join", ""), (" ", "majority")];
    expect_doctor(hosted.net.host(HOME), &["host1.test"], 69, &expected);
}
