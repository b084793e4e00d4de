//! Programs of others, which a shell command starts: servers and clients under test.

use std::{
    fs::File,
    io::{Read as _, Seek as _},
    net::SocketAddr,
    os::unix::process::CommandExt as _,
    process::{Child, Command, ExitStatus, Stdio},
};

use crate::support::process::signal_group;

/// A program in a process group of its own, which ends with this handle.
pub(crate) struct Program {
    child: Child,
    /// All that it writes.
    output: File,
}

impl Program {
    /// Starts it; each `{name}` in the command becomes that address.
    pub(crate) fn start(command: &str, addresses: &[(&str, SocketAddr)]) -> Self {
        let put = |text: String, (name, address): &(&str, SocketAddr)| {
            text.replace(&format!("{{{name}}}"), &address.to_string())
        };
        let command = addresses.iter().fold(command.to_owned(), put);
        let output = tempfile::tempfile().unwrap();
        let child = Command::new("/bin/sh")
            .args(["-c", &command])
            // Some programs end with their input.
            .stdin(Stdio::piped())
            .stdout(output.try_clone().unwrap())
            .stderr(output.try_clone().unwrap())
            .process_group(0)
            .spawn()
            .expect("there is a shell");
        Self { child, output }
    }

    /// Has it stop as `kill` or Ctrl-C does.
    pub(crate) fn terminate(&self) {
        signal_group(&self.child, "TERM");
    }

    /// How it has ended, if it has.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("it can be waited for")
    }

    /// The end of what it has written so far, for a person.
    pub(crate) fn last_words(&mut self) -> String {
        let mut bytes = Vec::new();
        self.output.rewind().and_then(|()| self.output.read_to_end(&mut bytes)).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(10)..].join("\n")
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        signal_group(&self.child, "KILL");
        let _ = self.child.wait();
    }
}
