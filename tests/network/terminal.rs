//! The programs that a user types into: a chat and a shell.

use std::{path::Path, process::Command};

pub(crate) use crate::support::process::Terminal;
use crate::{program, support::net::Host};

/// What a chat prints on a WELCOME.
pub(crate) const WELCOMED: &str = "knows this node as";

/// What a chat prints when a link is up.
pub(crate) const LINKED: &str = "linked with";

/// Returns the command of a chat.
pub(crate) fn chat(host: &Host, url: &str, name: &str) -> Command {
    let mut command = host.command(program());
    // Without --details, a chat does not print its links.
    command.args(["node", url, "--stdin", "--details", "--name", name]);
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
