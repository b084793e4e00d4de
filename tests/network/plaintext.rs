//! Without TLS, a token goes only to private addresses, unless the URL has `?insecure`. One
//! instance has a public and a private address, and a capture shows what leaves the client's site.

use std::process::Command;

use emnetchain_client::{
    client::{Node as RustNode, RoomError},
    with_secret_room,
};
use serde_json::json;
use tempfile::TempDir;

use crate::{
    links::{node::Node, proxy::MockProxy},
    program,
    support::{
        Finish as _,
        backend::{keys_file, sign},
        net::{Access, Capture, Host, Net},
        proofs::{self_signed, write_token},
        python::wheel_python,
    },
    terminal::Terminal,
    web::{
        browser::{Browser, SITE},
        project::Project,
    },
};

const SERVER: u8 = 1;
const CLIENT: u8 = 2;
const PUBLIC: &str = "198.18.1.2";
const PRIVATE: &str = "10.9.0.1";
const ADMIN_TOKEN: &str = "a word that operators know";
const REFUSAL: &str = "is not sent without TLS";

struct Rig {
    _service: Terminal,
    net: Net,
    dir: TempDir,
    token: String,
}

impl Rig {
    fn new() -> Self {
        let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
        net.add(SERVER, Access::Public).shell(&format!("ip addr add {PRIVATE} dev lo"));
        net.add(CLIENT, Access::Public);
        net.name(&[SERVER]);
        let route = Command::new("ip").args(["route", "add", PRIVATE, "via", PUBLIC]).finish();
        assert!(route.status.success());
        let hosts = dir.path().join("hosts").display().to_string();
        let script =
            format!("echo {PRIVATE} inside.test >{hosts}; mount --bind {hosts} /etc/hosts");
        net.host(CLIENT).shell(&script);
        let token = sign(json!({"chain": "blue", "sub": "ada"}));
        let tls = self_signed(["chain.test".to_owned()]);
        let (cert, key) = (tls.cert.pem(), tls.signing_key.serialize_pem());
        let files = [("jwt", &*token), ("admin", ADMIN_TOKEN), ("cert", &cert), ("key", &key)];
        files.into_iter().for_each(|(name, text)| write_token(&dir.path().join(name), text));
        let line = format!(
            "EMNetChain --chain-addr 0.0.0.0:8081 --dis-addr 0.0.0.0:8080 --data-dir data \
             --http-addr 0.0.0.0:9180 --admin-token-file admin --client-servers {PUBLIC} \
             --client-tls-cert cert --client-tls-key key --web-origins '*' \
             --access-tokens optional --access-keys-file {}",
            keys_file(dir.path())
        );
        let service = crate::terminal::open_shell(net.host(SERVER), dir.path(), &line);
        service.expect("HTTP Server listening");
        Self { _service: service, net, dir, token }
    }

    fn client(&self) -> &Host {
        self.net.host(CLIENT)
    }

    fn capture(&self) -> Capture {
        self.net.capture(CLIENT)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.client().command("env");
        command.arg("-C").arg(self.dir.path()).arg(program()).args(line.split(' '));
        command
    }

    fn run(&self, line: &str) -> Terminal {
        Terminal::start(self.command(line))
    }

    fn node(&self, url: &str, proxy: Option<&MockProxy>) -> Node {
        let mut command = self.command(&format!("node {url} --json --access-token-file jwt"));
        command.envs(proxy.map(|proxy| ("HTTPS_PROXY", proxy.url())));
        Node::start_as(|_| command)
    }

    fn block(&self, address: &str) {
        self.client().nft(&format!(
            "table ip blocked {{ chain out {{
                 type filter hook output priority 0
                 ip daddr {address} tcp dport 8081 reject with tcp reset
             }}; }}"
        ));
    }
}

