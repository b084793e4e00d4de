//! Replays `proto-docs/transcripts/*.txt`, byte for byte, against the real service and against the
//! plain JSON example. `proto-docs/protocol/conformance.md` explains how to test third-party
//! servers and clients with the same transcripts.

mod client_under_test;
mod other_servers;
mod replay;
mod stage;
mod transcript;

use std::{
    collections::BTreeMap,
    env, fs,
    io::{self, Write as _},
    net::SocketAddr,
    path::Path,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use other_servers::Elsewhere;
use replay::{Host, replay};
use tempfile::{NamedTempFile, TempDir};
use transcript::{Script, Server};

use crate::support::{Service, privileged::require, python::PLAIN_EXAMPLE};

/// How many transcripts run concurrently. They spend most of their time waiting.
const AT_ONE_TIME: usize = 8;

/// Returns the shell command that runs a copy of the plain JSON example.
fn example(path: &str) -> String {
    format!("python3 -IB '{path}' {{chain}} {{repair}} {{udp}}")
}

#[test]
fn a_server_holds_each_transcript() {
    let scripts = chosen_scripts();
    let faults = match Elsewhere::new(env::var("CONFORMANCE_SERVER").ok()) {
        Some(elsewhere) => elsewhere.replay_all(&scripts),
        None => all_at_once(&scripts, |(name, script)| {
            replay_here(script).map_err(|fault| format!("{name}: {fault}"))
        }),
    };
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
#[ignore = "needs python3"]
fn a_client_plays_its_part_of_each_transcript() {
    let client = env::var("CONFORMANCE_CLIENT").unwrap_or_else(|_| {
        require(&["python3"]);
        example(PLAIN_EXAMPLE)
    });
    let scripts = chosen_scripts();
    let mut plays = Vec::new();
    for (name, script) in &scripts {
        plays.extend(script.parts.iter().map(|part| (name, script, part)));
    }
    assert!(!plays.is_empty(), "no client has a part in these transcripts");
    let faults = all_at_once(&plays, |(name, script, part)| {
        let outcome = client_under_test::play(script, part, &client);
        let name = format!("{name}, as {}", part[0]);
        tell(&format!("{name}: {}", if outcome.is_ok() { "holds" } else { "DIFFERS" }));
        outcome.map_err(|fault| format!("{name}: {fault}"))
    });
    tell(&format!("{} hold, {} differ", plays.len() - faults.len(), faults.len()));
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

/// Prints progress if a `CONFORMANCE_` variable is set. It writes to stderr directly, because the
/// test harness would capture `eprintln`.
fn tell(line: &str) {
    if env::vars_os().any(|(name, _)| name.to_string_lossy().starts_with("CONFORMANCE_")) {
        // Ignore errors, because the reader may have closed the pipe.
        let _ = writeln!(io::stderr(), "{line}");
    }
}

/// A passing replay is meaningful only if the replay can detect mismatches.
#[test]
fn a_replay_detects_each_mismatch_with_the_transcript() {
    const ASK: &str = "open a emnet\na > {}\na half-close\n";
    const ANSWER: &str = "a < {\"msg\":\"FAILED\"}";
    let wrong = [
        (format!("{ASK}a < {{\"msg\":\"FAiLED\"}}\\n"), "line 4: expected"),
        (format!("{ASK}{ANSWER}\\n\\n"), "line 4: the connection was closed"),
        (format!("{ASK}{ANSWER}\na < FIN"), "line 5: expected the end"),
        (format!("{ASK}{ANSWER}\na silence"), "line 5: a: expected silence, not \\n"),
        (format!("open b emnet\n{ASK}b a silence"), "line 5: a: expected silence"),
        (format!("{ASK}{ANSWER}\\n\na silence"), "line 5: a: the connection was closed"),
        (format!("{ASK}{ANSWER}"), "at the end: a: was told more"),
        (format!("{ASK}a < \\<n>"), "line 4: expected digits"),
        (format!("{ASK}open a emnet"), "line 4: a is open already"),
        ("open u udp\nu > ping\nu < 127.0.0.1:1\\x20".to_owned(), "line 3: expected"),
        ("open u udp\nu > ping\nu < 127.0.0.1".to_owned(), "line 3: the datagram goes on"),
        ("open u udp\nu > ping\nu < \\<u>\\x20".to_owned(), "line 3: the datagram ends"),
        ("a > who".to_owned(), "line 1: a is not open"),
    ];
    let dir = TempDir::new().unwrap();
    let mut here = Here::start(dir.path(), &[]);
    for (text, why) in wrong {
        let found = replay(&Script::parse(&text).unwrap(), &mut here).expect_err(&text);
        assert!(found.contains(why), "{why} is not in {found}\n{text}");
    }
}

#[test]
fn a_malformed_transcript_is_rejected() {
    let wrong = [
        ("wait clients", "line 1: not understood"),
        ("open a chain\na > \\y", "line 2: \\y is no escape"),
        ("a < \\h(123)", "line 1: hexadecimal digits come in pairs"),
        ("a <", "line 1: nothing is heard"),
        ("open a mail", "line 1: there is no server mail"),
        ("restart\nserve --gather 1s", "line 2: serve stands before"),
        ("client a\nopen a chain\na exit", "no client plays a"),
    ];
    for (text, why) in wrong {
        let found = Script::parse(text).unwrap_err();
        assert!(found.contains(why), "{found}");
    }
}

/// Runs the project's own service the way that `CONFORMANCE_SERVER` runs a third-party server.
#[test]
fn an_external_server_command_is_started_afresh_for_each_transcript() {
    let command = concat!(
        "'",
        env!("CARGO_BIN_EXE_EMNetChain"),
        "' -chain-addr {chain} -dis-addr {repair} --data-dir {data} --http-addr 127.0.0.1:0"
    );
    let chosen = ["chain_links.txt", "mended_bounds.txt", "restart_first.txt", "udp_text.txt"];
    let mut scripts = all_scripts();
    let scripts: Vec<_> = chosen.iter().filter_map(|name| scripts.remove_entry(*name)).collect();
    assert_eq!(scripts.len(), chosen.len());
    let faults = Elsewhere::new(Some(command.to_owned())).unwrap().replay_all(&scripts);
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
#[ignore = "needs python3"]
fn transcripts_detect_planted_bugs_in_the_plain_json_example() {
    require(&["python3"]);
    let mistakes = [
        ("chain_links.txt", "b", r#"== "head" else"#, r#"== "tail" else"#, "sends nothing to its"),
        ("chain_links.txt", "b", "tail=tail.address", "tail=tail.part", "wrong \"tail\""),
        ("chain_links.txt", "b", "(request).encode()", "(request).encode()[:-1]", "in pieces"),
        ("repair_leave.txt", "c", "id=self.repair_id", "id=1234", "wrong \"id\""),
        ("repair_leave.txt", "c", "ip=self.address", "ip='127.0.0.1:9'", "wrong \"ip\""),
    ];
    let right = fs::read_to_string(PLAIN_EXAMPLE).unwrap();
    let scripts = all_scripts();
    let faults = all_at_once(&mistakes, |(name, role, old, new, sign)| {
        assert_eq!(right.matches(old).count(), 1, "{old}");
        let file = NamedTempFile::new().unwrap();
        fs::write(&file, right.replace(old, new)).unwrap();
        let part = scripts[*name].parts.iter().find(|part| part[0] == *role).unwrap();
        let client = example(file.path().to_str().unwrap());
        let outcome = client_under_test::play(&scripts[*name], part, &client);
        let is_found = outcome.as_ref().is_err_and(|fault| fault.contains(sign));
        if is_found { Ok(()) } else { Err(format!("{new}: {outcome:?}")) }
    });
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

/// Returns every transcript, by file name.
fn all_scripts() -> BTreeMap<String, Script> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("proto-docs/transcripts");
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|ending| ending == "txt"))
        .map(|path| {
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            let script = Script::parse(&fs::read_to_string(path).unwrap());
            let script = script.unwrap_or_else(|why| panic!("{name}: {why}"));
            (name, script)
        })
        .collect()
}

/// Returns the transcripts whose names match `CONFORMANCE_ONLY`, or all transcripts if it is unset.
fn chosen_scripts() -> Vec<(String, Script)> {
    let only = env::var("CONFORMANCE_ONLY").unwrap_or_default();
    let is_chosen = |name: &str| only.is_empty() || only.split(',').any(|it| name.contains(it));
    let scripts: Vec<_> = all_scripts().into_iter().filter(|(name, _)| is_chosen(name)).collect();
    assert!(!scripts.is_empty(), "no transcript has {only:?} in its name");
    scripts
}

/// Runs `judge` on all items concurrently, and returns the sorted errors.
fn all_at_once<T: Sync>(
    items: &[T],
    judge: impl Fn(&T) -> Result<(), String> + Sync,
) -> Vec<String> {
    let (next, faults) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    thread::scope(|scope| {
        for _ in 0..AT_ONE_TIME {
            scope.spawn(|| {
                while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
                    if let Err(fault) = judge(item) {
                        faults.lock().unwrap().push(fault);
                    }
                }
            });
        }
    });
    let mut faults = faults.into_inner().unwrap();
    faults.sort();
    faults
}

fn replay_here(script: &Script) -> Result<(), String> {
    let dir = TempDir::new().unwrap();
    let mut here = Here::start(dir.path(), &script.flags);
    replay(script, &mut here)
        .map_err(|fault| format!("{fault}\n--- log of the service\n{}", here.0.log()))
}

/// The service of this project, as a child process.
struct Here(Service);

impl Here {
    fn start(dir: &Path, flags: &[String]) -> Self {
        let mut all = vec!["--udp-addr", "127.0.0.1:0", "--emnet-addr", "127.0.0.1:0"];
        all.extend(flags.iter().map(String::as_str));
        Self(Service::start(dir, &all))
    }
}

impl Host for Here {
    fn address(&self, server: Server) -> SocketAddr {
        match server {
            Server::Chain => self.0.chain(),
            Server::Repair => self.0.repair(),
            Server::Emnet => self.0.address("EMNet"),
            Server::Udp => self.0.address("EMUDP"),
        }
    }

    fn wait(&self, figure: &str, value: u32) {
        self.0.expect_metric(&format!("emnetchain_{figure}"), f64::from(value));
    }

    fn restart(&mut self) {
        self.0.kill();
        self.0 = self.0.start_again();
    }
}
