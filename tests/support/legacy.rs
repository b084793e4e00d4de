//! Data directories of version 0.2.0, and the answers that their clients were given.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::{Client, Service};

/// The flags for a service that is asked for a fixture's answers: EMNet is on, and requests do not
/// expire during a slow test.
pub const FLAGS: [&str; 4] = ["--emnet-addr", "127.0.0.1:0", "--resume-grace", "10min"];

/// Returns the path of a fixture. `EMNETCHAIN_LEGACY_FIXTURES` selects another directory, for
/// larger fixtures that were made the same way.
pub fn fixture(name: &str) -> PathBuf {
    let kept = crate::repository().join("tests/fixtures/v0.2.0");
    std::env::var_os("EMNETCHAIN_LEGACY_FIXTURES").map_or(kept, PathBuf::from).join(name)
}

/// Copies a fixture to a path that does not exist yet.
pub fn copy(name: &str, to: &Path) {
    crate::copy_dir(&fixture(name), to);
}

/// Asks the services in turn for every link, pending repair and EMNet id of a fixture.
pub fn assert_answers(name: &str, services: &[&Service]) {
    let rows = fs::read_to_string(fixture(name).join("answers.txt")).unwrap();
    assert!(rows.lines().count() > 10);
    for (row, service) in rows.lines().zip(services.iter().cycle()) {
        let cells: Vec<&str> = row.split('\t').collect();
        let (address, key) = match cells[0] {
            "chain" => (service.chain(), "ip"),
            "dis" => (service.repair(), "ip"),
            _ => (service.address("EMNet"), "IP"),
        };
        let mut client = Client::say(address, cells[1]);
        for expected in &cells[2..] {
            let answer: serde_json::Value = serde_json::from_str(&client.object()).unwrap();
            assert_eq!(answer[key], *expected, "{row}");
        }
    }
}
