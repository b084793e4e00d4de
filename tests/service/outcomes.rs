//! Every command that changes a running service, against every way in which a request can fail
//! (`deploy/admin.md`, "Commands that change something").

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    process::{Command, Output},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{Finish as _, Service, free_address};

const UNKNOWN: &str = "the outcome is unknown";

/// The commands that make their change in a single request, which any instance can serve.
const CHANGES: [&str; 15] = [
    "chain create blue",
    "chain change blue --max 3",
    "chain delete blue",
    "chain drop blue",
    "chain remove blue n1",
    "chain set-state blue - --if-version 0",
    "chain close blue",
    "chain open blue",
    "chain ban blue eve",
    "chain unban blue eve",
    "cluster add 4=127.0.0.1:1",
    "cluster promote 4",
    "cluster remove 4",
    "cluster transfer-leader",
    "cluster upgrade",
];

fn all_changes() -> impl Iterator<Item = &'static str> {
    CHANGES.into_iter().chain(["cluster drain"])
}

fn response(status: u16, body: &str) -> String {
    format!("HTTP/1.1 {status} Status\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

fn error(status: u16) -> String {
    response(status, r#"{"error":"the reason"}"#)
}

fn done(text: &str) -> String {
    response(200, &json!({"done": text}).to_string())
}

/// An instance or a proxy with scripted responses.
struct Scripted {
    address: String,
    posts: Arc<AtomicUsize>,
}

impl Scripted {
    /// `respond` gets each request's first line.
    fn start(mut respond: impl FnMut(&str) -> String + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let posts = Arc::<AtomicUsize>::default();
        let counter = Arc::clone(&posts);
        thread::spawn(move || {
            for mut stream in listener.incoming().map(Result::unwrap) {
                // The command closes its other probe connections once one address has responded.
                let Ok(line) = read_request(&stream) else { continue };
                counter.fetch_add(line.starts_with("POST").into(), Ordering::SeqCst);
                drop(stream.write_all(respond(&line).as_bytes()));
            }
        });
        Self { address, posts }
    }

    /// A fake instance that gives this response to every change.
    fn answering(answer: String) -> Self {
        Self::start(move |line| if line.starts_with("POST") { answer.clone() } else { error(400) })
    }

    fn healthy() -> Self {
        Self::start(|line| match line {
            _ if line.starts_with("GET") => error(400),
            _ if line.contains("/state") => response(200, r#"{"version":7,"data":""}"#),
            _ => done("it is done"),
        })
    }

    fn proxy_of_stopped_instance() -> Self {
        Self::start(|_| response(502, "<html>"))
    }

    /// Returns the number of POST requests received since the last call.
    fn take_posts(&self) -> usize {
        self.posts.swap(0, Ordering::SeqCst)
    }
}

fn read_request(stream: &TcpStream) -> io::Result<String> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while reader.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    reader.read_exact(&mut vec![0; length.map_or_default(|it| it.parse().unwrap())])?;
    Ok(head.lines().next().unwrap_or_default().to_owned())
}

fn command(line: &str, addresses: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.args(line.split(' ')).args(["--http-addr", &addresses.join(",")]).env_clear();
    command
}

/// Runs a command that must exit with this code, and returns its standard error.
#[track_caller]
fn run(line: &str, addresses: &[&str], code: i32) -> String {
    let Output { status, stderr, .. } = command(line, addresses).finish();
    let said = String::from_utf8(stderr).unwrap();
    assert_eq!(status.code(), Some(code), "{line}: {said}");
    said
}

#[test]
fn a_change_without_a_definite_answer_is_reported_as_unknown_and_never_repeated() {
    let cut_off = done("it is done").replace("done\"}", "");
    let of_proxies = [200, 500, 502, 503, 504].map(|status| response(status, "<html>"));
    let others = [String::new(), cut_off, error(504), error(502), response(200, "{}")];
    for answer in of_proxies.into_iter().chain(others) {
        let instance = Scripted::answering(answer.clone());
        for line in all_changes() {
            let said = run(line, &[&instance.address], 69);
            assert!(said.contains(UNKNOWN), "{line} after {answer:?}: {said}");
            assert_eq!(instance.take_posts(), 1, "{line} after {answer:?}");
        }
        assert!(run("chain close blue", &[&*instance.address; 2], 69).contains(UNKNOWN));
        assert_eq!(instance.take_posts(), 1, "the second address is not tried after {answer:?}");
    }
}

#[test]
fn a_refused_change_is_reported_as_failed_and_not_retried() {
    for answer in [error(403), error(409), error(501), error(507), response(404, "<html>")] {
        let instance = Scripted::answering(answer);
        for line in CHANGES {
            assert!(!run(line, &[&*instance.address; 2], 69).contains(UNKNOWN), "{line}");
            assert_eq!(instance.take_posts(), 1, "{line}");
        }
    }
}

#[test]
fn a_change_is_not_sent_to_the_proxy_of_a_stopped_instance() {
    let proxy = Scripted::proxy_of_stopped_instance();
    for line in all_changes() {
        let said = run(line, &[&proxy.address], 69);
        assert!(said.contains("502") && !said.contains(UNKNOWN), "{line}: {said}");
    }
    assert_eq!(proxy.take_posts(), 0);
}

#[test]
fn every_change_skips_instances_that_are_down_or_not_ready() {
    let (closed, proxy) = (free_address().to_string(), Scripted::proxy_of_stopped_instance());
    let (unready, healthy) = (Scripted::answering(error(503)), Scripted::healthy());
    let all = [&*closed, &proxy.address, &unready.address, &healthy.address];
    for line in CHANGES {
        run(line, &all, 0);
        assert_eq!((proxy.take_posts(), healthy.take_posts()), (0, 1), "{line}");
        let said = run(line, &all[..3], 69);
        assert!(said.contains("the reason") && !said.contains(UNKNOWN), "{line}: {said}");
    }
    for line in ["cluster drain", "health"] {
        assert!(run(line, &all, 2).contains("one instance"), "{line}");
    }
}

#[test]
fn commands_skip_addresses_that_hang_or_fail_to_reach_a_live_one() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(&dir.path().join("data"), &[]);
    service.wait_ready();
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = Scripted::proxy_of_stopped_instance();
    let [hangs, live] =
        [frozen.local_addr().unwrap(), service.address("HTTP")].map(|it| it.to_string());
    let backup = format!("backup {}", dir.path().join("backup").display());
    for line in ["chain close blue", "chain members blue", "cluster status", &backup] {
        assert_eq!(run(line, &[&hangs, &proxy.address, &live], 0), "");
    }
    assert!(service.get("/api/v1/room?chain=blue").1.contains(r#""closed":true"#));
}

#[test]
#[ignore = "needs Linux"]
fn a_failure_after_a_successful_change_is_not_reported_as_a_refusal() {
    let healthy = Scripted::healthy();
    for line in all_changes() {
        let full = File::options().write(true).open("/dev/full").unwrap();
        let output = command(line, &[&healthy.address]).stdout(full).output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(74) && said.contains("change was made"), "{said}");
    }
    // After adding the instance, the command reads the status, which this fake instance refuses.
    let adding = Scripted::answering(done("start it with an empty data directory"));
    assert!(run("cluster add 4=127.0.0.1:1", &[&adding.address], 0).contains("was added"));
}

#[test]
fn cluster_replace_on_timeout_reports_an_earlier_attempts_unknown_outcome() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    service.wait_ready();
    let status: Value = service.get("/status").1.parse().unwrap();
    let mut promotions = [error(504)].into_iter();
    let instance = Scripted::start(move |line| match line {
        _ if line.starts_with("GET") => response(200, &status.to_string()),
        _ if line.contains("/add") => done("added"),
        _ => promotions.next().unwrap_or_else(|| error(503)),
    });
    for is_in_doubt in [true, false] {
        let said = run("cluster replace 2=127.0.0.1:1 --timeout 1s", &[&instance.address], 69);
        assert!(said.contains("the replacement is incomplete"), "{said}");
        assert_eq!(said.contains(UNKNOWN), is_in_doubt, "{said}");
    }
}
