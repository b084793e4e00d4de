//! The operators' procedures and recipes, on the cluster of `deploy/HOSTING.md`.

mod backend;
mod clouds;
mod moves;
mod runbook;

use crate::{program, support::net::Host, terminal::Terminal};

/// Starts a node that chats. The arguments begin with the URL.
fn start_node(host: &Host, arguments: &[&str], name: &str) -> Terminal {
    let mut command = host.command(program());
    command.arg("node").args(arguments).args(["--json", "--stdin", "--name", name]);
    Terminal::start(command)
}
