//! A single instance is killed, and all its members come back at once.

use std::{thread, time::Duration};

use super::{
    cpu_limit::CpuLimit,
    instances::{Setup, TlsKey},
    scenario::{DOWNTIME, Scenario, paced},
    size,
    talkers::Delivery,
};
use crate::is_soak;

/// A client's longest backoff, which a recovery may take however fast the service is.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The cost of a recovery, from the start of the instance until every member is ready.
struct Recovery {
    time: Duration,
    cpu_time: Duration,
}

enum Conditions {
    Normal,
    Paced,
    CpuShare(f64),
}

fn populate(setup: Setup) -> Scenario {
    Scenario::start(setup, size(200, 13_900))
}

fn kill_and_recover(scenario: &mut Scenario, conditions: Conditions) -> Recovery {
    if let Conditions::Paced = conditions {
        // Block the members from dialling during the downtime, so that they do not back off.
        scenario.members.pace(Some(0));
    }
    scenario.instances.kill_all();
    thread::sleep(DOWNTIME);
    let mark = scenario.mark();
    scenario.instances.start_all();
    let _limit = match conditions {
        Conditions::Normal => None,
        Conditions::Paced => {
            scenario.instances.wait_ready();
            scenario.members.pace(paced());
            None
        }
        Conditions::CpuShare(share) => {
            scenario.instances.running().next().map(|it| CpuLimit::start(it.pid(), share))
        }
    };
    let time = scenario.recover(&mark, scenario.members.count);
    let cpu_time = scenario.instances.cpu_time();
    eprintln!(
        "the instance's CPU time {cpu_time:.2?}, {:.2?} per member; handshakes shed: {:?}",
        cpu_time / scenario.members.count as u32,
        scenario.instances.metric("handshakes_shed_total"),
    );
    Recovery { time, cpu_time }
}

/// Measures a recovery. The long form repeats it with a paced crowd, which wastes no connections.
fn compare_with_paced(setup: Setup, delivery: Delivery) {
    let mut scenario = populate(setup);
    let Recovery { time, cpu_time } = kill_and_recover(&mut scenario, Conditions::Normal);
    scenario.check(delivery);
    if is_soak() {
        eprintln!("paced:");
        let paced = kill_and_recover(&mut scenario, Conditions::Paced).cpu_time;
        eprintln!(
            "=> CPU ÷ paced CPU: {:.2}; (time until all are back − 10 s) ÷ paced CPU: {:.2}",
            cpu_time.div_duration_f64(paced),
            time.saturating_sub(BACKOFF_MAX).div_duration_f64(paced),
        );
    }
}

fn with_tls(key: TlsKey) -> Setup {
    Setup { tls: Some(key), ..Setup::default() }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn members_without_tls_survive_a_restart() {
    compare_with_paced(Setup::default(), Delivery::Lossless);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, openssl"]
fn p256_members_survive_a_restart() {
    compare_with_paced(with_tls(TlsKey::P256), Delivery::Lossless);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, openssl"]
fn rsa_members_survive_a_restart() {
    compare_with_paced(with_tls(TlsKey::Rsa2048), Delivery::LossIsReported);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, openssl"]
fn websocket_members_with_tokens_survive_a_restart() {
    let setup = Setup { uses_websocket: true, requires_tokens: true, ..with_tls(TlsKey::P256) };
    compare_with_paced(setup, Delivery::Lossless);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, openssl"]
fn quarter_of_a_core_only_slows_a_restart() {
    let mut scenario = populate(with_tls(TlsKey::P256));
    let Recovery { time, cpu_time } = kill_and_recover(&mut scenario, Conditions::CpuShare(0.25));
    eprintln!("=> all are back after {time:.1?}, on {:.2} cores", cpu_time.div_duration_f64(time));
    scenario.check(Delivery::LossIsReported);
}

/// The instance is half full before the 300 members reconnect, so its limit per address applies.
#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn shared_address_locks_no_member_out_after_a_restart() {
    let setup =
        Setup { behind_one_address: 300, connections_max: size(640, 16_000), ..Setup::default() };
    let mut scenario = Scenario::start(setup, size(160, 8000));
    kill_and_recover(&mut scenario, Conditions::Normal);
    scenario.check(Delivery::Lossless);
}
