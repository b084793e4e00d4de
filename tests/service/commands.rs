//! The commands other than `serve`: their exit codes, the files that they read, and their errors.

use std::{
    fs::{self, OpenOptions},
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    os::unix::fs::PermissionsExt as _,
    process::{Command, Output},
    thread,
};

use tempfile::TempDir;

use crate::support::{Finish as _, Service};

fn command(words: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.args(words).env_clear();
    command
}

#[track_caller]
fn ends(output: &Output, code: i32, words: &[&str]) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{said}");
    for word in words {
        assert!(said.contains(word), "{word:?} in {said}");
    }
}

const ADDRESSES: [&str; 4] = ["-chain-addr", "127.0.0.1:8081", "-dis-addr", "127.0.0.1:8080"];

#[test]
#[ignore = "needs Linux"]
fn a_command_fails_if_stdout_cannot_be_written() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(&dir.path().join("data"), &[]);
    let http = service.address("HTTP").to_string();
    let room = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (backup, certs) = (room("it.backup"), room("certs"));
    let at = ["--http-addr", http.as_str()];
    let asked: [&[&str]; 5] = [
        &["cluster", "status"],
        &["cluster", "members", "--json"],
        &["chain", "list"],
        &["explain", "127.0.0.1:9"],
        &["backup", &backup],
    ];
    let alone: [&[&str]; 9] = [
        &["id"],
        &["completions", "bash"],
        &["man"],
        &["-h"],
        &["--help"],
        &["--version"],
        &["config", "print"],
        &["config", "check", ADDRESSES[0], ADDRESSES[1], ADDRESSES[2], ADDRESSES[3]],
        &["cluster", "certs", &certs, "--initial-cluster", "1=a.example:1"],
    ];
    let asked = asked.iter().map(|words| [*words, &at].concat());
    for words in asked.chain(alone.iter().map(|words| words.to_vec())) {
        let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
        let output = command(&words).stdout(full).output().unwrap();
        ends(&output, 74, &["standard output cannot be written"]);
    }
    // Standard output is closed, or is open only for reading because of a mistyped redirection.
    for redirection in [">&-", "1</dev/null"] {
        for words in alone {
            drop(fs::remove_dir_all(&certs));
            let line = format!("exec \"$0\" \"$@\" {redirection}");
            let mut shell = Command::new("/bin/sh");
            shell.args(["-c", &line, env!("CARGO_BIN_EXE_EMNetChain")]).args(words).env_clear();
            ends(&shell.output().unwrap(), 74, &["standard output cannot be written"]);
        }
    }
    // A reader that closes the pipe early, as `head` does, is not an error.
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    ends(&command(&["config", "print"]).stdout(writer).output().unwrap(), 0, &[]);
}

#[test]
fn commands_accept_a_host_name_or_a_wildcard_address() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let port = service.address("HTTP").port();
    for host in ["localhost", "127.0.0.1", "0.0.0.0"] {
        let at = format!("{host}:{port}");
        ends(&command(&["cluster", "drain", "--http-addr", &at]).finish(), 0, &[]);
        // A flag may stand before any word of its command.
        ends(&command(&["cluster", "--http-addr", &at, "members"]).finish(), 0, &[]);
        ends(&command(&["--http-addr", &at, "chain", "list"]).finish(), 0, &[]);
    }
    let nowhere = ["cluster", "status", "--http-addr", "no-such-host.invalid:9180"];
    ends(&command(&nowhere).finish(), 69, &["no-such-host.invalid:9180", "--http-addr"]);
    for wrong in ["localhost", "localhost:", ":9180", "::1:9180", "localhost:http", "localhost:0"] {
        let output = command(&["cluster", "status", "--http-addr", wrong]).finish();
        ends(&output, 2, &["--http-addr", "HOST:PORT"]);
    }
}

#[test]
fn commands_reject_a_foreign_http_server_in_text_and_json_mode() {
    let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = stranger.local_addr().unwrap().to_string();
    let asked: [&[&str]; 4] =
        [&["cluster", "status"], &["cluster", "members"], &["chain", "list"], &["chain", "show"]];
    thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..2 * asked.len() {
                let (mut stream, _) = stranger.accept().unwrap();
                let mut head = BufReader::new(stream.try_clone().unwrap()).lines();
                while head.next().is_some_and(|line| !line.unwrap().is_empty()) {}
                let answer = "HTTP/1.1 200 OK\r\ncontent-length: 15\r\n\r\n{\"other\":[1,2]}";
                stream.write_all(answer.as_bytes()).unwrap();
            }
        });
        for words in asked {
            for form in [&[][..], &["--json"]] {
                let output = command(&[words, form, &["--http-addr", &at]].concat()).finish();
                ends(&output, 69, &["is not an EMNetChain instance"]);
                assert!(output.stdout.is_empty());
            }
        }
    });
}

#[test]
fn invalid_arguments_are_usage_errors_with_or_without_an_instance() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let http = service.address("HTTP").to_string();
    let slips: [(&[&str], &str); 11] = [
        (&["explain", "nonsense"], "nonsense"),
        (&["explain", "127.0.0.1"], "IP:PORT"),
        (&["chain", "show", "--at", "here"], "--at"),
        (&["chain", "show", "--from", "x"], "--from"),
        (&["chain", "show", "--limit", "0"], "--limit"),
        (&["chain", "list", "--limit", "1001"], "--limit"),
        (&["chain", "show", "--at", "1.2.3.4:5", "--from", "3"], "--at and --from cannot both"),
        (&["backup", "-"], "give a path"),
        // An unset shell variable must not delete the join policy of the default room.
        (&["chain", "delete", ""], "`default` for the unnamed room"),
        (&["chain", "create", "café"], "is not a room name"),
        (&["chain", "show", "a b"], "is not a room name"),
    ];
    for (words, named) in slips {
        for at in [http.as_str(), "127.0.0.1:1"] {
            let output = command(&[words, &["--http-addr", at]].concat()).finish();
            ends(&output, 2, &[named]);
        }
    }
    let asked = ["explain", "127.0.0.1:9", "--http-addr", &http];
    ends(&command(&asked).finish(), 0, &[]);
}

