//! Child processes that end with their test.

use std::{
    fs::{self, File},
    io::Write as _,
    ops::{Deref, DerefMut},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
};

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid,
};
use tempfile::NamedTempFile;

use super::eventually;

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

/// Sends a signal to the process group that a child leads, unless the group has ended.
pub fn signal_group(leader: &Child, name: &str) {
    let _ = kill_process_group(Pid::from_child(leader), signal_named(name));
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

/// A program in the background. A failing test prints its output.
#[derive(Debug)]
pub struct Process {
    pub name: String,
    child: ChildGuard,
    /// Standard output and standard error.
    output: NamedTempFile,
}

impl Process {
    /// Starts the program with a piped standard input, for [`Self::type_line`].
    pub fn start(name: &str, command: &mut Command) -> Self {
        let output = NamedTempFile::new().unwrap();
        let file = File::options().append(true).open(&output).unwrap();
        command.stdin(Stdio::piped()).stdout(file.try_clone().unwrap()).stderr(file);
        Self { name: name.to_owned(), child: ChildGuard(command.spawn().unwrap()), output }
    }

    /// Starts it with an empty input.
    pub fn spawn(command: &mut Command) -> Self {
        let mut process = Self::start(&format!("{command:?}"), command);
        process.child.stdin = None;
        process
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.output).unwrap()).into_owned()
    }

    pub fn type_line(&self, text: &str) {
        writeln!(self.child.stdin.as_ref().expect("the input is open"), "{text}").unwrap();
    }

    /// Waits until it has printed a text.
    #[track_caller]
    pub fn expect(&self, text: &str) {
        self.expect_times(text, 1);
    }

    #[track_caller]
    pub fn expect_times(&self, text: &str, count: usize) {
        let has_printed = || (self.output().matches(text).count() >= count).then_some(());
        eventually(&format!("{} prints {text:?} {count} times", self.name), has_printed);
    }

    pub fn signal(&self, name: &str) {
        signal(&self.child, name);
    }

    pub fn terminate(&self) {
        signal(&self.child, "TERM");
    }

    pub fn exited(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        eventually(&format!("{} exits", self.name), || self.exited())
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

    /// Starts a node by a command for the program, and waits until it has joined.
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
        self.terminate();
        self.expect_exit(0);
    }
}

impl Drop for Process {
    #[allow(clippy::print_stderr, reason = "a failed test says why")]
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("--- {}\n{}", self.name, self.output());
        }
    }
}
