//! A client program of some release, as a child process.

use std::{
    fs::{self, File},
    io::Write as _,
    process::{Child, Command, ExitStatus, Stdio},
};

use tempfile::NamedTempFile;

use crate::support::eventually;

pub(crate) struct Node {
    pub(crate) name: String,
    child: Child,
    /// Standard output and standard error.
    output: NamedTempFile,
}

impl Node {
    pub(crate) fn start(name: &str, command: &mut Command) -> Self {
        let output = NamedTempFile::new().unwrap();
        let file = File::options().append(true).open(&output).unwrap();
        command.stdin(Stdio::piped()).stdout(file.try_clone().unwrap()).stderr(file);
        Self { name: name.to_owned(), child: command.spawn().unwrap(), output }
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    pub(crate) fn type_line(&self, text: &str) {
        writeln!(self.child.stdin.as_ref().unwrap(), "{text}").unwrap();
    }

    #[track_caller]
    pub(crate) fn wait_for(&self, text: &str) {
        let has_printed = || self.output().contains(text).then_some(());
        eventually(&format!("{} prints {text:?}", self.name), has_printed);
    }

    #[track_caller]
    pub(crate) fn wait(&mut self) -> ExitStatus {
        eventually(&format!("{} exits", self.name), || self.child.try_wait().unwrap())
    }
}

impl Drop for Node {
    #[allow(clippy::print_stderr, reason = "a failed test says why")]
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.name, self.output());
        }
    }
}
