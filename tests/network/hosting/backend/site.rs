//! The cluster of `deploy/HOSTING.md` with nginx on each host, and a host for the back end.

use std::{fs, path::Path, process::Command};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::json;
use tempfile::TempDir;

use crate::{
    hosted::{Hosted, INSTANCES},
    manual::{ROOT, blocks, page},
    program,
    support::{
        Finish as _,
        backend::{keys_file, sign},
        eventually,
        net::{Access, SERVICE_NAME},
        privileged::require,
        proofs::write_token,
        python::{PAGES, run_build_command},
    },
    terminal::Terminal,
};

const BACK_END: u8 = 10;

/// The guide's URL, with the test network's name.
const URL: &str = "https://chain.test:9443";

pub(super) struct BackEndSite {
    _proxies: [Terminal; 3],
    pub(super) hosted: Hosted,
    dir: TempDir,
    token: String,
}

impl BackEndSite {
    pub(super) fn new() -> Self {
        require(&["nginx", "python3-backend", "node", "npm"]);
        let dir = TempDir::new().unwrap();
        // This needs the npm registry, which is unreachable once the test network exists.
        install_eventsource(dir.path());
        let mut hosted = Hosted::with(4, &[]);
        hosted.net.add(BACK_END, Access::Server);
        fs::copy(hosted.enable_tls(), dir.path().join("ca.pem")).unwrap();
        let keys = keys_file(dir.path());
        let proxies = INSTANCES.map(|id| {
            enable_tokens(&hosted, id, &keys);
            start_nginx(&hosted, id)
        });
        let token = sign(json!({"chain": "*", "aud": SERVICE_NAME, "emnet": {"manage": true}}));
        write_token(&dir.path().join("manage.jwt"), &token);
        fs::write(dir.path().join("result"), result()).unwrap();
        Self { _proxies: proxies, hosted, dir, token }
    }

    fn command(&self, site: u8, program: &str) -> Command {
        let mut command = self.hosted.net.host(site).command("env");
        command.arg("-C").arg(self.dir.path()).arg(program).env("ACCESS_AUDIENCE", SERVICE_NAME);
        command.env("SSL_CERT_FILE", "ca.pem").env("NODE_EXTRA_CA_CERTS", "ca.pem");
        command
    }

    /// Makes the back end's resolver return this host first, every time. Resolvers sort addresses,
    /// so a back end cannot count on DNS to lead it away from a failed host.
    pub(super) fn prefer(&self, first: u8) {
        let mut order = INSTANCES;
        order.sort_by_key(|id| *id != first);
        // Only the preferred host gets an IPv6 address, which sorts before all IPv4 addresses.
        let net = &self.hosted.net;
        let addresses = [net.ipv6(first)].into_iter().chain(order.map(|id| net.ip(id)));
        let lines = Vec::from_iter(addresses.map(|ip| format!("{ip} {SERVICE_NAME}\n")));
        let file = self.dir.path().join("hosts");
        fs::write(&file, lines.concat()).unwrap();
        net.host(BACK_END).shell(&format!("mount --bind '{}' /etc/hosts", file.display()));
    }

    /// Returns an `EMNetChain` command that reaches the service through the nginx proxies.
    pub(super) fn cli(&self, line: &str) -> Command {
        let mut command = self.command(BACK_END, program());
        command.args(line.split(' '));
        command.args(["--http-addr", URL, "--admin-token-file", "manage.jwt"]);
        command
    }

    pub(super) fn example(&self) -> Terminal {
        let mut command = self.command(BACK_END, "python3-backend");
        command.args([&format!("{PAGES}/examples/backend.py"), "watch", URL]);
        Terminal::start(command)
    }

    /// Starts `watcher.js`, which goes through the proxies unless it runs `beside` an instance.
    pub(super) fn event_source(&self, kind: &str, beside: Option<u8>) -> Terminal {
        let mut command = self.command(beside.unwrap_or(BACK_END), "node");
        let url = beside.map_or(URL, |_| "http://127.0.0.1:9180");
        command.args(["watcher.js", kind, url, &self.token]);
        Terminal::start(command)
    }

