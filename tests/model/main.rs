//! Tests the registry against a *model*: a second, independent implementation of
//! `proto-docs/protocol/chains.md`.
//!
//! Each seed generates a sequence of commands. After each command, the registry must agree with the
//! model, and with a replica that is rebuilt from the image at random points. The answers to
//! sessions must also satisfy the invariants in `answer_checks`. At the end, a replay of the whole
//! log must give the same registry. A failure prints its seed, and a minimised sequence that
//! reproduces it.
//!
//! A quarter of the sequences stay at rules version 2. A quarter are raised to a later version at a
//! random step, and the other half at the start. The `Weights` choose the later version.
//!
//! - `EMNETCHAIN_TEST_SEED=7 cargo harness --test model` starts at that seed instead of 0.
//! - `EMNETCHAIN_SEQUENCES=1000000 cargo harness --test model` runs that many sequences of each
//!   kind.

mod answer_checks;
mod client_sim;
mod farewells;
mod generate;
mod liveness;
mod memory;
mod mirror;
mod model;
mod pools;
mod restore;
mod rooms;
mod run;

use client_sim::Scenario;
use emnetchain_fuzz::TestRng;
use emnetchain_service::registry::{Registry, Rules};
use generate::{
    ANYTHING, CHURN, CROWD, HOLD_DOWNS, HONEST, ICE, KEYS, LEGACY_MIXES, OUTAGES, PROTOCOL_2,
    PROTOCOL_2_MIXES, RUNS, TIGHT, Weights, under_newest_rules, upgraded_from_13,
};
use liveness::survivors_become_one_path as assert_heals;
use model::{Model, Planted};

/// Declares two tests for each `name: seeds, check`: `name::sample` checks 2 % of the seeds, so
/// that plain `cargo test` covers every property quickly, and `name::full` checks them all.
macro_rules! properties {
    ($($name:ident: $seeds:literal, $check:expr;)*) => {$(
        mod $name {
            use super::*;

            #[test]
            fn sample() {
                seeds(u64::div_ceil($seeds, 50)).for_each($check);
            }

            #[test]
            #[ignore = "long"]
            fn full() {
                seeds($seeds).for_each($check);
            }
        }
    )*};
}

// `make search` plays only the properties under the newest rules. Released rules are frozen with
// their quirks, so a new failure under them could not be mended.
properties! {
    clients_that_live_and_die: 5_000, |seed| assert_agrees(seed, HONEST);
    clients_that_do_anything: 5_000, |seed| assert_agrees(seed, ANYTHING);
    bounds_and_short_times: 5_000, |seed| assert_agrees(seed, TIGHT);
    crowds_that_cause_evictions: 2_000, |seed| assert_agrees(seed, CROWD);
    protocol_2_clients_among_legacy_clients: 3_000, |seed| assert_agrees(seed, PROTOCOL_2);
    clients_that_sleep_and_are_abandoned: 2_000, |seed| assert_agrees(seed, CHURN);
    clients_with_ice_beside_others: 500, |seed| assert_agrees(seed, ICE);
    clients_that_outlast_outages: 2_000, |seed| assert_agrees(seed, OUTAGES);
    clients_with_keys_beside_others: 500, |seed| assert_agrees(seed, KEYS);
    clients_under_the_newest_rules: 3_000, |seed| assert_newest_agrees(seed, PROTOCOL_2_MIXES);
    legacy_clients_under_the_newest_rules: 3_000, |seed| assert_newest_agrees(seed, LEGACY_MIXES);
    mixed_rooms_under_the_newest_rules: 3_000,
        |seed| assert_agrees(seed, upgraded_from_13(seed, PROTOCOL_2_MIXES));
    rooms_with_tokens_removals_and_state: 1_000, |seed| rooms::assert_agrees(seed, Rules::V7);
    rooms_with_grants_and_a_back_end: 1_000, |seed| rooms::assert_agrees(seed, Rules::V8);
    rooms_with_retries_and_replacements: 1_000, |seed| rooms::assert_agrees(seed, Rules::V10);
    rooms_with_an_operator: 1_000, |seed| rooms::assert_agrees(seed, Rules::V12);
    rooms_with_the_grant_write: 1_000, |seed| rooms::assert_agrees(seed, Rules::V14);
    rooms_under_the_newest_rules: 1_000, |seed| rooms::assert_agrees(seed, Rules::NEWEST);
    seats_under_the_newest_rules: 1_000, |seed| drop(pools::assert_agrees(seed));
    runs_that_are_cut_off_and_return: 1_500, |seed| assert_agrees(seed, RUNS);
    neighbours_that_hold_each_other_down: 1_500, |seed| assert_agrees(seed, HOLD_DOWNS);
    survivors_of_many_runs_become_one_path: 1_000, |seed| assert_heals(seed, RUNS);
    survivors_become_one_path: 1_000, |seed| assert_heals(seed, HONEST);
    survivors_of_a_crowd_become_one_path: 1_000, |seed| assert_heals(seed, CROWD);
    survivors_of_anything_become_one_path: 1_000, |seed| assert_heals(seed, ANYTHING);
    survivors_under_the_newest_rules: 1_000, assert_newest_heals;
    restored_registries_run_on: 500, |seed| restore::assert_runs_on(seed, KEYS);
    a_chain_of_200_loses_a_third: 20, liveness::a_third_is_killed_at_once;
    honest_clients_live_together: 60, |seed| assert_scenarios_pass(seed, oldest_rules(seed));
    honest_clients_under_the_newest_rules: 30, |seed| assert_scenarios_pass(seed, Rules::NEWEST);
}

/// The ends of a gap are linked when its window ends, before either is cut off as an obstacle.
#[test]
fn the_ends_of_a_gap_are_linked_when_its_gather_window_ends() {
    assert_agrees(243_245_716, HOLD_DOWNS);
}

