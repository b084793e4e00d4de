//! The relay of a real instance, over loopback. `src/service/relay/tests` has the details of TURN.

mod client;
mod messages;
mod optional;
mod shared;

use std::{
    fs::{self, Permissions},
    io::{ErrorKind, Write as _},
    net::UdpSocket,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Command,
    sync::Arc,
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use emnetchain_common::base::clock;
use ring::hmac;
use serde_json::json;
use tempfile::TempDir;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, crypto};

use self::{
    client::{Asker, End, Wire, address, connect, link, signers},
    messages::{Ask, CHANNEL, SUCCESS, Signer, code, relayed, send_indication},
};
use crate::support::{
    Client, Finish as _, PATIENCE, Service, cluster::Cluster, eventually, eventually_eq,
    identity::identified, operator::done, proofs::self_signed,
};

/// Starts an instance with nothing but its TCP addresses and these flags.
fn start(flags: &[&str]) -> (Service, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (Service::start(dir.path(), flags), dir)
}

fn allocations(service: &Service) -> [f64; 3] {
    let of = |it| service.metric(&format!("emnetchain_relay_allocations{{transport=\"{it}\"}}"));
    ["udp", "tcp", "tls"].map(of)
}

fn dropped(service: &Service, reason: &str) -> f64 {
    service.metric(&format!("emnetchain_relay_dropped_total{{reason=\"{reason}\"}}"))
}

fn write_secret(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
}

/// Sends a burst in each direction, with consecutive equal sizes and with sizes that need padding.
fn exchange([a, b]: &mut [End; 2]) {
    let sizes = [0, 1, 1200, 1200, 1200, 7, 7, 1199];
    let burst: Vec<_> = (1..).zip(sizes).map(|(byte, size)| vec![byte; size]).collect();
    for _ in 0..2 {
        burst.iter().for_each(|payload| a.send(payload));
        burst.iter().for_each(|payload| assert_eq!(&b.receive(), payload));
        std::mem::swap(a, b);
    }
}

#[test]
fn the_relay_links_udp_tcp_and_tls_clients_without_additional_ports() {
    let dir = tempfile::tempdir().unwrap();
    let made = self_signed(["localhost".to_owned()]);
    let [cert, key] = ["cert", "key"].map(|name| dir.path().join(name));
    write_secret(&cert, &made.cert.pem());
    write_secret(&key, &made.signing_key.serialize_pem());
    let [cert, key] = [&cert, &key].map(|path| path.to_str().unwrap());
    let (service, _dir) = start(&["--client-tls-cert", cert, "--client-tls-key", key]);
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    #[allow(deprecated, reason = "the product uses ring too")]
    let config = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = Arc::new(config.with_root_certificates(roots).with_no_client_auth());

    let mut asker = Asker::join(&service);
    let mut links = Vec::new();
    for transports in [["udp", "udp"], ["udp", "tcp"], ["tcp", "tls"], ["tls", "udp"]] {
        let grant = asker.ask();
        let fields = json!([grant["part"], grant["link"], grant["ttl"], grant["tcp"]]);
        assert_eq!(fields, json!(["tail", 23, 600, [service.chain()]]));
        assert_eq!(grant["port"], address(&grant, "udp").port());
        let wires = transports.map(|transport| match transport {
            "udp" => Wire::udp(address(&grant, "udp")),
            "tcp" => Wire::tcp(service.chain()),
            _ => {
                let tls = ClientConnection::new(config.clone(), "localhost".try_into().unwrap());
                Wire::Stream(Box::new(StreamOwned::new(tls.unwrap(), connect(service.chain()))))
            }
        });
        links.push(link(wires, signers(&grant)));
    }
    links.iter_mut().for_each(exchange);
    links[0][0].sync();
    eventually_eq("allocations", || allocations(&service), [4.0, 2.0, 2.0]);
    service.expect_metric("emnetchain_relay_packets_total", 64.0);
    drop(links);
    eventually("closing frees", || (allocations(&service) == [4.0, 0.0, 0.0]).then_some(()));
}

