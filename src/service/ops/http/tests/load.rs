//! Health checks and metrics never wait behind requests to the API (`deploy/http.md`, "Limits").

use super::*;

/// 15 requests are handled at a time.
const CONNECTIONS_MAX: usize = 16;

fn start(spare: usize, fake: &Arc<Fake>) -> Bench {
    let options = HttpOptions { connections_max: CONNECTIONS_MAX, ..HttpOptions::default() };
    Bench::start_with(options, spare, Arc::clone(fake))
}

/// Returns a request whose whole body would be `{}`.
fn change(body: &str) -> String {
    format!(
        "POST /api/v1/cluster/drain HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer secret\r\n\
         connection: close\r\ncontent-type: application/json\r\ncontent-length: 2\r\n\r\n{body}"
    )
}

async fn send_change(bench: &Bench, body: &str) -> TcpStream {
    let mut stream = bench.connect().await;
    stream.write_all(change(body).as_bytes()).await.unwrap();
    stream
}

async fn expect_health(bench: &Bench) {
    for (path, code) in [("/livez", 200), ("/readyz", 503), ("/metrics", 200), ("/status", 200)] {
        let answer = bench.ask(&format!("GET {path}")).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {code} ")), "{path}: {answer}");
        assert!(!answer.contains("nothing changed"), "{path}: {answer}");
    }
}

#[tokio::test]
async fn health_checks_are_answered_while_no_change_finishes() {
    // The spare descriptors, the changes, and how many of them the server holds.
    for (spare, sent, held) in [(0, 15, 15), (0, 16, 15), (0, 80, 15), (65, 80, 80), (64, 80, 79)] {
        let fake = Arc::new(Fake::new());
        let (bench, lock) = (start(spare, &fake), fake.drain_lock.write().await);
        let mut changes = Vec::new();
        for _ in 0..sent {
            changes.push(send_change(&bench, "{}").await);
        }
        expect_health(&bench).await;
        assert_eq!(fake.changes(), 15);
        assert_eq!(bench.metrics.http_requests_waiting.get(), held - 15);
        assert_eq!(bench.metrics.http_refusals.get() as i64, sent - held);
        drop(lock);
        for (number, stream) in (0..).zip(&mut changes) {
            let answer = rest(stream).await;
            if number < held {
                assert!(answer.starts_with("HTTP/1.1 200 "), "{number}: {answer}");
            } else {
                assert!(answer.starts_with("HTTP/1.1 503 ") && answer.contains("retry-after: 1"));
                assert!(error(&answer).contains(&format!("at most {held} ")), "{answer}");
            }
        }
        assert_eq!(fake.changes() as i64, held - 15, "a refused request has changed nothing");
    }
}

/// The fake's changes need no disk, so only their CPU time could hold the health check up.
#[tokio::test]
async fn a_burst_is_accepted_before_any_of_its_changes_is_handled() {
    let fake = Arc::new(Fake::new());
    let bench = Bench::start_with(HttpOptions::default(), 100, Arc::clone(&fake));
    // Blocking calls, so that the server first runs when all connections are in the backlog.
    let _changes = Vec::from_iter((0..20).map(|_| {
        let mut stream = std::net::TcpStream::connect(bench.address).unwrap();
        io::Write::write_all(&mut stream, change("{}").as_bytes()).unwrap();
        stream
    }));
    while fake.changes() == 0 {
        yield_now().await;
    }
    assert_eq!(bench.metrics.accepted.with_label_values(&["http"]).get(), 20);
}

#[tokio::test]
async fn a_stalled_body_gives_its_turn_to_a_waiting_request() {
    let fake = Arc::new(Fake::new());
    let bench = start(100, &fake);
    let mut stalled = Vec::new();
    for _ in 0..15 {
        stalled.push(send_change(&bench, "{").await);
    }
    let mut waiting = send_change(&bench, "{}").await;
    expect_health(&bench).await;
    assert!(rest(&mut waiting).await.starts_with("HTTP/1.1 200 "));
    assert!(bench.metrics.http_evictions.get() > 0);
    assert_eq!(fake.changes(), 1);
}
