//! Child processes that end with their test.

use std::{
    io::{self, Read as _, Write as _},
    ops::{Deref, DerefMut},
    os::unix::process::CommandExt as _,
    process::{Child, Command, ExitStatus, Stdio},
    sync::{Arc, Mutex},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid,
};

use super::{clock, eventually};

fn signal_named(name: &str) -> Signal {
    match name {
        "CONT" => Signal::CONT,
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "KILL" => Signal::KILL,
        "STOP" => Signal::STOP,
        "TERM" => Signal::TERM,
        _ => panic!("unknown signal {name}"),
    }
}

/// Sends a signal, such as `TERM`, to a process.
#[track_caller]
pub fn signal_pid(pid: u32, name: &str) {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal_named(name)).unwrap();
}

/// Sends a signal to a child that has not been waited for. After `STOP`, it waits until the child
/// has stopped: its threads run on until one of them is scheduled to handle the signal.
#[track_caller]
pub fn signal(child: &Child, name: &str) {
    signal_pid(child.id(), name);
    if name == "STOP" {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let id = || WaitId::Pid(Pid::from_child(child));
        eventually("the child stops", || waitid(id(), options).unwrap());
    }
}

/// A child that is killed when dropped.
#[derive(Debug)]
pub struct ChildGuard(pub Child);

impl Deref for ChildGuard {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for ChildGuard {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[derive(Default)]
struct Screen {
    text: String,
    /// The length of the text after each read, and the time since the start.
    reads: Vec<(usize, Duration)>,
}

/// A program with its standard streams. It is killed when dropped, and a failing test prints its
/// output.
pub struct Terminal {
    pub name: String,
    child: Child,
    /// Whether signals go to the program's children too.
    is_group: bool,
    reader: JoinHandle<()>,
    started: Instant,
    screen: Arc<Mutex<Screen>>,
}

impl Terminal {
    /// Starts a command in a process group of its own, as a shell does.
    pub fn start(mut command: Command) -> Self {
        let mut terminal = Self::named(&format!("{command:?}"), command.process_group(0));
        terminal.is_group = true;
        terminal
    }

    /// Starts a single process with an empty input.
    pub fn spawn(command: &mut Command) -> Self {
        let mut terminal = Self::named(&format!("{command:?}"), command);
        terminal.child.stdin = None;
        terminal
    }

    /// Starts a single process.
    pub fn named(name: &str, command: &mut Command) -> Self {
        let (mut reader, writer) = io::pipe().unwrap();
        command.stdin(Stdio::piped()).stdout(writer.try_clone().unwrap()).stderr(writer);
        let started = clock::now();
        let child = command.spawn().expect("it starts");
        // `command` holds copies of the pipe's write end, which would keep the reader from ending.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let screen = Arc::<Mutex<Screen>>::default();
        let shared = Arc::clone(&screen);
        let reader = thread::spawn(move || {
            let (mut buffer, mut pending) = ([0; 4096], Vec::new());
            while let Ok(count @ 1..) = reader.read(&mut buffer) {
                pending.extend_from_slice(&buffer[..count]);
                // A read may end inside a character.
                let cut = str::from_utf8(&pending).err().filter(|it| it.error_len().is_none());
                let rest = pending.split_off(cut.map_or(pending.len(), |it| it.valid_up_to()));
                let Screen { text, reads } = &mut *shared.lock().unwrap();
                text.push_str(&String::from_utf8_lossy(&std::mem::replace(&mut pending, rest)));
                reads.push((text.len(), clock::now() - started));
            }
        });
        Self { name: name.to_owned(), child, is_group: false, reader, started, screen }
    }

    pub fn type_line(&self, line: &str) {
        self.try_type_line(line).unwrap();
    }

    /// Fails if the program has exited.
    pub fn try_type_line(&self, line: &str) -> io::Result<()> {
        let mut stdin = self.child.stdin.as_ref().expect("the input is open");
        stdin.write_all(format!("{line}\n").as_bytes())
    }