fn expect_trouble(node: &mut Node, host: &str) {
    let words = format!("{REFUSAL} to {host}");
    let found = node.wait_for(|it| it["trouble"].as_str().is_some_and(|it| it.contains(&words)));
    assert!(found.is_some(), "{}", node.terminal.output());
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn commands_send_no_token_to_a_public_address() {
    let rig = Rig::new();
    let capture = rig.capture();
    for host in [PUBLIC, "chain.test"] {
        for (code, line) in [
            (2, format!("node {host}/blue --token-file admin")),
            (2, format!("node {host}/blue --access-token-file jwt")),
            (2, format!("receive {host}/blue inbox --access-token-file jwt")),
            (69, format!("doctor {host}/blue --join --access-token-file jwt")),
        ] {
            rig.run(&line).exits(code, &[REFUSAL, "?insecure"]);
        }
    }
    for command in ["cluster status", "room watch"] {
        let line = format!("{command} --http-addr {PUBLIC}:9180 --admin-token-file admin");
        rig.run(&line).exits(2, &[REFUSAL, "https://", "?insecure"]);
    }
    rig.node("emnets://chain.test/blue --ca cert", None).wait_joined().unwrap();
    assert!(!capture.contains(&rig.token) && !capture.contains(ADMIN_TOKEN));

    for (host, query) in [(PRIVATE, ""), ("inside.test", ""), ("chain.test", "?insecure")] {
        rig.node(&format!("{host}/blue{query}"), None).wait_joined().unwrap();
        let doctor = format!("doctor {host}/blue{query} --join --access-token-file jwt");
        rig.run(&doctor).expect("ready, joined in");
        let flags = format!("--http-addr {host}:9180{query} --admin-token-file admin");
        rig.run(&format!("cluster status {flags}")).succeed();
    }
    assert!(capture.contains(&rig.token) && capture.contains(ADMIN_TOKEN));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_token_does_not_follow_the_service_to_a_public_address() {
    let rig = Rig::new();
    let mut node = rig.node(&format!("{PRIVATE}/blue"), None);
    node.wait_joined().unwrap();
    rig.block(PRIVATE);
    let capture = rig.capture();
    expect_trouble(&mut node, PUBLIC);
    assert!(!capture.contains(&rig.token));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_tunnel_carries_a_token_only_if_the_proxy_and_the_service_are_private() {
    let rig = Rig::new();
    let (server, capture) = (rig.net.host(SERVER), rig.capture());
    let [public, private] = [PUBLIC, PRIVATE]
        .map(|ip| MockProxy::start_at(server, ip.parse().unwrap(), rig.net.ip(SERVER), true));
    rig.block(&format!("{{ {PRIVATE}, {PUBLIC} }}"));
    expect_trouble(&mut rig.node(&format!("{PRIVATE}/blue"), Some(&public)), PUBLIC);
    // Only the proxy knows the second name.
    for host in ["chain.test", "outside.test"] {
        rig.node(&format!("{host}/blue"), Some(&private)).terminal.exits(2, &[REFUSAL]);
    }
    let mut doctor = rig.command(&format!("doctor {PRIVATE}/blue --join --access-token-file jwt"));
    Terminal::spawn(doctor.env("HTTPS_PROXY", public.url())).expect(REFUSAL);
    assert!(!capture.contains(&rig.token));
    rig.node(&format!("{PRIVATE}/blue"), Some(&private)).wait_joined().unwrap();
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_later_token_and_a_secret_name_are_protected_too() {
    let rig = Rig::new();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let calls = async {
        for (host, query, is_sent) in
            [(PUBLIC, "", false), (PUBLIC, "?insecure", true), (PRIVATE, "", true)]
        {
            let builder = RustNode::builder(&format!("{host}/blue{query}"));
            let node = builder.clone().join().await.unwrap();
            let expected = if is_sent { Ok(()) } else { Err(RoomError::NeedsTls) };
            assert_eq!(node.set_access_token(&rig.token).await, expected, "{host}{query}");
            node.joined().await.unwrap();
            match with_secret_room(builder).join().await {
                Ok(node) => assert!(is_sent && node.joined().await.is_ok()),
                Err(error) => assert!(!is_sent && error.to_string().contains("secret name is not")),
            }
        }
    };
    rig.client().within(|| runtime.block_on(calls));
}

const PYTHON: &str = r#"
import sys, unittest, emnetchain as em
token, check = sys.argv[1], unittest.TestCase()
for option in ["token", "access_token"]:
    with check.assertRaisesRegex(ValueError, "not sent without TLS.*emnets://.*insecure"):
        em.BlockingNode("emnet://chain.test/blue", **{option: token}).start()
with em.BlockingNode("emnet://chain.test/blue") as node:
    with check.assertRaises(em.RoomError) as raised:
        node.set_access_token(token)
    assert raised.exception.reason == "needs_tls"
with em.BlockingNode("emnet://chain.test/blue?insecure", access_token=token) as node:
    node.joined()
"#;

#[test]
#[ignore = "needs root, nft, dnsmasq, maturin"]
fn python_sends_no_token_to_a_public_address() {
    let (python, rig) = (wheel_python(), Rig::new());
    Terminal::spawn(rig.client().command(python).args(["-Ic", PYTHON, &rig.token])).succeed();
}

/// Returns what becomes of each use of a token.
const JAVASCRIPT: &str = r#"async (accessToken) => {
    const advice = /not sent without TLS.*wss:.*insecure/;
    const why = (error) => `${error.code} ${advice.test(error.message)}`;
    const leave = (node) => node.leave().then(() => "ok");
    const outcome = (url, options) => join(url, options).then(leave, why);
    const node = await join("ws://chain.test:8081/blue");
    const later = await node.setAccessToken(accessToken).catch(why);
    await node.leave();
    return [
        later,
        await outcome("ws://chain.test:8081/blue", { token: accessToken }),
        await outcome("ws://198.18.1.2:8081/blue", { accessToken }),
        await outcome("ws://chain.test:8081?insecure", { room: "blue", accessToken }),
        await outcome("ws://10.9.0.1:8081/blue", { accessToken }),
    ].join();
}"#;

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn javascript_sends_no_token_to_a_public_address() {
    let (project, rig) = (Project::new(""), Rig::new());
    let call = format!("({JAVASCRIPT})('{}')", rig.token);
    let expected = "needs_tls true,invalid true,invalid true,ok,ok";
    // Unlike a page, Node.js can find out that a name is private.
    let program = format!(
        "import {{ join }} from 'emnetchain'; console.log(await {call});
         await (await join('ws://inside.test:8081/blue', {{ accessToken: '{}' }})).leave();",
        rig.token
    );
    project.write("bot.js", &program);
    assert_eq!(project.start(rig.client(), "node bot.js").succeed().output().trim(), expected);
    let browser = Browser::start(rig.client());
    assert_eq!(browser.open(&format!("{SITE}/test/")).run(&call), expected);
}
