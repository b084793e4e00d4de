//! Standard input and output in the states in which other programs leave them. A command reads and
//! writes everything, or fails.

use std::{
    fs,
    io::{self, PipeWriter, Read as _, Write as _},
    process::{Child, Command, Output, Stdio},
    thread::sleep,
    time::Duration,
};

use rustix::io::ioctl_fionbio;
use tempfile::TempDir;

use crate::support::{Finish as _, Service, operator, output_of, process::Terminal};

/// Has a secret part, so that `send` uses the name as it is.
const ROOM: &str = "pipes.secret-0123456789abcdef0123456789abcdef";

/// Long enough for a command to find its pipe empty or full. A slower command only misses that.
const PAUSE: Duration = Duration::from_millis(300);

struct Pipework {
    service: Service,
    dir: TempDir,
}

impl Pipework {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let service = Service::start(&dir.path().join("data"), &[]);
        service.wait_ready();
        Self { service, dir }
    }

    /// Prepares a shell's command line for the program. `$URL` is the room, and `$ADMIN` the flags
    /// that name the instance.
    fn command(&self, line: &str) -> Command {
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", &format!("exec \"$0\" {line}")])
            .arg(env!("CARGO_BIN_EXE_EMNetChain"))
            .current_dir(&self.dir);
        shell.env("URL", format!("emnet://{}/{ROOM}", self.service.chain()));
        shell.env("ADMIN", format!("--http-addr {}", self.service.address("HTTP")));
        shell
    }

    /// Starts a command whose input is a non-blocking pipe.
    fn start_reading(&self, line: &str) -> (Child, PipeWriter) {
        let (reader, writer) = io::pipe().unwrap();
        ioctl_fionbio(&reader, true).unwrap();
        let mut command = self.command(line);
        command.stdin(reader).stdout(Stdio::piped()).stderr(Stdio::piped());
        (command.spawn().unwrap(), writer)
    }

    /// Runs a command whose input is a non-blocking pipe that is empty before each part.
    fn feed(&self, line: &str, parts: &[&[u8]]) -> Output {
        let (child, mut input) = self.start_reading(line);
        for part in parts {
            sleep(PAUSE);
            input.write_all(part).unwrap();
        }
        drop(input);
        output_of(child)
    }

    fn listener(&self) -> Terminal {
        let listener = Terminal::start(self.command("node $URL"));
        listener.expect("knows this node");
        listener
    }

    fn state(&self) -> String {
        operator::run(&self.service, &["room", "state", "red"]).1
    }
}

#[track_caller]
fn assert_exit(output: &Output, code: i32, error: &str) {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(error), "{output:?}");
}

#[test]
fn a_node_sends_every_line_of_a_non_blocking_pipe() {
    let pipes = Pipework::new();
    let listener = pipes.listener();
    let (node, mut input) = pipes.start_reading("node $URL --stdin --name ada");
    for line in ["one", "twö", "three"] {
        writeln!(input, "{line}").unwrap();
        listener.expect(&format!("ada: {line}"));
    }
    drop(input);
    assert_exit(&output_of(node), 0, "");
}

#[test]
fn a_node_refuses_a_line_that_is_not_utf_8_and_sends_the_others() {
    let pipes = Pipework::new();
    let listener = pipes.listener();
    fs::write(pipes.dir.path().join("lines"), b"first\ncaf\xe9\nlast\n").unwrap();
    let output = pipes.command("node $URL --stdin --name ada <lines").finish();
    assert_exit(&output, 69, "line 2 was not delivered: it is not UTF-8");
    listener.expect("ada: last");
    assert!(listener.output().contains("ada: first") && !listener.output().contains("caf"));
}

#[test]
fn the_other_commands_read_all_of_a_non_blocking_pipe() {
    let pipes = Pipework::new();
    let receiver = Terminal::start(pipes.command("receive $URL inbox --once"));
    assert_exit(&pipes.feed("send $URL -", &[b"one ", b"\xff two"]), 0, "");
    receiver.exits(0, &[]);
    assert_eq!(fs::read(pipes.dir.path().join("inbox/stdin")).unwrap(), b"one \xff two");

    assert_exit(&pipes.feed("room set-state red - $ADMIN", &[b"one ", b"two"]), 0, "");
    assert_eq!(pipes.state(), "one two");

    let printed = pipes.feed("config print --config -", &[b"clients_max = ", b"4321\n"]);
    assert!(String::from_utf8_lossy(&printed.stdout).contains("= 4321"), "{printed:?}");

    let prompted = pipes.feed("", &[b"127.0.0.1:0\n", b"no address\n"]);
    assert_exit(&prompted, 2, "no address");
}

#[test]
fn a_closed_or_unreadable_input_is_not_an_empty_one() {
    let pipes = Pipework::new();
    fs::write(pipes.dir.path().join("state"), "kept").unwrap();
    assert_exit(&pipes.command("room set-state red - $ADMIN <state").finish(), 0, "");
    for input in ["<.", "<&-", "0>/dev/null"] {
        for (line, code, error) in [
            ("node $URL --stdin", 74, "standard input cannot be read"),
            ("send $URL - --wait 1s", 74, "cannot read"),
            ("room set-state red - $ADMIN", 74, "os error"),
            ("config check --config -", 2, "os error"),
        ] {
            assert_exit(&pipes.command(&format!("{line} {input}")).finish(), code, error);
        }
    }
    assert_eq!(pipes.state(), "kept");
    assert_exit(&pipes.command("node $URL --stdin </dev/null").finish(), 0, "");
}

#[test]
fn output_waits_for_a_full_non_blocking_pipe() {
    let pipes = Pipework::new();
    assert_exit(&pipes.feed("room set-state red - $ADMIN", &[b"the state"]), 0, "");
    for (line, code, expected) in [
        ("--version", 0, "EMNetChain"),
        ("room state red $ADMIN", 0, "the state"),
        ("no-such-command 2>&1", 2, "no-such-command"),
    ] {
        let (mut reader, mut writer) = io::pipe().unwrap();
        ioctl_fionbio(&writer, true).unwrap();
        while writer.write(&[b' '; 4096]).is_ok() {}
        let mut child = pipes.command(line).stdout(writer).spawn().unwrap();
        sleep(PAUSE);
        let mut output = String::new();
        reader.read_to_string(&mut output).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(code), "{line}");
        assert!(output.contains(expected), "{line}: {}", output.trim());
    }
    assert_exit(&pipes.command("room state red $ADMIN >&-").finish(), 74, "standard output");
}

#[test]
#[ignore = "needs Linux"]
fn many_piped_lines_share_their_writes_at_the_reader() {
    const LINES: usize = 5000;
    let pipework = Pipework::new();
    let listener = pipework.listener();
    let text = String::from_iter((1..=LINES).map(|number| format!("{number}\n")));
    fs::write(pipework.dir.path().join("lines"), &text).unwrap();
    assert!(pipework.command("node $URL --stdin --name a <lines").finish().status.success());
    listener.expect(&format!("a: {LINES}\n"));
    assert!(listener.output().lines().filter_map(|it| it.strip_prefix("a: ")).eq(text.lines()));
    let counts = fs::read_to_string(format!("/proc/{}/io", listener.pid())).unwrap();
    let writes = counts.lines().find_map(|line| line.strip_prefix("syscw: ")).unwrap();
    assert!(writes.parse::<usize>().unwrap() < LINES, "{writes} writes");
}