    /// Returns its standard output and error so far.
    pub fn output(&self) -> String {
        self.screen.lock().unwrap().text.clone()
    }

    /// Returns the complete lines after `offset` with their arrival times, and advances `offset`.
    pub fn lines_after(&self, offset: &mut usize) -> Vec<(Instant, String)> {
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
    #[track_caller]
    pub fn expect(&self, wanted: &str) -> Duration {
        self.expect_times(wanted, 1)
    }

    /// As [`Self::expect`], but waits until the text has been printed `count` times.
    #[track_caller]
    pub fn expect_times(&self, wanted: &str, count: usize) -> Duration {
        eventually(&format!("{} prints {wanted:?} {count} times", self.name), || {
            let screen = self.screen.lock().unwrap();
            let Some(last) = count.checked_sub(1) else { return Some(Duration::ZERO) };
            let (offset, _) = screen.text.match_indices(wanted).nth(last)?;
            screen.reads.iter().find(|(length, _)| *length > offset).map(|(_, time)| *time)
        })
    }

    pub fn signal(&self, name: &str) {
        if self.is_group {
            // The group may have ended by itself.
            let _ = kill_process_group(Pid::from_child(&self.child), signal_named(name));
        } else {
            signal(&self.child, name);
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status if the program has exited. Its output is then complete, unless a
    /// child of the program keeps the pipe open.
    pub fn exited(&mut self) -> Option<ExitStatus> {
        let status = self.child.try_wait().unwrap()?;
        let deadline = clock::now() + Duration::from_secs(1);
        while !self.reader.is_finished() && clock::now() < deadline {
            thread::sleep(Duration::from_millis(1));
        }
        Some(status)
    }

    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        eventually(&format!("{} exits", self.name), || self.exited())
    }

    /// Ends the input, and returns the exit status if the program has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.stdin = None;
        self.exited()
    }

    /// Ends the input, and waits for the exit.
    pub fn close(&mut self) -> ExitStatus {
        self.child.stdin = None;
        self.wait()
    }

    /// Ends the input, and expects success.
    pub fn succeed(mut self) -> Self {
        assert!(self.close().success(), "{} failed", self.name);
        self
    }

    #[track_caller]
    pub fn expect_exit(&mut self, code: i32) {
        assert_eq!(self.wait().code(), Some(code));
    }

    /// Expects this exit code, and output with all the texts and without control characters.
    #[track_caller]
    pub fn exits(mut self, code: i32, texts: &[&str]) {
        self.expect_exit(code);
        let output = self.output();
        assert!(texts.iter().all(|text| output.contains(text)), "{texts:?}");
        assert!(!output.contains(|c: char| c.is_control() && c != '\n'), "{output:?}");
    }

    /// Runs the `node` subcommand of `program`, and waits until the node has joined.
    pub fn node(mut program: Command, url: &str, name: &str) -> Self {
        let node = Self::spawn(program.args(["node", url, "--json", "--name", name]));
        node.expect("\"trouble\":null");
        node
    }

    pub fn wait_for_link(&self, neighbour: &str) {
        self.expect(&format!("\"name\":\"{neighbour}\""));
    }

    pub fn wait_for_relayed_link(&self) {
        self.expect("\"path\":\"relayed\"");
    }

    /// Sends SIGTERM, and expects a clean exit.
    pub fn stop(mut self) {
        self.signal("TERM");
        self.expect_exit(0);
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // After `close` has reaped the child, its process id may belong to another process.
        if self.is_group && self.child.stdin.is_some() || matches!(self.child.try_wait(), Ok(None))
        {
            self.signal("KILL");
        }
        let _ = self.child.wait();
        if thread::panicking() {
            let output = self.output();
            let lines: Vec<_> = output.lines().collect();
            eprintln!("--- {}\n{}", self.name, lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}