/// In this sequence, a request expires in the same millisecond as a hold-down earlier in the chain.
#[test]
fn older_rules_may_send_an_extra_update_when_a_hold_down_ends() {
    assert_agrees(390_467_556, OUTAGES);
}

/// A request of the next client expires at the end of a hold-down, so only the new link is sent.
#[test]
fn a_neighbours_expiring_request_adds_no_update() {
    assert_agrees(856_144_615, ICE);
}

/// In this sequence, a membership times out in the same millisecond as a hold-down.
#[test]
fn the_newest_rules_send_no_extra_update_when_a_hold_down_ends() {
    assert_newest_agrees(1_052_725_623, PROTOCOL_2_MIXES);
}

/// In this sequence, a newcomer replaces the first client of a cut-off run, and the rest of that
/// run returns.
#[test]
fn a_cut_off_run_returns_behind_a_joining_newcomer() {
    assert_agrees(390_467_683, ICE);
}

/// A socket retries an old repair id, stops belonging to its client, and retries the id 6 s later.
#[test]
fn the_cached_answer_to_a_superseded_repair_id_expires() {
    assert_agrees(1_032_330_299, RUNS);
}

#[test]
#[ignore = "long"]
fn planted_protocol_2_bugs_are_detected() {
    assert_detected(PROTOCOL_2, &Planted::PROTOCOL_2_BUGS);
}

#[test]
#[ignore = "long"]
fn planted_eviction_bugs_are_detected() {
    assert_detected(CROWD, &Planted::EVICTION_BUGS);
}

#[test]
#[ignore = "long"]
fn planted_hold_down_bugs_are_detected() {
    assert_detected(HOLD_DOWNS, &Planted::HOLD_DOWN_BUGS);
}

#[test]
#[ignore = "long"]
fn planted_churn_bugs_are_detected() {
    assert_detected(CHURN, &Planted::CHURN_BUGS);
}

#[test]
#[ignore = "long"]
fn planted_ice_bugs_are_detected() {
    assert_detected(ICE, &Planted::ICE_BUGS);
}

#[test]
#[ignore = "long"]
fn planted_outage_bugs_are_detected() {
    assert_detected(OUTAGES, &Planted::OUTAGE_BUGS);
}

#[test]
#[ignore = "long"]
fn planted_key_bugs_are_detected() {
    assert_detected(KEYS, &Planted::KEY_BUGS);
}

#[test]
#[ignore = "long"]
fn planted_answers_that_outlive_their_clients_are_detected() {
    assert_detected(under_newest_rules(0, &[ANYTHING]), &[Planted::AnswersOutliveClients]);
}

#[test]
#[ignore = "slow"]
fn planted_separation_bugs_are_detected() {
    assert_detected(upgraded_from_13(0, &[PROTOCOL_2]), &Planted::SEPARATION_BUGS);
}

/// Disables each rule that protects honest clients from hostile or unlucky clients, one rule at a
/// time. Without the rule, some scenario must fail.
#[test]
#[ignore = "long"]
fn planted_bugs_that_harm_honest_clients_are_detected() {
    let finds = |planted: &Planted, seed| {
        let hurts = |scenario| {
            client_sim::run_scenario(Model::with(*planted), oldest_rules(seed), seed, scenario)
                .is_err()
        };
        Scenario::ALL.into_iter().any(hurts)
    };
    let found = |planted| (0..60).find(|seed| finds(planted, *seed));
    let found: Vec<_> = Planted::HARMFUL_BUGS.iter().map(|it| (it, found(it))).collect();
    assert!(found.iter().all(|(_, seed)| seed.is_some()), "not found: {found:?}");
    assert!(!(0..20).any(|seed| finds(&Planted::Nothing, seed)));
}

/// Asserts that the sequences detect each of these planted bugs, and report nothing without a bug.
fn assert_detected(weights: Weights, bugs: &[Planted]) {
    let finds = |planted| (0..400).find(|seed| run::finds(*seed, weights, planted));
    let found: Vec<_> = bugs.iter().map(|planted| (planted, finds(*planted))).collect();
    assert!(found.iter().all(|(_, seed)| seed.is_some()), "not found: {found:?}");
    assert!((0..20).all(|seed| !run::finds(seed, weights, Planted::Nothing)));
}

fn assert_agrees(seed: u64, weights: Weights) {
    if let Err(failure) = run::run_seed(seed, weights) {
        panic!(
            "seed {seed} fails, replay with\n  EMNETCHAIN_TEST_SEED={seed} cargo harness --test \
             model sample\n{failure}"
        );
    }
}

fn assert_newest_agrees(seed: u64, mixes: &[Weights]) {
    assert_agrees(seed, under_newest_rules(seed, mixes));
}

fn assert_newest_heals(seed: u64) {
    assert_heals(seed, under_newest_rules(seed, &[RUNS, HONEST, CROWD, ANYTHING]));
}

/// The defences against hostile clients must hold under rules versions 2 and 3 too.
fn oldest_rules(seed: u64) -> Rules {
    if seed.is_multiple_of(2) { Rules::FIRST } else { Rules::V3 }
}

fn assert_scenarios_pass(seed: u64, rules: Rules) {
    for scenario in Scenario::ALL {
        if let Err(failure) = client_sim::run_scenario(Registry::default(), rules, seed, scenario) {
            panic!("seed {seed} of {scenario:?}: {failure}");
        }
    }
}

fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let first = number("EMNETCHAIN_TEST_SEED").unwrap_or(0);
    (0..number("EMNETCHAIN_SEQUENCES").unwrap_or(count)).map(move |at| first.wrapping_add(at))
}
