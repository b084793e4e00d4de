//! Clients that send endless data, or that request endless responses without reading them.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    thread,
    time::Duration,
};

use socket2::{Domain, SockRef, Socket, Type};
use tempfile::TempDir;

use super::{
    honest::{Honest, waiting},
    kernel::{Cost, crowd_turn},
};
use crate::support::{Client, Member, PATIENCE, Service, eventually, told};

/// How many bytes a flood sends if the service never stops it.
const FLOOD_BYTES: usize = 1 << 30;

/// How many bytes a flood may get to send: those read before the cut-off, plus the socket buffers.
const SENT_BYTES_MAX: usize = 16 << 20;

/// The allowed growth of resident memory, in KiB.
const GROWTH_KIB_MAX: u64 = 8 * 1024;

/// Sends `begin`, and repeats `forever` until [`FLOOD_BYTES`] are sent, the connection ends or a
/// write times out. Returns the number of bytes sent.
fn flood(stream: &TcpStream, begin: &str, forever: &str) -> usize {
    let mut stream = stream;
    stream.set_write_timeout(Some(Duration::from_millis(300))).unwrap();
    let chunk = forever.repeat(64 * 1024 / forever.len());
    let mut sent = 0;
    let chunks = std::iter::once(begin).chain(std::iter::repeat(chunk.as_str()));
    for chunk in chunks.filter(|chunk| !chunk.is_empty()) {
        match stream.write(chunk.as_bytes()) {
            Ok(count) => sent += count,
            Err(_) => return sent,
        }
        if sent >= FLOOD_BYTES {
            return sent;
        }
    }
    sent
}

/// Every server must cut off junk early, inside or outside a message, using little memory and CPU.
#[test]
fn endless_junk_is_cut_off() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &["--emnet-addr", "127.0.0.1:0"]);
    let mut honest = Honest::begin(&service);
    honest.rounds(10);
    let floods = [
        ("", "["),
        ("", "{"),
        ("", "\""),
        ("", " "),
        ("", "\0"),
        ("", "}"),
        ("", "{\"a\":"),
        ("", "{,"),
        ("GET / HTTP/1.1\r\n", "x"),
        ("{\"msg\":\"", "C"),
        ("{\"msg\":\"", "\\"),
        ("{\"msg\":", "["),
        ("{", "a:1,"),
        ("{\"a\":[", "[],"),
    ];
    let servers = ["EMNetChain", "EMDisi", "EMNet"];
    let flood_all = || {
        for server in servers {
            for (begin, forever) in floods {
                let stream = TcpStream::connect(service.address(server)).unwrap();
                let sent = flood(&stream, begin, forever);
                assert!(sent < SENT_BYTES_MAX, "{server}: {sent} bytes of {begin}{forever}...");
            }
        }
    };
    flood_all(); // warm up, because the first round's allocations may be kept
    let cost = Cost::begin(&service);
    honest.beside("endless junk", flood_all);
    cost.expect_kib(&service, "endless junk", GROWTH_KIB_MAX);
    let cut = 2.0 * (servers.len() * floods.len()) as f64;
    service.expect_metric("emnetchain_rejected_total{reason=\"flood\"}", cut);
    assert!(cost.cpu(&service) < PATIENCE, "{:?} of the processor", cost.cpu(&service));
}

/// The flooding client must still be linked, and the service must still notice its reset.
#[test]
fn the_service_stops_reading_an_endless_stream_after_a_request() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let mut honest = Honest::pairs(&service);
    honest.rounds(10);
    let cost = Cost::begin(&service);
    let waiting_flood = |number| {
        let mut stream = TcpStream::connect(service.chain()).unwrap();
        stream.write_all(Member(number).connect().as_bytes()).unwrap();
        service.expect_metric("emnetchain_clients", 1.0);
        let sent = flood(&stream, "", "{\"msg\":\"CONNECT\"} ");
        assert!(sent < SENT_BYTES_MAX, "{sent} bytes behind a request");
        stream
    };
    honest.beside("a stream behind a request", || {
        let stream = waiting_flood(1);
        SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
        drop(stream);
        service.expect_metric("emnetchain_clients", 0.0);

        let mut stream = waiting_flood(2);
        let mut next = waiting(&service, Member(3));
        assert_eq!(next.object(), told("tail", &Member(2).head()));
        let expected = told("head", &Member(3).tail());
        let mut answer = vec![0; expected.len()];
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(String::from_utf8(answer).unwrap(), expected);
    });
    cost.expect_kib(&service, "streams behind requests", GROWTH_KIB_MAX);
    service.expect_metric("emnetchain_connections{listener=\"chain\"}", 1.0);
}

/// The service may buffer only a few responses for each such EMNet client, and must keep serving an
/// EMNet client that does read.
#[test]
fn a_client_that_asks_without_end_and_never_reads_is_cut_off() {
    const CROWD: usize = 50;
    let _turn = crowd_turn();
    let dir = TempDir::new().unwrap();
    let arguments = ["--emnet-addr", "127.0.0.1:0", "--write-deadline", "500ms"];
    let service = Service::start(dir.path(), &arguments);
    let emnet = service.address("EMNet");
    let mut honest = Honest::begin(&service);
    let mut reader = Client::connect(emnet);
    honest.rounds(10);
    let cost = Cost::begin(&service);
    honest.beside("clients that ask and never read", || {
        let crowd: Vec<_> = (0..CROWD).map(|_| connect_narrow(emnet)).collect();
        thread::scope(|scope| {
            let floods = crowd.iter().map(|stream| scope.spawn(|| flood(stream, "", "{}")));
            let floods: Vec<_> = floods.collect();
            while !floods.iter().all(thread::ScopedJoinHandle::is_finished) {
                reader.send("{}");
                assert_eq!(reader.object().trim(), r#"{"msg":"FAILED"}"#);
            }
            let most = floods.into_iter().map(|flood| flood.join().unwrap()).max();
            println!("at most {most:?} bytes were sent");
            assert!(most < Some(SENT_BYTES_MAX));
        });
        eventually("they are all gone but the reader", || {
            (service.metric("emnetchain_connections{listener=\"emnet\"}") == 1.0).then_some(())
        });
    });
    cost.expect_kib(&service, "clients that ask and never read", GROWTH_KIB_MAX);
    service.expect_metric("emnetchain_rejected_total{reason=\"slow_reader\"}", CROWD as f64);
}

/// Connects with a small receive buffer, so that unread responses soon block the service's writes.
fn connect_narrow(address: SocketAddr) -> TcpStream {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None).unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    socket.set_send_buffer_size(64 * 1024).unwrap();
    socket.connect(&address.into()).unwrap();
    socket.into()
}

#[test]
fn all_pipelined_requests_are_answered_if_the_client_reads() {
    const REQUESTS: usize = 20_000;
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &["--emnet-addr", "127.0.0.1:0"]);
    let stream = TcpStream::connect(service.address("EMNet")).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut answers = String::new();
    thread::scope(|scope| {
        let mut writer = &stream;
        scope.spawn(move || {
            writer.write_all("{}".repeat(REQUESTS).as_bytes()).unwrap();
            writer.shutdown(std::net::Shutdown::Write).unwrap();
        });
        (&stream).read_to_string(&mut answers).unwrap();
    });
    assert_eq!(answers, "{\"msg\":\"FAILED\"}\n".repeat(REQUESTS));
}