/// A new file system contains `lost+found`, but must still count as an empty directory.
#[test]
fn a_backup_is_restored_into_a_fresh_file_system() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(&dir.path().join("data"), &[]);
    let http = service.address("HTTP").to_string();
    let file = dir.path().join("it.backup").to_str().unwrap().to_owned();
    ends(&command(&["backup", &file, "--http-addr", &http]).finish(), 0, &[]);
    let root = dir.path().join("root");
    fs::create_dir_all(root.join("lost+found")).unwrap();
    let root = root.to_str().unwrap();
    ends(&command(&["restore", &file, "--data-dir", root]).finish(), 0, &[]);
    ends(&command(&["check", "--data-dir", root]).finish(), 0, &[]);
    ends(&command(&["restore", &file, "--data-dir", root]).finish(), 2, &["not empty"]);
}

/// A command that is given `--http-addr` must work even if the file in `EMNETCHAIN_CONFIG` is
/// missing.
#[test]
fn offline_commands_list_only_their_flags_and_status_reads_the_config_only_if_needed() {
    for (words, takes) in [
        (&["backup"][..], &["--http-addr", "--admin-token-file", "--data-dir"][..]),
        (&["restore"], &["--data-dir", "--node-id"]),
        (&["check"], &["--data-dir"]),
    ] {
        let output = command(&[words, &["--help"]].concat()).finish();
        let page = String::from_utf8(output.stdout).unwrap();
        let flags = page.lines().filter_map(|line| line.trim().strip_prefix("--"));
        let flags: Vec<_> = flags.map(|flag| flag.split(' ').next().unwrap()).collect();
        let mut wanted: Vec<_> = takes.iter().map(|flag| &flag[2..]).collect();
        wanted.push("config");
        assert!(flags.iter().all(|flag| wanted.contains(flag)), "{words:?}: {flags:?}");
        assert_eq!(flags.len(), wanted.len(), "{words:?}: {flags:?}");
    }
    let dir = TempDir::new().unwrap();
    let service = Service::start(&dir.path().join("data"), &[]);
    let http = service.address("HTTP").to_string();
    let asked = |more: &[&str]| {
        let mut asking = command(&[&["cluster", "status"], more].concat());
        asking.env("EMNETCHAIN_CONFIG", dir.path().join("missing")).finish()
    };
    ends(&asked(&["--http-addr", &http]), 0, &[]);
    ends(&asked(&[]), 2, &["missing", "cannot be read"]);
    let named = dir.path().join("missing").to_str().unwrap().to_owned();
    ends(&asked(&["--http-addr", &http, "--config", &(named + ".too")]), 2, &["missing.too"]);
}

#[test]
fn missing_certificates_are_reported_before_the_data_directory_is_created() {
    let dir = TempDir::new().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let mut start = command(&ADDRESSES);
    start.args(["--raft-addr", "127.0.0.1:0", "--data-dir", &path("data")]);
    for name in ["ca", "cert", "key"] {
        start.args([format!("--raft-tls-{name}"), path(name)]);
    }
    ends(&start.finish(), 2, &[&path("cert")]);
    assert!(!dir.path().join("data").exists());
}

#[test]
fn config_check_reports_all_errors_in_flags_and_variables_at_once() {
    let dir = TempDir::new().unwrap();
    let missing = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (token, key) = (missing("no-token"), missing("no-key"));
    let mut check = command(&["config", "check", "-chain-addr", "0.0.0.0:8081"]);
    check.args(["-dis-addr", "127.0.0.1:8081", "--gather", "soon", "--admin-token-file", &token]);
    check.args(["--udp-addr", "127.0.0.1:8081", "--udp-addr", "0.0.0.0:8081"]);
    check.args(["--raft-tls-key", &key]).env("EMNETCHAIN_CHIAN_ADDR", "127.0.0.1:1");
    let told = [
        "--gather",
        &token,
        &key,
        "0.0.0.0:8081 of --chain-addr; give one of the two another address or port",
        "--udp-addr: 0.0.0.0:8081 and 127.0.0.1:8081 of the same list overlap; leave one of them \
         out, or give it another port",
        "EMNETCHAIN_CHIAN_ADDR: unknown variable; did you mean EMNETCHAIN_CHAIN_ADDR?",
    ];
    ends(&check.finish(), 2, &told);
    for (text, told) in [("secret".to_owned(), "8 at least"), ("x".repeat(100_000), "4096")] {
        fs::write(&token, text).unwrap();
        fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();
        let args = [&["config", "check", "--admin-token-file", &token], &ADDRESSES[..]].concat();
        ends(&command(&args).finish(), 2, &[told, "make one with"]);
    }
    fs::write(&token, "a secret").unwrap();
    fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();
    let mut good =
        command(&[&["config", "check", "--admin-token-file", &token], &ADDRESSES[..]].concat());
    ends(&good.env("EMNETCHAIN_CONFIG", "").finish(), 0, &[]);
    // `config check` also rejects the files and directories that a real start would reject.
    fs::set_permissions(&token, fs::Permissions::from_mode(0o644)).unwrap();
    let said = good.env("EMNETCHAIN_DATA_DIR", &token).finish();
    ends(&said, 2, &["other users can read it", "is not a directory"]);
}
