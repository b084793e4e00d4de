//! No request and no reader is cut off because the HTTP port is busy (`deploy/http.md`, "Limits").

use std::{thread, time::Duration};

use emnetchain_common::{base::clock, platform::process::raise_descriptor_limit};

use super::*;
use crate::support::{backend::HttpConnection, slow::SlowDisk};

/// Starts an instance on which each disk sync takes `sync_time`.
fn start_slow(sync_time: Duration) -> (Service, SlowDisk) {
    let disk = SlowDisk::create();
    let (dir, wrapper) = (&disk.dir, disk.syncs.wrapper());
    let wrapper = Vec::from_iter(wrapper.iter().map(String::as_str));
    let flags = vec!["--access-keys-file".to_owned(), keys_file(dir.path())];
    let service = Service::try_start_through(&wrapper, &dir.path().join("data"), flags).unwrap();
    service.wait_ready();
    disk.syncs.take(sync_time);
    (service, disk)
}

/// Opens all connections first, as an async pool does, and then sends `room/close` on each.
fn send_at_once(service: &Service, count: usize) -> Vec<HttpConnection> {
    let open = |_| HttpConnection::open(service.address("HTTP")).unwrap();
    let (mut pool, token) = (Vec::from_iter((0..count).map(open)), manage("*"));
    for (number, connection) in pool.iter_mut().enumerate() {
        let body = json!({"chain": format!("room{number}")});
        connection.send("POST /api/v1/room/close", &token, &body).unwrap();
    }
    pool
}

#[test]
fn more_requests_than_connections_wait_for_their_turn() {
    // An instance refuses changes once a write has waited for 1.25 s. A write may wait for two
    // syncs, and on a busy machine also for the CPU, so longer syncs would leave too little margin.
    let (service, _disk) = start_slow(Duration::from_millis(100));
    let mut pool = send_at_once(&service, 300);
    assert_eq!(service.get("/livez").0, 200);
    let responses = pool.iter_mut().map(HttpConnection::receive).enumerate();
    let failures = Vec::from_iter(responses.filter(|(_, it)| !matches!(it, Ok((200, _)))));
    assert!(failures.is_empty(), "{failures:?}");
    service.expect_metric("emnetchain_rooms", 300.0);
}

#[test]
fn an_orderly_stop_answers_the_changes_that_are_under_way() {
    let (mut service, _disk) = start_slow(Duration::from_millis(300));
    let mut pool = send_at_once(&service, 20);
    // Connections are accepted in order, so the instance has all twenty.
    assert_eq!(service.get("/livez").0, 200);
    assert!(service.stop().success());
    let statuses = Vec::from_iter(pool.iter_mut().map(|it| it.receive().unwrap().0));
    assert!(statuses.iter().all(|status| [200, 503].contains(status)), "{statuses:?}");
    let done = statuses.iter().filter(|status| **status == 200).count();
    service.start_again().expect_metric("emnetchain_rooms", done as f64);
}

#[test]
#[ignore = "long"]
fn a_busy_connection_is_closed_after_its_lifetime_with_notice_in_the_last_response() {
    let (service, _disk) = start_slow(Duration::from_millis(300));
    let began = clock::now();
    let mut connection = HttpConnection::open(service.address("HTTP")).unwrap();
    while !connection.is_closing {
        assert!(clock::now() - began < Duration::from_secs(120), "it has a lifetime");
        assert_eq!(connection.call("/close", &json!({"chain": "blue"})).unwrap().0, 200);
    }
    assert!(clock::now() - began >= Duration::from_secs(60));
    assert!(connection.receive().is_err());
}

#[test]
#[ignore = "long"]
fn a_slow_reader_gets_a_list_of_14000_members_and_a_stalled_reader_is_dropped() {
    const MEMBERS: u32 = 14_000;
    // A busy instance serves the newest handshake first, so more threads could starve each other.
    const THREADS: u32 = 4;
    let (service, _dir) = start(&[]);
    raise_descriptor_limit().unwrap();
    let join_share = |first| {
        let numbers = (first..=MEMBERS).step_by(THREADS as usize);
        // With these names, the list is longer than the buffers of a connection.
        let player = |number| {
            let (chain, user) = (format!("{:064}", number / 4), format!("{number:0128}"));
            eventually("it joins", || join(&service, number, &chain, &user).ok())
        };
        let (mut players, mut pinged_at) = (Vec::<Player>::new(), clock::now());
        for number in numbers {
            players.push(player(number));
            // On a slow machine, the first sessions would time out before the last have begun.
            if clock::now() - pinged_at > Duration::from_secs(25) {
                pinged_at = clock::now();
                for player in &mut players {
                    player.exchange(&json!({"msg": "PING"}), "PONG").unwrap();
                }
            }
        }
        players
    };
    let _players = thread::scope(|scope| {
        let threads = Vec::from_iter((1..=THREADS).map(|n| scope.spawn(move || join_share(n))));
        Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
    });
    let [mut slow, _stalled] = [(); 2].map(|()| watch(&service, "*", ""));
    let mut listed = 0;
    for count in 0.. {
        let (_, event) = slow.event().expect("the list is complete");
        if event["event"] == "listed" {
            break;
        }
        listed += u32::from(event["event"] == "joined");
        // Outside the soak test, read slowly for only 70 s, which is over twice the timeout.
        if count < 3500 || crate::support::is_soak() {
            thread::sleep(Duration::from_millis(20));
        }
    }
    assert_eq!(listed, MEMBERS);
    drop(slow);
    service.expect_metric("emnetchain_watch_streams", 0.0);
}
