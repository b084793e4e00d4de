//! Commands, background processes and nodes.

use std::{
    env, fs,
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
    thread,
};

use tempfile::NamedTempFile;

use crate::support::{Finish as _, eventually};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_EMNetChain");

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
pub(crate) fn succeed(command: &mut Command) -> String {
    let output = command.finish();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a line of the manual in a directory, with the program on `PATH`.
#[track_caller]
pub(crate) fn shell(dir: &Path, line: &str) -> String {
    let bin = Path::new(PROGRAM).parent().unwrap().display();
    let path = format!("{bin}:{}", env::var("PATH").unwrap());
    succeed(Command::new("bash").args(["-ec", line]).env_clear().env("PATH", path).current_dir(dir))
}

/// Returns the body of a successful HTTP GET.
pub(crate) fn get(url: &str) -> Option<String> {
    let output = Command::new("curl").args(["-sf", "--noproxy", "*", "-m", "10", url]).finish();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

/// A background process. Dropping it kills it, and a failing test prints its output.
pub(crate) struct Process {
    child: Child,
    output: NamedTempFile,
}

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> Self {
        let output = NamedTempFile::new().unwrap();
        let file = || output.as_file().try_clone().unwrap();
        let child = command.stdin(Stdio::null()).stdout(file()).stderr(file()).spawn().unwrap();
        Self { child, output }
    }

    /// Starts a node by a command for the program, and waits until it has joined.
    pub(crate) fn node(mut program: Command, url: &str, name: &str) -> Self {
        let node = Self::spawn(program.args(["node", url, "--json", "--name", name]));
        node.wait_for("\"trouble\":null");
        node
    }

    pub(crate) fn wait_for_link(&self, neighbour: &str) {
        self.wait_for(&format!("\"name\":\"{neighbour}\""));
    }

    pub(crate) fn wait_for_relayed_link(&self) {
        self.wait_for("\"path\":\"relayed\"");
    }

    pub(crate) fn wait_for(&self, text: &str) {
        eventually(text, || self.output().contains(text).then_some(()));
    }

    pub(crate) fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.output.path()).unwrap()).into_owned()
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn exited(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    #[track_caller]
    pub(crate) fn expect_exit(&mut self, code: i32) {
        assert_eq!(eventually("the process exits", || self.exited()).code(), Some(code));
    }

    /// Sends SIGTERM, and expects a clean exit.
    pub(crate) fn stop(mut self) {
        succeed(Command::new("kill").arg(self.pid().to_string()));
        self.expect_exit(0);
    }
}

impl Drop for Process {
    #[allow(clippy::print_stderr, reason = "the harness shows it with the failure")]
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if thread::panicking() {
            eprintln!("--- process {}\n{}", self.pid(), self.output());
        }
    }
}
