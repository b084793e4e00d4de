//! Ten thousand clients send complete, partial or invalid requests, and disconnect in various ways.

use std::{collections::BTreeSet, net::SocketAddr, path::PathBuf, thread};

use tempfile::TempDir;

use super::{
    honest::Honest,
    kernel::{Cost, crowd_turn},
};
use crate::support::{Client, Member, Service, TestRng, reconnect};

/// The total number of connections.
const CLIENTS: u16 = 10_000;

/// How many of the connections warm up the service before its memory is first measured.
const WARMING: u16 = 2_000;

/// How many clients run concurrently.
const THREADS: u16 = 8;

/// The allowed growth of resident memory in KiB, which covers the allocator's caches and the log.
const GROWTH_KIB_MAX: u64 = 24 * 1024;

/// The service must leak no descriptors, memory or registry records, and keep serving honest
/// clients.
#[test]
#[ignore = "long"]
fn churn_of_ten_thousand_clients_leaks_no_resources() {
    let _turn = crowd_turn();
    let seed = 0x5eed_0001;
    println!("seed {seed:#x}");
    let dir = TempDir::new().unwrap();
    // Shorten the times for which the service keeps a linked client that may reconnect, and the
    // request of an exited client that may only have half-closed.
    let times = ["--client-retention", "2s", "--retention", "1s", "--ask-max", "5s"];
    let service = Service::start(dir.path(), &times);
    let open_files = service.open_files();
    let mut honest = Honest::pairs(&service);
    honest.rounds(5);

    honest.beside("churn, to warm up", || churn(&service, seed, 0..WARMING));
    all_gone(&service, &open_files);
    let cost = Cost::begin(&service);
    honest.beside("churn", || churn(&service, seed, WARMING..CLIENTS));
    all_gone(&service, &open_files);
    cost.expect_kib(&service, "churn", GROWTH_KIB_MAX);
    honest.rounds(1);
}

fn all_gone(service: &Service, open_files: &BTreeSet<PathBuf>) {
    for gauge in [
        "emnetchain_connections{listener=\"chain\"}",
        "emnetchain_connections{listener=\"repair\"}",
        "emnetchain_asks",
        "emnetchain_repairs_pending",
        "emnetchain_links",
        "emnetchain_clients",
        "emnetchain_chains",
    ] {
        service.expect_metric(gauge, 0.0);
    }
    service.expect_no_leak(open_files);
}

fn churn(service: &Service, seed: u64, numbers: std::ops::Range<u16>) {
    let (chain, repair) = (service.chain(), service.repair());
    thread::scope(|scope| {
        for first in numbers.start..numbers.start + THREADS {
            let end = numbers.end;
            scope.spawn(move || {
                for number in (first..end).step_by(usize::from(THREADS)) {
                    come_and_go(
                        chain,
                        repair,
                        number,
                        TestRng::from_seed(seed ^ u64::from(number) << 32),
                    );
                }
            });
        }
    });
}

/// Runs one client, which sends nothing, junk, or part or all of a request, and then disconnects.
fn come_and_go(chain: SocketAddr, repair: SocketAddr, number: u16, mut chance: TestRng) {
    let (server, request) = match chance.below(2) {
        0 => (chain, Member(number).connect()),
        _ => (repair, reconnect(&format!("id {}", number / 2), &Member(number).head())),
    };
    let mut client = Client::connect(server);
    match chance.below(4) {
        0 => {}
        1 => client.send(&request[..chance.below(request.len())]),
        2 => client.send("junk and more junk"),
        _ => client.send(&request),
    }
    match chance.below(4) {
        0 => drop(client),
        1 => client.reset(),
        2 => {
            client.half_close();
            drop(client);
        }
        _ => {
            client.half_close();
            client.reset();
        }
    }
}
