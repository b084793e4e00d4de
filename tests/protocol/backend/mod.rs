//! An application's back end, as `proto-docs/reference/back-end.md` describes it.

#[cfg(feature = "extra-tests")]
mod counter;
mod credentials;
mod description;
#[cfg(feature = "extra-tests")]
mod hopping;
#[cfg(feature = "extra-tests")]
mod load;
mod outcomes;
#[cfg(feature = "extra-tests")]
mod recipes;
mod routes;
mod stream;
mod tokens;
#[path = "../../service/relay/messages.rs"]
mod turn;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{
    Service,
    backend::{Player, Reply, call, keys_file, manage, sign, watch},
    eventually,
    operator::run,
};

fn start(flags: &[&str]) -> (Service, TempDir) {
    let dir = TempDir::new().unwrap();
    let keys = keys_file(dir.path());
    let service =
        Service::start(&dir.path().join("data"), &[&["--access-keys-file", &keys], flags].concat());
    service.wait_ready();
    (service, dir)
}

fn join(service: &Service, number: u32, chain: &str, user: &str) -> Result<Player, String> {
    Player::join(service.chain(), number, json!({"chain": chain, "sub": user}))
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
fn command(service: &Service, line: &str) -> String {
    let (code, said) = run(service, &Vec::from_iter(line.split(' ')));
    assert_eq!(code, 0, "{line}: {said}");
    said
}

fn program() -> std::process::Command {
    std::process::Command::new(env!("CARGO_BIN_EXE_EMNetChain"))
}
