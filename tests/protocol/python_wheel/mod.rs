//! Runs the `unittest` files of this directory, which test the wheel. The files spend most of their
//! time waiting, so each is a separate test and they run in parallel.
//!
//! To run some of them by hand, set `EMNETCHAIN_BINARY=target/debug/EMNetChain` and run
//! `$(proto-docs/clients/native/build) -B tests/protocol/python_wheel/run.py test_node.Leaving`.

use std::process::Command;

use crate::support::python::{assert_unittest_passes, wheel_python};

fn run(file: &str) {
    let run = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/protocol/python_wheel/run.py");
    assert_unittest_passes(Command::new(wheel_python()).args(["-IB", "-Wdefault", run, file]));
}

#[test]
#[ignore = "needs python3, maturin"]
fn nodes_work_with_asyncio() {
    run("test_node");
}

#[test]
#[ignore = "needs python3, maturin"]
fn nodes_start_without_a_with_block_and_by_a_list_of_urls() {
    run("test_starting");
}

#[test]
#[ignore = "needs python3, maturin"]
fn blocking_nodes_work_with_threads_and_signals() {
    run("test_blocking");
}

#[test]
#[ignore = "needs python3, maturin"]
fn forks_interrupts_timeouts_and_bad_options_are_handled() {
    run("test_mishaps");
}

#[test]
#[ignore = "needs python3, maturin"]
fn bad_arguments_are_refused_at_once_and_errors_name_their_cause() {
    run("test_arguments");
}

#[test]
#[ignore = "needs python3, maturin"]
fn a_panic_inside_a_node_raises_a_python_exception() {
    run("debug_crash");
}

#[test]
#[ignore = "needs python3, maturin"]
fn senders_are_verified_and_foreign_messages_ignored() {
    run("test_verified");
}

#[test]
#[ignore = "needs python3, maturin"]
fn a_host_manages_its_room() {
    run("test_room");
}

#[test]
#[ignore = "needs python3, maturin"]
fn the_example_ledger_is_safe_under_random_schedules() {
    run("test_ledger");
}

#[test]
#[ignore = "needs python3, maturin"]
fn programs_exit_cleanly_with_threads_and_tasks_inside_calls() {
    run("test_exit");
}

#[test]
#[ignore = "needs python3, maturin"]
fn an_orderly_exit_delivers_the_last_messages_or_fails() {
    run("test_orderly_exit");
}

#[test]
#[ignore = "needs python3, maturin"]
fn refusals_and_lasting_trouble_are_logged() {
    run("test_warnings");
}

#[test]
#[ignore = "needs python3, maturin"]
fn a_slow_member_delays_only_itself_and_a_grace_keeps_its_seat() {
    run("test_slow_members");
}

#[test]
#[ignore = "needs python3, maturin, python3-backend"]
fn the_recipes_of_the_manual_work() {
    run("test_recipes");
}

#[test]
#[ignore = "needs python3, maturin, nm"]
fn the_wheel_does_not_interfere_with_the_process_that_imports_it() {
    run("test_guest");
}

#[test]
#[ignore = "needs python3, maturin"]
fn members_call_each_other() {
    run("test_calls");
}