/// A node must use its own instance's relay, so a full instance cannot redirect the connection.
#[test]
fn a_full_instance_still_relays_over_tcp_for_its_members() {
    let (service, _dir) = start(&["--connections-max", "32"]);
    let mut asker = Asker::join(&service);
    let _others = Vec::from_iter((1..28).map(|number| {
        let connect = json!({
            "msg": "CONNECT", "v": 2, "seq": 1, "chain": "full", "secret": format!("{number:022}"),
            "head": format!("127.0.1.{number}:1"), "tail": format!("127.0.1.{number}:2"),
        });
        Client::say(service.chain(), identified(&connect))
    }));
    service.expect_metric("emnetchain_sessions_max", 28.0);
    service.expect_metric("emnetchain_sessions_admitted", 28.0);
    let wires = [(); 2].map(|()| Wire::tcp(service.chain()));
    exchange(&mut link(wires, signers(&asker.ask())));
    assert_eq!(service.metric("emnetchain_rejected_total{reason=\"displaced\"}"), 0.0);
}

#[test]
#[ignore = "needs aioice"]
fn aioice_links_over_udp_and_tcp() {
    let (service, _dir) = start(&[]);
    let mut asker = Asker::join(&service);
    for transports in [["udp", "tcp"], ["tcp", "udp"]] {
        // `.ci/install` provides this interpreter.
        let mut python = Command::new("python3-aioice");
        python.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/service/relay/aioice_link.py"));
        let output = python.arg(asker.ask().to_string()).args(transports).finish();
        assert_eq!(output.stdout, b"linked\n", "{}", String::from_utf8_lossy(&output.stderr));
        eventually_eq("allocations", || allocations(&service), [0.0; 3]);
    }
}

#[test]
fn wrong_expired_and_foreign_credentials_allocate_nothing() {
    let [(service, _dir), (other, _other_dir)] =
        [start(&["--relay-credential-ttl", "1s"]), start(&[])];
    let grant = Asker::join(&service).ask();
    let [expired, _] = signers(&grant);
    let wrong = Signer::new(&format!("9{}", expired.user), &expired.pass);
    let [foreign, _] = signers(&Asker::join(&other).ask());
    std::thread::sleep(Duration::from_secs(2));
    for signer in [wrong, expired, foreign] {
        for wire in [Wire::udp(address(&grant, "udp")), Wire::tcp(service.chain())] {
            assert_eq!(code(&End::new(wire, signer.clone()).ask(Ask::Allocate)), 401);
        }
    }
    service.expect_metric("emnetchain_relay_errors_total{code=\"401\"}", 2.0);
    service.expect_metric("emnetchain_relay_unknown_credentials_total", 4.0);
    assert_eq!(allocations(&service), [0.0; 3]);
}

