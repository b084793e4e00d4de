//! `deploy/single-server.md`, with the ACME server Pebble in place of Let's Encrypt.

use super::{files::scripts, machine::Machine, process::Terminal, room::Room};
use crate::support::{
    eventually,
    net::{Access, Net},
};

/// The guide's first step. A single file stands in for the npm package.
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

/// Admits only the ports in the guide's table.
const FIREWALL: &str = "table inet firewall { chain in {
    type filter hook input priority 0; policy drop
    iifname lo accept; ct state established,related accept; meta l4proto ipv6-icmp accept
    tcp dport { 80, 443, 8081 } accept; udp dport 3478 accept
}; }";

/// Sets up a server that is already in use: a start page, another site with its own certificate,
/// and a certificate for `chain.test` with the operator's own deploy hook.
const OTHER_SITES: &str = r"
echo 'the start page' > /var/www/html/index.html
certbot certonly --webroot -w /var/www/html -d chain.test --deploy-hook 'touch /root/hook-has-run'
rm /root/hook-has-run
certbot certonly --webroot -w /var/www/html -d host1.test
echo 'server {
    listen 443 ssl;
    server_name host1.test;
    ssl_certificate /etc/letsencrypt/live/host1.test/fullchain.pem;
    ssl_certificate_key /etc/letsencrypt/live/host1.test/privkey.pem;
    root /var/www/html;
}' > /etc/nginx/sites-enabled/other
systemctl restart nginx";

/// A server with the files of step 1 and a CA, and a visitor who trusts that CA.
struct Scene {
    _ca: Terminal,
    server: Machine,
    visitor: Machine,
    net: Net,
    /// The commands of steps 2, 3 and 4.
    steps: [String; 3],
    check: String,
}

impl Scene {
    fn new() -> Self {
        // `COPY_FILES` stands in for the first two blocks, which need release files or a web build.
        let [_, _, certificate, service, page, check] = scripts("single-server.md");
        let mut net = Net::new();
        let server = Machine::boot(net.add(1, Access::Server));
        let visitor = Machine::boot(net.add(2, Access::Home));
        net.name(&[1]);
        net.host(1).nft(FIREWALL);
        let ca = Terminal::spawn(&mut server.command(RUN_CA));
        ca.expect("ACME directory available");
        let root =
            server.run("curl -fsS --retry 5 --retry-all-errors https://127.0.0.1:15000/roots/0");
        visitor.run(&format!("echo '{root}' >> /etc/ssl/certs/ca-certificates.crt"));
        server.run(COPY_FILES);
        Self { _ca: ca, server, visitor, net, steps: [certificate, service, page], check }
    }

    fn follow_steps(&self) {
        self.server.run(&format!("cd\n{}", self.steps.concat()));
    }

    fn visit(&self) {
        // nginx reloads in the background.
        self.visitor.wait_for("curl -fsS https://chain.test/client/index.js");
        let report = self.visitor.run(&self.check);
        assert_eq!(report.matches("0 with a warning, 0 failed").count(), 2, "{report}");
        let html = self.visitor.run("curl -fsS https://chain.test/");
        assert!(html.contains("\"wss://chain.test/emnet/lobby\""), "{html}");
        let redirect = "curl -sS -o /dev/null -w '%{redirect_url}' http://chain.test/";
        let target = self.visitor.run(redirect);
        assert_eq!(target, "https://chain.test/", "a page without TLS could not join");
    }

    /// Renews all certificates, and waits until nginx and the service have the new certificate.
    fn renew(&self) {
        let serial = |port: u16| {
            let show = format!("openssl s_client chain.test:{port} | openssl x509 -noout -serial");
            self.visitor.run(&show)
        };
        let old = serial(443);
        self.server.run("systemctl is-active certbot.timer");
        self.server.run("certbot renew --force-renewal --no-random-sleep-on-renew");
        for port in [443, 8081] {
            eventually("the new certificate is served", || (serial(port) != old).then_some(()));
        }
    }
}

#[test]
#[ignore = "needs root, bwrap, machines"]
fn a_server_with_tls_and_a_page_survives_a_renewal_and_a_power_cut() {
    let mut scene = Scene::new();
    scene.follow_steps();
    scene.visit();
    let room = Room::open(&scene.server, scene.net.host(2), "emnet://chain.test");
    scene.renew();
    scene.server.cut_power();
    scene.server.power_on();
    room.expect_intact(&scene.server);
    scene.visit();
}

#[test]
#[ignore = "needs root, bwrap, machines"]
fn the_steps_harm_nothing_on_a_server_in_use_or_when_they_are_repeated() {
    let scene = Scene::new();
    let Scene { server, visitor, steps: [_, _, page], .. } = &scene;
    server.run(OTHER_SITES);
    let nginx = || server.run("systemctl is-active nginx; systemctl show -P MainPID nginx");
    let running = nginx();
    let assert_others_are_served = || {
        let pages = visitor.run("curl -fsS --fail-early {http,https}://host1.test/");
        assert_eq!(pages, "the start page\n".repeat(2));
        assert_eq!(nginx(), running, "a restart would end the connections of other sites");
    };

    // Without step 2, nginx rejects the site of step 4.
    server.fail(&format!("cd\n{page}"));
    server.run("nginx -t");
    assert_others_are_served();

    scene.follow_steps();
    scene.visit();
    server.run("echo 'log_level = \"warn\"' >> /etc/emnetchain/emnetchain.toml");
    scene.follow_steps();
    scene.visit();
    server.run("grep log_level /etc/emnetchain/emnetchain.toml");
    scene.renew();
    server.run("test -e /root/hook-has-run");
    scene.visit();
    assert_others_are_served();

    // If the operator already has a site for the name, that site is kept and includes the snippet.
    server.run("rm /etc/nginx/conf.d/emnetchain.conf");
    server.run("sed -i s/host1/chain/ /etc/nginx/sites-enabled/other");
    scene.follow_steps();
    server.run("test ! -e /etc/nginx/conf.d/emnetchain.conf");
    server.run("sed -i '/root/a include snippets/emnetchain.conf;' /etc/nginx/sites-enabled/other");
    server.run(&format!("cd\n{page}"));
    visitor.wait_for("curl -fsS https://chain.test/ | grep 'the start page'");
    visitor.wait_for(&scene.check);
}
