//! Runs `EMNetChain node`, the Rust client and the manual's Rust example as neighbours in one
//! chain, against a real service.

#![expect(clippy::print_stderr, reason = "a test that fails shows what its nodes read")]

mod addresses;
#[cfg(all(target_os = "linux", feature = "extra-tests"))]
mod broken_sockets;
mod crash;
mod delivery;
mod log;
#[cfg(feature = "extra-tests")]
mod long;
mod members;
mod messaging;
#[cfg(feature = "extra-tests")]
mod network;
mod owed;
mod queues;
mod room_defaults;
mod room_option;
mod rooms;
mod seats;
mod tokens;
mod verified;

use std::{
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::{ChildStdin, Command, Stdio},
    sync::{Arc, Mutex},
    thread,
};

use emnetchain::client::{Scheme, ServiceUrl};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::{
    Finish as _, Service,
    cluster::Cluster,
    eventually, free_address,
    operator::run,
    process::{ChildGuard, signal},
    proofs::{make_certificate, write_token},
    python::PAGES,
};

/// The Rust program of `proto-docs/build/rust.md`.
#[allow(clippy::print_stdout, clippy::wildcard_enum_match_arm, reason = "it is a user's program")]
mod greet {
    include!("../../../proto-docs/clients/examples/greet.rs");

    pub(super) fn run() -> ! {
        let result = main().inspect_err(|error| eprintln!("{error}"));
        std::process::exit(result.is_err().into())
    }
}

/// A node's process. The test writes to its standard input and collects its output lines.
struct Node {
    child: ChildGuard,
    stdin: ChildStdin,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Node {
    fn start(mut command: Command) -> Self {
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = piped.spawn().expect("it can be started");
        let stdin = child.stdin.take().expect("piped");
        let stdout = BufReader::new(child.stdout.take().expect("piped"));
        let lines = Arc::new(Mutex::new(Vec::new()));
        let heard = Arc::clone(&lines);
        thread::spawn(move || {
            stdout.lines().map_while(Result::ok).for_each(|line| heard.lock().unwrap().push(line));
        });
        Self { child: ChildGuard(child), stdin, lines }
    }

    fn command(url: &str, words: &[&str]) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
        command.args(["node", url]).args(words);
        Self::start(command)
    }

    /// `EMNetChain node --stdin`, which prints its links only with `--details`.
    fn chat_with_links(url: &str, name: &str) -> Self {
        Self::command(url, &["--stdin", "--details", "--name", name])
    }

    fn types(&mut self, line: &str) {
        writeln!(self.stdin, "{line}").expect("it reads");
    }

    /// Waits for an output line that contains `part`, and returns the line.
    fn hears(&self, part: &str) -> String {
        eventually(&format!("a node hears {part:?}"), || {
            self.lines.lock().unwrap().iter().find(|line| line.contains(part)).cloned()
        })
    }

    fn signal(&self, name: &str) {
        signal(&self.child, name);
    }

    /// Sends SIGTERM, and expects a successful exit.
    fn leave(&mut self) {
        self.signal("TERM");
        let ended = eventually("it leaves", || self.child.try_wait().unwrap());
        assert!(ended.success(), "{ended}");
    }

    fn kill(&mut self) {
        self.child.kill().expect("it runs");
        self.child.wait().expect("it can be waited for");
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("--- a node read\n{}", self.lines.lock().unwrap().join("\n"));
        }
    }
}

fn all_hear<const N: usize>(nodes: [&Node; N], line: &str) {
    for node in nodes {
        node.hears(line);
    }
}

/// Starts an instance at the given addresses, so that clients can find it again after a restart.
fn instance(dir: &Path, [chain, dis]: [&str; 2]) -> Service {
    Service::try_start_at([chain, dis, "127.0.0.1:0"], &[], dir, Vec::new())
        .unwrap_or_else(|(status, log)| panic!("it ended with {status}:\n{log}"))
}

