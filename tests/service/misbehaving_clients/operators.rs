//! Misbehaving clients on the HTTP port.

use std::{io::Write, net::TcpStream, thread, time::Duration};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{honest::Honest, kernel::crowd_turn};
use crate::support::{
    Service,
    backend::{HttpConnection, keys_file, manage, watch},
    eventually,
    slow::SlowDisk,
};

/// More unfinished HTTP requests than the connection limit allows must block neither metrics and
/// health checks nor the clients that join a chain.
#[test]
fn slow_http_requests_do_not_block_metrics_or_health_checks() {
    let _turn = crowd_turn();
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let mut honest = Honest::begin(&service);
    honest.beside("slow requests", || {
        let mut slow: Vec<_> = (0..300).map(|_| begin(&service)).collect();
        for _ in 0..20 {
            slow.retain_mut(|stream| stream.write_all(b"x: y\r\n").is_ok());
            while slow.len() < 300 {
                slow.push(begin(&service)); // replace each connection that the service closed
            }
            for path in ["/metrics", "/livez", "/readyz", "/status"] {
                assert_eq!(service.get(path).0, 200, "{path}");
            }
            thread::sleep(Duration::from_millis(20));
        }
        let open = service.metric("emnetchain_connections{listener=\"http\"}");
        println!("{open} connections to the HTTP server are open");
        assert!(open <= 128.0, "{open} connections");
    });
}

fn begin(service: &Service) -> TcpStream {
    let mut stream = TcpStream::connect(service.address("HTTP")).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\n").unwrap();
    stream
}

/// Long enough for changes to pile up, and too short to count as a stalled disk on a busy machine.
const SYNC_TIME: Duration = Duration::from_millis(100);

/// Starts an instance with this descriptor limit, whose syncs the test can slow down.
fn start_with_slow_disk(files_max: usize) -> (Service, SlowDisk) {
    let disk = SlowDisk::create();
    let SlowDisk { syncs, dir, .. } = &disk;
    let (script, preload) = (format!(r#"ulimit -n {files_max}; exec "$@""#), syncs.wrapper());
    let wrapper = ["/bin/sh", "-c", &script, "sh"].into_iter();
    let wrapper = Vec::from_iter(wrapper.chain(preload.iter().map(String::as_str)));
    let flags = vec!["--access-keys-file".to_owned(), keys_file(dir.path())];
    let service = Service::try_start_through(&wrapper, &dir.path().join("data"), flags).unwrap();
    service.wait_ready();
    (service, disk)
}

/// Sends `room/close` on each of `count` new connections.
fn close_rooms(service: &Service, count: usize) -> Vec<HttpConnection> {
    let token = manage("*");
    Vec::from_iter((0..count).map(|number| {
        let mut connection = HttpConnection::open(service.address("HTTP")).unwrap();
        let body = json!({"chain": format!("room{number}")});
        connection.send("POST /api/v1/room/close", &token, &body).unwrap();
        connection
    }))
}

#[test]
fn health_checks_are_answered_beside_600_changes_which_all_succeed() {
    let _turn = crowd_turn();
    let (service, disk) = start_with_slow_disk(4096);
    disk.syncs.take(SYNC_TIME);
    let mut pool = close_rooms(&service, 600);
    assert_eq!(service.get("/livez").0, 200);
    disk.syncs.take(Duration::ZERO);
    for (status, body) in pool.iter_mut().map(|connection| connection.receive().unwrap()) {
        assert_eq!(status, 200, "{body}");
    }
    service.expect_metric("emnetchain_rooms", 600.0);
}

/// The exact limits depend on the machine here. `src/service/ops/http/tests/load.rs` checks them.
#[test]
fn without_spare_descriptors_a_change_beside_64_watches_succeeds_or_has_no_effect() {
    let _turn = crowd_turn();
    let (service, disk) = start_with_slow_disk(1024);
    let watches = Vec::from_iter((0..64).map(|_| watch(&service, "quiet", "")));
    assert!(watches.iter().all(|watch| watch.status == 200));
    disk.syncs.take(SYNC_TIME);
    let mut pool = close_rooms(&service, 300);
    assert_eq!(service.get("/livez").0, 200);
    disk.syncs.take(Duration::ZERO);
    let responses = pool.iter_mut().map(|connection| connection.receive().unwrap());
    let refusals = Vec::from_iter(responses.filter(|(status, _)| *status != 200));
    for (status, body) in &refusals {
        let error = body["error"].as_str().unwrap();
        assert!(*status == 503 && error.contains("at most 120"), "{status} {error}");
    }
    service.expect_metric("emnetchain_http_refusals_total", refusals.len() as f64);
    service.expect_metric("emnetchain_rooms", (300 - refusals.len()) as f64);
}

#[test]
fn stalled_bodies_and_idle_connections_yield_their_slots_to_new_requests() {
    let _turn = crowd_turn();
    let (service, _disk) = start_with_slow_disk(1024);
    let list = || {
        let mut connection = HttpConnection::open(service.address("HTTP")).ok()?;
        connection.send("GET /api/v1/chains", "", &Value::Null).ok()?;
        (connection.receive().ok()?.0 == 200).then_some(connection)
    };
    let head = format!(
        "POST /api/v1/room/close HTTP/1.1\r\nhost: localhost\r\n{}\
         content-type: application/json\r\ncontent-length: 2\r\n\r\n{{",
        service.admin_header()
    );
    let _stalled = Vec::from_iter((0..120).map(|_| {
        let mut stream = TcpStream::connect(service.address("HTTP")).unwrap();
        stream.write_all(head.as_bytes()).unwrap();
        stream
    }));
    assert_eq!(service.get("/livez").0, 200);
    // Open more connections than the server has slots, and keep each connection open.
    let _idle = Vec::from_iter((0..130).map(|_| eventually("a request gets a turn", list)));
}