    pub(super) fn has_stored(&self, game: &str) -> bool {
        let files = fs::read_dir(self.dir.path().join("results")).into_iter().flatten();
        files.map(Result::unwrap).any(|file| {
            file.file_name().to_str().unwrap().starts_with(&format!("{game}-"))
                && fs::read_to_string(file.path()).unwrap() == result()
        })
    }

    /// Sends one request to the nginx of one host. Returns the status and the body.
    pub(super) fn curl(&self, id: u8, path: &str, flags: &[&str]) -> (u16, String) {
        let mut curl = self.command(BACK_END, "curl");
        curl.args([
            "-s",
            "--cacert",
            "ca.pem",
            "-w",
            "%{http_code}",
            "--oauth2-bearer",
            &self.token,
        ]);
        let output = curl.args(flags).arg(format!("https://host{id}.test:9443{path}")).finish();
        let mut body = String::from_utf8(output.stdout).unwrap();
        (body.split_off(body.len() - 3).parse().unwrap(), body)
    }

    /// Writes a game's first state through the nginx of one host, and returns the status.
    pub(super) fn post_result(&self, id: u8, game: &str) -> u16 {
        let write = json!({"chain": game, "version": 0, "data": BASE64_STANDARD.encode(result())});
        self.curl(id, "/api/v1/room/state", &["--json", &write.to_string()]).0
    }
}

/// Returns a finished game's state of the largest size, which makes nginx buffer it in a file.
fn result() -> String {
    format!("{:16384}", r#"{"is_over": true}"#)
}

fn install_eventsource(dir: &Path) {
    for name in ["package.json", "package-lock.json", "watcher.js"] {
        fs::copy(format!("{ROOT}/tests/network/hosting/backend/{name}"), dir.join(name)).unwrap();
    }
    let [recipe] = blocks(&page("proto-docs/reference/back-end.md"), "js");
    fs::write(dir.join("recipe.js"), recipe).unwrap();
    let install = ["ci", "--ignore-scripts", "--no-audit", "--prefer-offline"];
    run_build_command(Command::new("npm").args(install).current_dir(dir));
}

fn enable_tokens(hosted: &Hosted, id: u8, keys: &str) {
    let [settings] = blocks(&page("proto-docs/build/tokens.md"), "toml");
    hosted.run(id, &format!("install -m 640 -g emnetchain -t /etc/emnetchain '{keys}'"));
    hosted.run(id, &format!("echo '{settings}' >> /etc/emnetchain/emnetchain.toml"));
    hosted.signal(id, "HUP");
    hosted.at(id, |instance| instance.expect_log("access_audience"));
}

fn start_nginx(hosted: &Hosted, id: u8) -> Terminal {
    let [recipe] = blocks(&page("deploy/back-end-proxy.md"), "nginx");
    let recipe = recipe
        .replace(&format!("server host{id}."), "server host1.")
        .replace("/etc/ssl/certs/ca-certificates.crt", "/etc/nginx/emnetchain/cert.pem");
    let main = "daemon off; master_process off; user root; pid nginx.pid; events {}";
    let text = format!("{main}\nhttp {{ access_log off;\n{recipe}}}");
    fs::write(hosted.home(id).join("nginx.conf"), text).unwrap();
    let host = hosted.net.host(id);
    host.nft("add rule inet firewall in tcp dport 9443 accept");
    let commands = "mkdir /var/lib/nginx
        install -D fullchain.pem /etc/nginx/emnetchain/cert.pem
        install -D privkey.pem /etc/nginx/emnetchain/key.pem
        exec /usr/sbin/nginx -e stderr -p $PWD -c nginx.conf";
    let nginx = crate::terminal::open_shell(host, &hosted.home(id), commands);
    eventually("nginx listens", || host.shell("ss -ltn").contains(":9443").then_some(()));
    nginx
}
