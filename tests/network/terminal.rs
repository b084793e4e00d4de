//! The programs that a user types into: the chat of each client, and a shell.

use std::{path::Path, process::Command, sync::OnceLock};

pub(crate) use crate::support::process::Terminal;
use crate::{
    program,
    support::{net::Host, privileged::require, python::PAGES},
};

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

/// Returns a Python that can import `emnetchain.py`.
pub(crate) fn python(host: &Host) -> Command {
    // Find the real interpreter and cache bytecode, so that start-up adds little to join times.
    static INTERPRETER: OnceLock<String> = OnceLock::new();
    require(&["python3"]);
    let find = || host.shell("python3 -c 'import sys; print(sys.executable)'");
    let mut command = host.command(INTERPRETER.get_or_init(find).trim());
    command.arg("-u").env("PYTHONPATH", PAGES).env_remove("PYTHONDONTWRITEBYTECODE");
    command.env("PYTHONPYCACHEPREFIX", concat!(env!("CARGO_TARGET_TMPDIR"), "/pycache"));
    command
}

/// Opens a shell in `dir`, and types into it. The shell exits when a command fails. Its `PATH` has
/// the program under test, but a program in the host's `/usr/local/bin` takes precedence.
pub(crate) fn open_shell(host: &Host, dir: &Path, typed: &str) -> Terminal {
    let built = Path::new(program()).parent().unwrap().display();
    let mut command = host.command("env");
    command.arg("-iC").arg(dir).arg(format!("PATH=/usr/local/bin:{built}:/usr/bin:/bin"));
    command.args(["bash", "-e"]);
    let mut shell = Terminal::start(command);
    shell.name = typed.to_owned();
    shell.type_line(typed.trim_end());
    shell
}
