//! Programs in Python that use the client of the pages.

use std::process::Command;

/// The folder with the client and the programs of its page.
pub const PAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/proto-docs/clients");

/// The interpreter, which finds the client.
pub fn python() -> Command {
    let mut command = Command::new("python3");
    command.env("PYTHONPATH", PAGES).env("PYTHONDONTWRITEBYTECODE", "1");
    command
}
