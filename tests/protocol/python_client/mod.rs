//! Runs the `unittest` files of this directory, which test the Python client and its examples.
//!
//! To run some of them by hand, set `EMNETCHAIN_BINARY=target/debug/EMNetChain` and run
//! `python3 -B tests/protocol/python_client/run.py test_stun`.

use crate::support::{privileged::require, python::python};

#[test]
#[ignore = "needs python3, openssl"]
fn the_python_client_passes_its_tests() {
    require(&["python3", "openssl"]);
    let output = python()
        .args([
            "-Wdefault",
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/protocol/python_client/run.py"),
        ])
        .env("EMNETCHAIN_BINARY", env!("CARGO_BIN_EXE_EMNetChain"))
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{report}");
    // Skips and expected failures turn the verdict into "OK (skipped=1)".
    assert!(report.lines().any(|line| line == "OK"), "not all tests ran:\n{report}");
    let count = report.lines().find_map(|line| line.strip_prefix("Ran ")?.split(' ').next());
    assert!(count.is_some_and(|count| count != "0"), "no test ran:\n{report}");
    assert!(!report.contains("ResourceWarning"), "something was left open:\n{report}");
}
