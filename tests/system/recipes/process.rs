//! Runs commands.

use std::{env, path::Path, process::Command};

use crate::support::Finish as _;
pub(crate) use crate::support::process::Terminal;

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
