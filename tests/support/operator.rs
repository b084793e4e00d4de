//! Runs the operator's commands against a running instance, and reads its status.

use std::process::Command;

use serde_json::Value;

use super::{Finish as _, Service, eventually};

/// Runs `EMNetChain cluster WORDS` against this instance. Returns the exit code and the output.
pub fn operate(service: &Service, words: &[&str]) -> (i32, String) {
    run(service, &[&["cluster"], words].concat())
}

/// Runs `EMNetChain WORDS` against this instance. Returns the exit code, and the standard output
/// followed by the standard error.
pub fn run(service: &Service, words: &[&str]) -> (i32, String) {
    let mut command = Command::new(crate::program());
    command.args(words).env_clear();
    command.envs(service.hidden_token_file().map(|file| ("EMNETCHAIN_ADMIN_TOKEN_FILE", file)));
    command.arg("--http-addr").arg(service.address("HTTP").to_string());
    let output = command.finish();
    let said = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap(), String::from_utf8(said).unwrap())
}

/// As [`operate`], but asserts that the command succeeds. Returns its output.
///
/// A busy machine can cause an election at any moment. A command that fails for that reason alone
/// is repeated, as an operator would repeat it.
#[track_caller]
pub fn done(service: &Service, words: &[&str]) -> String {
    const ELECTION: [&str; 2] = ["no longer leads; repeat this", "an election is in progress"];
    let (code, said) = eventually(&format!("{words:?} meets no election"), || {
        let (code, said) = operate(service, words);
        (code != 69 || !ELECTION.iter().any(|it| said.contains(it))).then_some((code, said))
    });
    assert_eq!(code, 0, "{words:?}: {said}");
    said
}

/// As [`operate`], but asserts that the command is refused (exit code 69), and that its output
/// contains every text in `expected`.
#[track_caller]
pub fn refused(service: &Service, words: &[&str], expected: &[&str]) {
    let (code, said) = operate(service, words);
    let is_told = expected.iter().all(|part| said.contains(part));
    assert!(code == 69 && is_told, "{words:?}: {code} {said}");
}

/// Returns the JSON of `/status`, or of a variant such as `/status?digest`.
pub fn read_status(service: &Service, path: &str) -> Value {
    serde_json::from_str(&service.get(path).1).expect("status is JSON")
}

/// Returns `Some` if an instance is ready, in the form that `eventually` takes.
pub fn is_ready(service: &Service) -> Option<()> {
    (service.get("/readyz").0 == 200).then_some(())
}