#[test]
fn the_relay_forwards_nothing_to_a_socket_outside_the_grant() {
    let (service, _dir) = start(&[]);
    let grant = Asker::join(&service).ask();
    let wires = [Wire::udp(address(&grant, "udp")), Wire::tcp(service.chain())];
    let mut ends = link(wires, signers(&grant));
    let third = UdpSocket::bind("127.0.0.1:0").unwrap();
    let target = third.local_addr().unwrap();
    for end in &mut ends {
        assert_eq!(code(&end.ask(Ask::Permit(target))), 403);
        assert_eq!(code(&end.ask(Ask::Bind(CHANNEL + 1, target))), 403);
        end.wire.send(&send_indication(target, b"stray"));
        end.sync();
    }
    exchange(&mut ends);
    eventually_eq("dropped packets", || dropped(&service, "forbidden_peer"), 2.0);
    third.set_nonblocking(true).unwrap();
    assert_eq!(third.recv(&mut [0; 16]).unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[test]
fn traffic_beyond_a_quota_is_dropped_and_counted() {
    for (flag, reason) in
        [("--relay-link-rate-max", "link_quota"), ("--relay-rate-max", "instance_quota")]
    {
        let (service, _dir) = start(&[flag, "80kbit"]);
        let grant = Asker::join(&service).ask();
        let wires = [Wire::tcp(service.chain()), Wire::tcp(service.chain())];
        let [mut a, mut b] = link(wires, signers(&grant));
        let began = clock::now();
        (0..500).for_each(|_| a.send(&[0; 1000]));
        a.sync();
        // Ten packets a second, and a burst of a quarter of a second.
        let allowed = 10.0 * (clock::now() - began).as_secs_f64() + 4.0;
        b.sync();
        let passed = b.received.len() as f64;
        assert!((1.0..=allowed).contains(&passed), "{passed} of {allowed}");
        eventually_eq("passed and dropped packets", || passed + dropped(&service, reason), 500.0);
    }
}

#[test]
fn a_receiver_that_does_not_read_loses_packets_and_keeps_its_allocation() {
    let (service, _dir) = start(&["--relay-link-rate-max", "9Gbit", "--relay-rate-max", "9Gbit"]);
    let grant = Asker::join(&service).ask();
    let wires = [Wire::tcp(service.chain()), Wire::tcp(service.chain())];
    let [mut a, mut b] = link(wires, signers(&grant));
    eventually("the queue overflows", || {
        (0..500).for_each(|_| a.send(&[7; 1001]));
        (dropped(&service, "queue_full") > 0.0).then_some(())
    });
    a.sync();
    b.sync();
    assert!(b.received.iter().all(|payload| *payload == [7; 1001]), "only whole ones are dropped");
    service.expect_metric("emnetchain_relay_packets_total", b.received.len() as f64);
}

#[test]
#[cfg(target_os = "linux")]
fn the_backlog_of_a_slow_receiver_is_under_half_a_second_at_one_megabit() {
    use socket2::{Domain, Socket, Type};
    let (service, _dir) = start(&["--relay-link-rate-max", "9Gbit", "--relay-rate-max", "9Gbit"]);
    let grant = Asker::join(&service).ask();
    // The receiver's own buffer is small, so that the backlog is the instance's.
    let slow = Socket::new(Domain::for_address(service.chain()), Type::STREAM, None).unwrap();
    slow.set_recv_buffer_size(4096).unwrap();
    slow.set_read_timeout(Some(PATIENCE)).unwrap();
    slow.connect(&service.chain().into()).unwrap();
    let slow = Wire::Stream(Box::new(std::net::TcpStream::from(slow)));
    let [mut a, mut b] = link([Wire::tcp(service.chain()), slow], signers(&grant));
    for _ in 0..40 {
        (0..8).for_each(|_| a.send(&[7; 1000]));
        a.sync();
    }
    b.sync();
    assert!((8..62).contains(&b.received.len()), "{} kB have waited", b.received.len());
}

#[test]
fn a_connection_may_send_a_proxy_header_and_closes_when_its_allocation_ends() {
    let (service, _dir) = start(&[]);
    let grant = Asker::join(&service).ask();
    let mut proxied = connect(service.chain());
    proxied.write_all(b"PROXY TCP4 192.0.2.1 192.0.2.2 4000 8081\r\n").unwrap();
    for byte in Signer::new("", "").sign(Ask::Allocate.unsigned()) {
        proxied.write_all(&[byte]).unwrap();
    }
    let mut proxied = Wire::Stream(Box::new(proxied));
    assert_eq!(code(&proxied.receive()), 401);
    let [mut a, mut b] = link([proxied, Wire::tcp(service.chain())], signers(&grant));

    let mut moved = End::new(Wire::udp(address(&grant, "udp")), a.signer.clone());
    assert_eq!(code(&moved.ask(Ask::Allocate)), SUCCESS);
    a.wire.expect_end();
    b.wire.send(b"\xffnot TURN");
    b.wire.expect_end();
    let counts = || (allocations(&service), dropped(&service, "malformed"));
    eventually_eq("allocations and dropped packets", counts, ([1.0, 0.0, 0.0], 1.0));
}

#[test]
fn a_connection_without_an_allocation_is_closed_at_the_first_message_deadline() {
    let (service, _dir) = start(&["--first-message-deadline", "200ms"]);
    let mut wire = Wire::tcp(service.chain());
    wire.send(&Signer::new("", "").sign(Ask::Allocate.unsigned()));
    wire.expect_end();
    service.expect_metric("emnetchain_rejected_total{reason=\"overdue\"}", 1.0);
}

#[test]
fn only_members_get_grants_within_limits() {
    let (service, _dir) = start(&["--relay-allocations-max", "2"]);
    let relay = "{\"msg\":\"RELAY\",\"v\":2,\"part\":\"tail\",\"link\":1}\n";
    assert!(Client::say(service.chain(), relay).rest().contains("say CONNECT first"));
    let mut asker = Asker::join(&service);
    let grant = asker.ask();
    assert!((0..200).any(|_| asker.ask()["why"] == "rate"));

    let [spare, _] = signers(&Asker::join(&service).ask());
    let udp = || Wire::udp(address(&grant, "udp"));
    let _ends = link([udp(), udp()], signers(&grant));
    assert_eq!(Asker::join(&service).ask()["why"], "full");
    assert_eq!(code(&End::new(udp(), spare).ask(Ask::Allocate)), 508);
}

#[test]
fn the_relay_keeps_working_during_a_drain_and_without_a_quorum() {
    let mut cluster = Cluster::start(&[]);
    let mut asker = Asker::join(cluster.at(1));
    let grant = asker.ask();
    let wires = [Wire::udp(address(&grant, "udp")), Wire::tcp(address(&grant, "tcp"))];
    let mut ends = link(wires, signers(&grant));
    done(cluster.at(1), &["drain"]);
    assert_eq!(asker.ask()["why"], "draining");
    exchange(&mut ends);

    let mut asker = Asker::join(cluster.at(2));
    cluster.kill(3);
    let drained = cluster.take(1);
    drained.signal("STOP");
    eventually("the quorum is lost", || (!cluster.is_ready(2)).then_some(()));
    let grant = asker.ask();
    let wires = [Wire::udp(address(&grant, "udp")), Wire::tcp(address(&grant, "tcp"))];
    let mut ends = link(wires, signers(&grant));
    ends.iter_mut().for_each(End::sync);
    exchange(&mut ends);
}

#[test]
fn reloads_switch_the_relay_to_external_then_off() {
    let dir = tempfile::tempdir().unwrap();
    let [file, secret] = ["emnetchain.toml", "secret"].map(|name| dir.path().join(name));
    write_secret(&secret, "shared with coturn\n");
    fs::write(&file, "relay_addresses = '127.0.0.9'").unwrap();
    let (service, _dir) = start(&["--config", file.to_str().unwrap(), "--udp-addr", "127.0.0.1:0"]);
    let reload = |text: &str, count| {
        fs::write(&file, text).unwrap();
        service.signal("HUP");
        eventually("it reloads", || {
            (service.log().matches("reloaded").count() == count).then_some(())
        });
    };
    let mut asker = Asker::join(&service);
    let grant = asker.ask();
    assert_eq!(grant["tcp"], json!([format!("127.0.0.9:{}", service.chain().port())]));
    let [signer, _] = signers(&grant);
    let mut end = End::new(Wire::udp(service.address("EMUDP")), signer);
    relayed(&end.ask(Ask::Allocate));

    let external = "relay = 'external'\nrelay_addresses = '127.0.0.9'";
    reload(&format!("{external}\nrelay_secret_file = '{}'", secret.display()), 1);
    let grant = asker.ask();
    assert_eq!((&grant["udp"], grant.get("port")), (&json!(["127.0.0.9:3478"]), None));
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, b"shared with coturn");
    for Signer { user, pass, .. } in signers(&grant) {
        let expiry: u64 = user.split(':').next().unwrap().parse().unwrap();
        assert!(expiry.abs_diff(clock::unix_seconds() + 600) < PATIENCE.as_secs());
        assert_eq!(pass, STANDARD.encode(hmac::sign(&key, user.as_bytes())));
    }

    reload("relay = 'off'", 2);
    assert_eq!(asker.ask(), json!({"msg": "RELAY", "part": "tail", "link": 23, "why": "off"}));
    eventually("allocations end", || (allocations(&service) == [0.0; 3]).then_some(()));
    end.wire.send(&end.signer.sign(Ask::Allocate.unsigned()));
    end.wire.send(b"ping");
    assert!(end.wire.receive().starts_with(b"127.0.0.1:"), "only the reflector answers");
}
