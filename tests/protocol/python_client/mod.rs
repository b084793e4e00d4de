//! Runs the `unittest` files of this directory, which test the Python client and its examples.
//!
//! To run some of them by hand, set `EMNETCHAIN_BINARY=target/debug/EMNetChain` and run
//! `python3 -B tests/protocol/python_client/run.py test_stun`.

use crate::support::{
    privileged::require,
    python::{assert_unittest_passes, python},
};

#[test]
#[ignore = "needs python3, openssl"]
fn the_python_client_passes_its_tests() {
    require(&["python3", "openssl"]);
    let run = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/protocol/python_client/run.py");
    assert_unittest_passes(python().args(["-Wdefault", run]));
}
