//! Measures the heap memory that the registry uses per entry, and checks that it is freed when
//! entries expire.

use emnetchain_common::base::{
    ids::{Incarnation, InstanceId, OrphanAddr, PeerId, RepairId, SessionId, Socket, Source},
    limits,
};
use emnetchain_service::registry::{Command, Totals};

use super::{
    allocator::allocated,
    driver::{Driver, Payload},
    sizing::budget,
};

const ROOMS: u64 = 1000;

/// Returns the driver after `fill`, and the bytes by which its heap grew.
fn heap_of(payload: Payload, fill: impl FnOnce(&mut Driver)) -> (Driver, u64) {
    let mut driver = Driver::new(payload);
    let before = allocated();
    fill(&mut driver);
    (driver, u64::try_from(allocated() - before).unwrap())
}

/// Asserts that an entry's heap, plus 20 % for allocator overhead, fits its documented budget.
#[track_caller]
fn assert_within_budget(bound: &str, heap_each: u64) {
    assert!(heap_each * 6 / 5 <= budget(bound), "{heap_each} bytes for each of {bound}");
}

#[test]
fn a_client_in_an_abandoned_room_of_two_takes_about_a_kilobyte() {
    for (has_keys, bytes_max) in [(false, 1100), (true, 1180)] {
        let (driver, heap) = heap_of(Payload::Plain, |driver| {
            driver.has_keys = has_keys;
            driver.abandon(ROOMS, 2);
        });
        let Totals { clients, chains, links, .. } = driver.registry.totals();
        assert_eq!((clients, chains, links), (2 * ROOMS, ROOMS, ROOMS));
        assert!(heap / clients < bytes_max, "{} bytes each", heap / clients);
    }
}

#[test]
fn the_memory_of_short_lived_rooms_is_freed_after_the_retention() {
    let mut peak = 0;
    let (driver, left) = heap_of(Payload::Plain, |driver| {
        let before = allocated();
        driver.churn(ROOMS / 2);
        peak = u64::try_from(allocated() - before).unwrap();
        let Totals { chains, cut_off, .. } = driver.registry.totals();
        assert!(chains == ROOMS / 4 && cut_off > 0, "the rooms without LEAVE stay, broken");
        driver.registry.check().unwrap();
        assert!(driver.drain().is_some());
    });
    assert_eq!(driver.registry.totals(), Totals::default());
    assert!(left < peak / 100, "{left} of {peak} bytes are left");
}

#[test]
fn the_largest_clients_stay_within_the_documented_budget() {
    let workloads: [fn(&mut Driver); 3] = [
        |driver| drop(driver.fill(ROOMS, 1)),
        |driver| driver.churn(ROOMS / 2),
        // The second client of each room is reported and cut off, which adds `Section` records.
        |driver| {
            let second = driver.fill(ROOMS / 2, 2).split_off(ROOMS as usize / 2);
            let gone = second.into_iter().map(|session| Command::Disconnect { session });
            let reports = driver.apply(gone);
            driver.apply(reports);
            assert_eq!(driver.registry.totals().cut_off, ROOMS / 2);
        },
    ];
    for workload in workloads {
        let (driver, heap) = heap_of(Payload::Largest, workload);
        assert_within_budget("clients_max", heap / driver.registry.totals().clients);
    }
}

/// Returns the session, source and address of an unknown socket in its own IPv6 network.
fn stranger(number: u64) -> (SessionId, Source, Socket) {
    let (instance, incarnation) = (InstanceId(1), Incarnation(1));
    let socket = Socket::parse(&format!("[2a00:0:{number:x}::1]:1000")).unwrap();
    let session = SessionId { instance, incarnation, connection: number };
    (session, Source::of(socket.endpoint().ip), socket)
}

#[test]
fn the_largest_repair_requests_and_emnet_entries_stay_within_the_documented_budgets() {
    const COUNT: u64 = 1000;
    // The first COUNT sockets pair up, and each leaves a cached answer. Another COUNT keep waiting.
    let callers = (0..2 * COUNT).map(|number| {
        let (session, source, socket) = stranger(number);
        let id = if number < COUNT { number / 2 } else { number };
        let id = RepairId(format!("{id:0width$}", width = limits::REPAIR_ID_BYTES_MAX).into());
        Command::Reconnect { session, source, id, orphan: OrphanAddr(socket) }
    });
    let (driver, heap) = heap_of(Payload::Plain, |driver| drop(driver.apply(callers)));
    let registry = &driver.registry;
    assert_eq!(registry.totals().repairs_pending, COUNT);
    assert_eq!(registry.dataset().records.len() as u64, 2 * COUNT);
    assert_within_budget("repairs_max", heap / COUNT);

    let peers = (0..COUNT).map(|number| {
        let (session, source, _) = stranger(number);
        let address = "a".repeat(limits::PEER_TEXT_BYTES_MAX);
        Command::AddPeer { session, source, address, candidate: PeerId(number as u32) }
    });
    let (driver, heap) = heap_of(Payload::Plain, |driver| drop(driver.apply(peers)));
    assert_eq!(driver.registry.totals().peers, COUNT);
    assert_within_budget("peers_max", heap / COUNT);
}
