//! A program that a user types into and reads from.

use std::{
    io::{self, Read as _, Write as _},
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
    sync::{Arc, Mutex, OnceLock},
    thread,
    time::{Duration, Instant},
};

use emnetchain::clock;

use crate::{
    program,
    support::{eventually, net::Host, privileged::require, python::PAGES},
};

/// The two clients.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Language {
    Rust,
    Python,
}

impl Language {
    pub(crate) const BOTH: [Self; 2] = [Self::Rust, Self::Python];

    /// Returns the command of its chat program.
    pub(crate) fn chat(self, host: &Host, url: &str, name: &str) -> Command {
        let mut command;
        match self {
            Self::Rust => {
                command = host.command(program());
                // Without --details, a chat does not print its links.
                command.args(["node", url, "--stdin", "--details", "--name", name]);
            }
            Self::Python => {
                command = python(host);
                command.arg(format!("{PAGES}/examples/chat.py")).args([url, name]);
            }
        }
        command
    }

    /// Returns what its chat prints on a WELCOME.
    pub(crate) fn welcomed(self) -> &'static str {
        match self {
            Self::Rust => "knows this node as",
            Self::Python => "id='n",
        }
    }

    /// Returns what its chat prints when a link is up.
    pub(crate) fn linked(self) -> &'static str {
        match self {
            Self::Rust => "linked with",
            Self::Python => "Up(",
        }
    }
}

/// Returns an interpreter that finds the client.
pub(crate) fn python(host: &Host) -> Command {
    // A version manager's wrapper script, and compiling the client anew, would count as join time.
    static INTERPRETER: OnceLock<String> = OnceLock::new();
    require(&["python3"]);
    let find = || host.shell("python3 -c 'import sys; print(sys.executable)'");
    let mut command = host.command(INTERPRETER.get_or_init(find).trim());
    command.arg("-u").env("PYTHONPATH", PAGES).env_remove("PYTHONDONTWRITEBYTECODE");
    command.env("PYTHONPYCACHEPREFIX", concat!(env!("CARGO_TARGET_TMPDIR"), "/pycache"));
    command
}

#[derive(Default)]
struct Screen {
    text: String,
    /// The length of the text after each read, and the time since the start.
    reads: Vec<(usize, Duration)>,
}

/// A process group with its standard streams. It is killed when dropped.
pub(crate) struct Terminal {
    title: String,
    child: Child,
    started: Instant,
    screen: Arc<Mutex<Screen>>,
}

impl Terminal {
    pub(crate) fn start(mut command: Command) -> Self {
        let (mut reader, writer) = io::pipe().unwrap();
        command.stdin(Stdio::piped()).stdout(writer.try_clone().unwrap()).stderr(writer);
        let started = clock::now();
        let child = command.process_group(0).spawn().expect("it starts");
        let screen = Arc::<Mutex<Screen>>::default();
        let shared = Arc::clone(&screen);
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(count @ 1..) = reader.read(&mut buffer) {
                let Screen { text, reads } = &mut *shared.lock().unwrap();
                text.push_str(&String::from_utf8_lossy(&buffer[..count]));
                reads.push((text.len(), clock::now() - started));
            }
        });
        Self { title: format!("{command:?}"), child, started, screen }
    }

    /// Opens a shell in a directory, and types into it. It exits when a command fails. The program
    /// under test is on its path, behind one that was installed on the host.
    pub(crate) fn shell(host: &Host, dir: &Path, typed: &str) -> Self {
        let built = Path::new(program()).parent().unwrap().display();
        let mut command = host.command("env");
        command.arg("-iC").arg(dir).arg(format!("PATH=/usr/local/bin:{built}:/usr/bin:/bin"));
        command.args(["bash", "-e"]);
        let mut shell = Self::start(command);
        shell.title = typed.to_owned();
        shell.type_line(typed.trim_end());
        shell
    }

    pub(crate) fn type_line(&mut self, line: &str) {
        self.try_type_line(line).unwrap();
    }

    /// Fails if the program has exited.
    pub(crate) fn try_type_line(&mut self, line: &str) -> io::Result<()> {
        let stdin = self.child.stdin.as_mut().expect("the input is open");
        stdin.write_all(format!("{line}\n").as_bytes())
    }

    /// Returns its standard output and error so far.
    pub(crate) fn output(&self) -> String {
        self.screen.lock().unwrap().text.clone()
    }

    /// Returns the complete lines after an offset, each with its arrival time, and advances it.
    pub(crate) fn lines_after(&self, offset: &mut usize) -> Vec<(Instant, String)> {
        let screen = self.screen.lock().unwrap();
        let lines = screen.text[*offset..].split_inclusive('\n').filter(|it| it.ends_with('\n'));
        let timed = lines.map(|line| {
            *offset += line.len();
            let read = screen.reads.partition_point(|(length, _)| length < offset);
            (self.started + screen.reads[read].1, line.trim_end().to_owned())
        });
        timed.collect()
    }

    /// Waits for a text, and returns the time from the start until it was first printed.
    pub(crate) fn expect(&self, wanted: &str) -> Duration {
        self.expect_times(wanted, 1)
    }

    /// As [`Self::expect`], until it was printed this often.
    pub(crate) fn expect_times(&self, wanted: &str, count: usize) -> Duration {
        eventually(&format!("{} prints {wanted:?} {count} times", self.title), || {
            let screen = self.screen.lock().unwrap();
            let (offset, _) = screen.text.match_indices(wanted).nth(count - 1)?;
            screen.reads.iter().find(|(length, _)| *length > offset).map(|(_, time)| *time)
        })
    }

    /// Sends a signal to the group, as a terminal does.
    pub(crate) fn signal(&self, name: &str) {
        let group = format!("-{}", self.child.id());
        let _ = Command::new("kill").args(["-s", name, "--", &group]).output();
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Ends the input, and returns the exit status if the program has exited.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.stdin = None;
        self.child.try_wait().unwrap()
    }

    /// Ends the input, and waits for the exit.
    pub(crate) fn close(&mut self) -> ExitStatus {
        eventually(&format!("{} exits", self.title), || self.exit_status())
    }

    /// Ends the input, and expects success.
    pub(crate) fn succeed(mut self) -> Self {
        assert!(self.close().success(), "{} failed", self.title);
        self
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // After `close` the id may be another process's.
        if self.child.stdin.is_some() || matches!(self.child.try_wait(), Ok(None)) {
            self.signal("KILL");
        }
        let _ = self.child.wait();
        if thread::panicking() {
            let output = self.output();
            let lines: Vec<_> = output.lines().collect();
            eprintln!("--- {}\n{}", self.title, lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}