#[test]
fn dropping_a_chain_ends_its_nodes_with_the_reason() {
    let dir = TempDir::new().unwrap();
    let service = instance(dir.path(), ["127.0.0.1:0"; 2]);
    let url = format!("emnet://{}/blue", service.chain());
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.args(["node", &url]).stderr(Stdio::piped());
    let mut node = Node::start(command);
    node.hears("knows this node");
    let (dropped, output) = run(&service, &["chain", "drop", "blue"]);
    assert_eq!(dropped, 0, "{output}");
    let status = eventually("it exits", || node.child.try_wait().unwrap());
    let stderr = std::io::read_to_string(node.child.stderr.take().unwrap()).unwrap();
    assert!(stderr.contains("CHAIN_DROPPED") && stderr.contains("operator"), "{stderr}");
    assert_eq!(status.code(), Some(69));
}

#[test]
fn a_chat_goes_on_while_nodes_and_the_service_are_killed() {
    let dir = TempDir::new().unwrap();
    let [chain, dis] = [free_address(), free_address()].map(|address| address.to_string());
    let mut service = instance(dir.path(), [&chain, &dis]);
    let url = format!("emnet://{chain}?dis={dis}");

    let mut ada = Node::chat_with_links(&url, "ada");
    eventually("ada has joined", || (service.metric("emnetchain_clients") > 0.0).then_some(()));
    let bob = Node::chat_with_links(&url, "bob");
    bob.hears("tail");
    let mut eve = Node::chat_with_links(&url, "eve");
    eve.hears("tail");
    let mut dan = Node::chat_with_links(&url, "dan");
    dan.hears("tail");

    ada.types("all here?");
    all_hear([&bob, &eve, &dan], "ada: all here?");

    // With the service killed, only the links between the nodes can carry the next message.
    service.kill();
    dan.types("the service is gone");
    all_hear([&ada, &bob, &eve], "dan: the service is gone");

    eve.kill();
    let service = instance(dir.path(), [&chain, &dis]);
    ada.types("eve is gone");
    all_hear([&bob, &dan], "ada: eve is gone");

    let fay = Node::command(&url, &["--json"]);
    fay.hears("up");
    dan.types("welcome, fay");
    all_hear([&ada, &bob, &fay], "dan: welcome, fay");
    drop(service);
}

#[test]
fn a_chat_says_who_joins_and_leaves_instead_of_its_links() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    // The URL that the service prints for web pages.
    let url = format!("ws://{}", service.chain());
    let mut ada = Node::command(&format!("{url}/blue"), &["--stdin", "--name", "ada"]);
    ada.hears("* ada is the host (n");
    let mut bob = Node::command(&url, &["--room", "blue", "--stdin", "--name", "bob"]);
    bob.hears("* ada is here (n");
    let id = bob.hears("knows this node").rsplit(' ').next().unwrap().to_owned();
    bob.hears(&format!("* you joined as bob ({id})"));
    ada.types("hello");
    bob.hears("ada: hello");
    bob.leave();
    ada.hears("* bob left");
    let lines = ada.lines.lock().unwrap().clone();
    assert_eq!(lines[3..], [format!("* bob joined ({id})"), format!("* bob left ({id})")]);
}

#[test]
fn a_chat_prints_its_links_if_the_member_list_is_off() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &["--member-list", "off"]);
    let url = service.chain().to_string();
    let ada = Node::command(&url, &["--stdin"]);
    ada.hears("list");
    let mut bob = Node::command(&url, &[]);
    ada.hears("* head linked with");
    bob.hears("* tail linked with");
    bob.leave();
    ada.hears("* head lost its neighbour");
}

