//! `deploy/single-server.md`, with the ACME server Pebble in place of Let's Encrypt.

use super::{files::scripts, machine::Machine, process::Process, room::Room};
use crate::support::{
    eventually,
    net::{Access, Net},
};

/// The page's first step. A single file stands in for the npm package.
const COPY_FILES: &str = r"
cp target/release/EMNetChain deploy/systemd/emnetchain.* /root
sed -n '/^<!doctype/,/^<.script>/p' proto-docs/tutorial.md > /root/index.html
install -D -m 644 /dev/null /root/client/index.js";

/// Runs Pebble on loopback, and makes certbot use it without asking questions.
const RUN_CA: &str = r#"
cd /usr/local/share/ca-certificates
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=pebble -addext subjectAltName=IP:127.0.0.1 \
    -keyout pebble.key -out pebble.crt
update-ca-certificates
printf '\n%s' server=https://127.0.0.1:14000/dir {agree-tos,register-unsafely-without-email}=true \
    >> /etc/letsencrypt/cli.ini
echo '{"pebble": {"listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000",
    "certificate": "pebble.crt", "privateKey": "pebble.key", "httpPort": 80}}' > pebble.json
PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config pebble.json"#;

/// Admits only the ports in the page's table.
const FIREWALL: &str = "table inet firewall { chain in {
    type filter hook input priority 0; policy drop
    iifname lo accept; ct state established,related accept; meta l4proto ipv6-icmp accept
    tcp dport { 80, 443, 8081 } accept; udp dport 3478 accept
}; }";

#[test]
#[ignore = "needs root, bwrap, machines"]
fn a_server_with_tls_and_a_page_survives_a_renewal_and_a_power_cut() {
    // `COPY_FILES` stands in for the first two blocks, which need release files or a web build.
    let [_, _, certificate, service, page, check] = scripts("single-server.md");
    let mut net = Net::new();
    let mut server = Machine::boot(net.add(1, Access::Server));
    let visitor = Machine::boot(net.add(2, Access::Home));
    net.name(&[1]);
    net.host(1).nft(FIREWALL);
    let ca = Process::spawn(&mut server.command(RUN_CA));
    ca.expect("ACME directory available");
    let root = server.run("curl -fsS --retry 5 --retry-all-errors https://127.0.0.1:15000/roots/0");
    visitor.run(&format!("echo '{root}' >> /etc/ssl/certs/ca-certificates.crt"));

    server.run(&format!("{COPY_FILES}\ncd\n{certificate}{service}{page}"));
    let visit = || {
        let report = visitor.run(&check);
        assert_eq!(report.matches("0 with a warning, 0 failed").count(), 2, "{report}");
        let html = visitor.run("curl -fsS --fail-early https://chain.test/{,client/index.js}");
        assert!(html.contains("\"wss://chain.test/emnet/lobby\""), "{html}");
        let target = visitor.run("curl -sS -o /dev/null -w '%{redirect_url}' http://chain.test/");
        assert_eq!(target, "https://chain.test/", "a page without TLS could not join");
    };
    visit();
    let room = Room::open(&server, net.host(2), "emnet://chain.test");

    let serial = |port: u16| {
        visitor.run(&format!("openssl s_client chain.test:{port} | openssl x509 -noout -serial"))
    };
    let old = serial(443);
    server.run("systemctl is-active certbot.timer");
    server.run("certbot renew --force-renewal --no-random-sleep-on-renew");
    for port in [443, 8081] {
        eventually("the new certificate is served", || (serial(port) != old).then_some(()));
    }

    server.cut_power();
    server.power_on();
    room.expect_intact(&server);
    visit();
}