#[test]
fn a_chat_in_json_has_member_events_only_on_request() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let url = service.chain().to_string();
    let script = Node::command(&url, &["--stdin", "--json"]);
    let mut bob = Node::command(&url, &["--stdin", "--name", "bob"]);
    script.hears(r#""event":"up""#);
    bob.types("hello");
    script.hears("bob: hello");
    assert!(!script.lines.lock().unwrap().concat().contains(r#""event":"joined""#));
}

#[test]
fn neighbours_relink_without_a_timeout_when_a_node_leaves() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let url = service.chain().to_string();
    let first = Node::command(&url, &["--name", "first"]);
    first.hears("knows this node");
    let mut middle = Node::command(&url, &["--name", "middle"]);
    middle.hears("tail linked");
    let mut last = Node::chat_with_links(&url, "last");
    last.hears("tail linked");
    middle.leave();
    last.types("still here");
    first.hears("last: still here");
    for node in [&first, &last] {
        let lines = node.lines.lock().unwrap().join("\n");
        assert!(!lines.contains("does not answer"), "{lines}");
    }
}

#[test]
fn a_node_goes_to_another_instance_and_is_itself_after_its_own_restart() {
    let dir = TempDir::new().unwrap();
    let chains = [(); 3].map(|()| free_address().to_string());
    let mut cluster = Cluster::new(&["--client-servers", &chains.join(",")]);
    for id in cluster.ids() {
        cluster.start_at(id, &chains[id - 1]);
    }
    cluster.wait_ready();
    let urls = chains.map(|chain| format!("emnet://{chain}/blue"));
    let secret = dir.path().join("secret").display().to_string();
    let start_bob =
        |url: &str| Node::command(url, &["--json", "--name", "bob", "--secret-file", &secret]);
    let id_of = |node: &Node| {
        let known: Value = serde_json::from_str(&node.hears(r#""id":"n"#)).unwrap();
        known["id"].as_str().unwrap().to_owned()
    };

    let mut ada = Node::chat_with_links(&urls[0], "ada");
    ada.hears("knows this node");
    let mut bob = start_bob(&urls[0]);
    let id = id_of(&bob);
    ada.hears("head linked with bob");
    let mut dan = Node::chat_with_links(&urls[0], "dan");
    dan.hears("tail");

    // The tip (dan) learns of the newcomer only if its session has moved to another instance.
    cluster.kill(1);
    let eve = Node::chat_with_links(&urls[1], "eve");
    eve.hears("tail linked with dan");
    ada.types("the first instance is gone");
    all_hear([&bob, &dan, &eve], "ada: the first instance is gone");

    bob.kill();
    let bob = start_bob(&urls[2]);
    assert_eq!(id_of(&bob), id);
    bob.hears(r#""event":"up""#);
    dan.types("welcome back");
    all_hear([&ada, &bob, &eve], "dan: welcome back");
}

#[test]
fn a_wrong_port_is_told_with_the_right_one() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    for (port, why) in [
        (free_address(), "see that the service runs there: the URL names the port of -chain-addr"),
        (service.address("HTTP"), "is no chain server: the URL names the port of -chain-addr"),
    ] {
        Node::chat_with_links(&port.to_string(), "bob").hears(why);
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    let output = command.args(["node", &service.repair().to_string()]).finish();
    assert_eq!(output.status.code(), Some(69));
    let told = String::from_utf8(output.stderr).unwrap();
    assert!(told.contains("this is the repair server; say CONNECT to the chain server"), "{told}");
}

/// Starts a service with TLS for clients. Returns it and its certificate and key paths.
fn secure_service(dir: &Path) -> (Service, [String; 2]) {
    let [certificate, key] = make_certificate(dir).map(|path| path.display().to_string());
    let flags = ["--client-tls-cert", &certificate, "--client-tls-key", &key];
    (Service::start(&dir.join("data"), &flags), [certificate, key])
}

#[test]
fn nodes_prove_themselves_and_so_does_the_service() {
    let dir = TempDir::new().unwrap();
    let (service, [certificate, _]) = secure_service(dir.path());
    let token = dir.path().join("token").display().to_string();
    write_token(token.as_ref(), "open-sesame");
    let (code, said) =
        run(&service, &["chain", "create", "blue", "--token-file", &token, "--max", "2"]);
    assert_eq!(code, 0, "{said}");
    let port = service.chain().port();
    let url = format!("emnets://localhost:{port}/blue");
    // Save the certificate as a Windows editor would: with a byte order mark and CRLF line endings.
    let pem = std::fs::read_to_string(&certificate).unwrap().replace('\n', "\r\n");
    let certificate = format!("{certificate}.txt");
    std::fs::write(&certificate, format!("\u{feff}{pem}")).unwrap();
    let proofs = ["--token-file", &token, "--ca", &certificate];

    let mut ada = Node::command(&url, &[&proofs[..], &["--stdin", "--name", "ada"]].concat());
    ada.hears("knows this node");
    let bob = Node::command(&url, &[&proofs[..], &["--stdin", "--name", "bob"]].concat());
    ada.hears("bob joined");
    ada.types("open");
    bob.hears("ada: open");

    let chain_is_full = "the chain has as many clients as it may; try again when one has left";
    Node::command(&url, &proofs).hears(chain_is_full);
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    let output = command.args(["node", &url, "--ca", &certificate]).finish();
    let told = String::from_utf8(output.stderr).unwrap();
    assert!(
        output.status.code() == Some(69) && told.contains("token is wrong or missing"),
        "{told}"
    );
}

#[test]
fn a_service_that_proves_nothing_is_told_with_the_way_out() {
    let dir = TempDir::new().unwrap();
    let (service, [certificate, key]) = secure_service(dir.path());
    let bare = Service::start(&dir.path().join("bare"), &[]);
    let other = dir.path().join("other");
    std::fs::create_dir(&other).unwrap();
    let [other, _] = make_certificate(&other).map(|path| path.display().to_string());
    let at = |host: &str, service: &Service| format!("emnets://{host}:{}", service.chain().port());
    let http = format!("emnets://localhost:{}", service.address("HTTP").port());
    for (url, ca, why) in [
        (at("127.0.0.1", &service), &certificate, "write the URL with a name that"),
        (at("localhost", &service), &other, "give its certificate as `ca`"),
        (at("localhost", &bare), &certificate, "does not answer in TLS"),
        (http, &certificate, "see that the URL names the port of -chain-addr"),
    ] {
        Node::command(&url, &["--ca", ca]).hears(why);
    }
    for (url, ca, why) in [
        ("emnets://localhost", &key, "there is no certificate in it"),
        ("emnet://localhost", &certificate, "`ca` is for a URL that begins with emnets://"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
        let output = command.args(["node", url, "--ca", ca]).finish();
        let told = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(2) && told.contains(why), "{told}");
    }
}

#[test]
fn piped_lines_are_delivered_although_stdin_closes_at_once() {
    let dir = TempDir::new().unwrap();
    let [chain, dis] = [free_address(), free_address()].map(|address| address.to_string());
    let service = instance(dir.path(), [&chain, &dis]);
    let url = format!("emnet://{chain}?dis={dis}");
    let ada = Node::command(&url, &["--stdin", "--name", "ada"]);
    eventually("ada has joined", || (service.metric("emnetchain_clients") > 0.0).then_some(()));

    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.args(["node", &url, "--stdin", "--name", "script"]).stdout(Stdio::null());
    let mut script = command.stdin(Stdio::piped()).spawn().unwrap();
    script.stdin.take().unwrap().write_all(b"first\nhello\n").unwrap();
    ada.hears("script: first");
    ada.hears("script: hello");
    let ended = eventually("it ends", || script.try_wait().unwrap());
    assert!(ended.success(), "{ended}");
}

#[test]
fn the_pass_flag_measures_a_round_trip_to_both_chain_ends() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let url = format!("{}?dis={}", service.chain(), service.repair());
    let first = Node::command(&url, &[]);
    eventually("it has joined", || (service.metric("emnetchain_clients") > 0.0).then_some(()));
    let middle = Node::command(&url, &["--pass", "--json"]);
    middle.hears("up");
    let last = Node::command(&url, &[]);
    last.hears("tail linked");
    let round: Value = serde_json::from_str(&middle.hears(r#""nodes":3"#)).unwrap();
    assert!(round["ms"].as_f64().unwrap() > 0.0, "{round}");
    drop(first);
}

#[test]
fn the_manual_quotes_the_greet_examples_in_full() {
    for (page, language, program) in
        [("../build/rust.md", "rust", "greet.rs"), ("native/README.md", "python", "greet.py")]
    {
        let page = std::fs::read_to_string(format!("{PAGES}/{page}")).unwrap();
        let text = std::fs::read_to_string(format!("{PAGES}/examples/{program}")).unwrap();
        assert!(page.contains(&format!("```{language}\n{text}```\n")), "{program} is another one");
        assert!(text.lines().count() <= 20, "{program} has more than 20 lines");
    }
}

/// Returns a command that reruns the next test, which runs `greet.rs` if it is given a URL.
fn greet_rs(url: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    let (_crate, module) = module_path!().split_once("::").unwrap();
    let test = format!("{module}::greet_rs_names_the_sender_and_fails_when_refused");
    // The test harness treats the URL as a name filter that matches no test.
    command.args([url, &test, "--exact", "--nocapture"]);
    command
}

#[test]
fn greet_rs_names_the_sender_and_fails_when_refused() {
    if std::env::args().nth(1).is_some_and(|first| first.starts_with("emnet://")) {
        greet::run();
    }
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let url = format!("emnet://{}", service.chain());
    let nodes = [(); 2].map(|()| Node::start(greet_rs(&url)));
    assert!(nodes.iter().all(|node| node.hears(r#": "hello, you""#).starts_with('n')));

    let refused = greet_rs(&format!("emnet://{}", service.repair())).finish();
    let stderr = String::from_utf8(refused.stderr).unwrap();
    assert!(!refused.status.success() && stderr.contains("BAD_MESSAGE"), "{stderr}");
}

#[test]
fn urls_are_parsed_as_the_shared_vectors_say() {
    let vectors = std::fs::read_to_string(format!("{PAGES}/url-vectors.json")).unwrap();
    let vectors: Value = serde_json::from_str(&vectors).unwrap();
    let [valid, invalid] = ["valid", "invalid"].map(|key| vectors[key].as_array().unwrap());
    assert!(!valid.is_empty() && !invalid.is_empty());
    let parse = |vector: &Value| vector["url"].as_str().unwrap().parse::<ServiceUrl>();
    for vector in valid {
        let url = parse(vector).unwrap();
        let scheme = match url.scheme {
            Scheme::Plain => "emnet",
            Scheme::Secure => "emnets",
        };
        assert!(vector["scheme"] == scheme && vector["name"] == url.name, "{vector}");
        for (key, address) in [("chain", url.chain), ("udp", url.udp)] {
            assert_eq!(vector[key], address.to_string().to_lowercase(), "{vector}");
        }
    }
    for vector in invalid {
        let error = parse(vector).unwrap_err();
        let text = error.to_string();
        let (fault, _example) = text.split_once("; write it").unwrap();
        assert!(fault.contains(vector["error"].as_str().unwrap()), "{vector}: {error}");
        assert!(!format!("{error} {error:?}").contains("s3cret"), "{error}");
    }
}

/// Limits the dependencies of a program that enables only the `client` feature.
#[test]
fn the_client_feature_needs_few_crates() {
    let mut command = Command::new(env!("CARGO"));
    command.args([
        "tree",
        "--package=EMNetChain",
        "--locked",
        "--offline",
        "--no-default-features",
        "--features",
        "client",
    ]);
    command.args(["--edges", "normal,build", "--prefix", "none", "--format", "{p}"]);
    let output = command.current_dir(env!("CARGO_MANIFEST_DIR")).finish();
    let text = String::from_utf8(output.stdout).unwrap();
    let mut packages: Vec<&str> = text.lines().filter_map(|line| line.split(' ').next()).collect();
    packages.sort_unstable();
    packages.dedup();
    assert!(packages.contains(&"tokio"), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(packages.len() <= 135, "{}: {packages:?}", packages.len());
    for unwanted in
        ["axum", "clap", "cmake", "dimpl", "openraft", "prometheus", "sled", "tracing-subscriber"]
    {
        assert!(!packages.contains(&unwanted), "{unwanted}");
    }
}
