//! Access control over real connections: proxied, cross-site and DNS-rebinding requests.

use std::collections::BTreeMap;

use super::*;
use crate::base::{
    clock,
    limits::{LOCAL_RATE_FACTOR, TOKEN_GUESS_INTERVAL, TOKEN_GUESSES_BURST},
};

const BY_A_PROXY: [&str; 5] = [
    "x-forwarded-for: 198.51.100.7\r\n",
    "x-forwarded-proto: https\r\n",
    "forwarded: for=198.51.100.7\r\n",
    "via: 1.1 proxy\r\n",
    "x-real-ip: 198.51.100.7\r\n",
];
const SECRET: &str = "authorization: Bearer secret\r\n";

/// Asks for the drain of the instance; the code, and what it says.
async fn drain(bench: &Bench, headers: &str) -> (String, String) {
    let body = "content-type: application/json\r\ncontent-length: 2\r\n";
    let host = if headers.contains("host: ") { "" } else { "host: localhost\r\n" };
    let request = format!(
        "POST /api/v1/cluster/drain HTTP/1.1\r\n{host}{headers}{body}connection: close\r\n\r\n{{}}"
    );
    let mut stream = bench.connect().await;
    stream.write_all(request.as_bytes()).await.unwrap();
    let answer = rest(&mut stream).await;
    (answer[9..12].to_owned(), answer)
}

fn code(answer: &str) -> &str {
    &answer[9..12]
}

/// Proves that no request becomes the host's own by way of a proxy.
#[tokio::test]
async fn a_change_through_a_proxy_needs_the_admin_token() {
    let bench = Bench::start(HttpOptions::default());
    let (refused, says) = drain(&bench, "").await;
    assert!(refused == "403" && says.contains("--admin-token-file"), "{says}");
    assert_eq!(drain(&bench, SECRET).await.0, "200");
    for header in BY_A_PROXY {
        assert_eq!(drain(&bench, header).await.0, "403", "{header}");
        assert_eq!(drain(&bench, &format!("{header}{SECRET}")).await.0, "200", "{header}");
    }
}

#[tokio::test]
async fn only_a_direct_request_learns_where_the_local_token_is() {
    let (bench, dir) = (Bench::start(HttpOptions::default()), tempfile::tempdir().unwrap());
    assert!(!drain(&bench, "").await.1.contains("emnetchain-token-file"));
    bench.secret.send_replace(AdminToken::create_local(dir.path(), bench.address).unwrap());
    let file = dir.path().join("admin.token");
    let (refused, says) = drain(&bench, "").await;
    let header = format!("emnetchain-token-file: {}\r\n", file.display());
    assert!(refused == "403" && says.contains(&header), "{says}");
    for header in BY_A_PROXY.into_iter().chain(["host: evil.example\r\n"]) {
        let (refused, says) = drain(&bench, header).await;
        assert!(refused == "403" && !says.contains("emnetchain-token-file"), "{header}{says}");
        let backup = bench.say("GET", "/api/v1/backup", header).await;
        assert_eq!(code(&backup), "403", "{header}");
    }
    let token = std::fs::read_to_string(file).unwrap();
    let header = format!("authorization: Bearer {}\r\n", token.trim());
    assert_eq!(drain(&bench, &header).await.0, "200");
}

/// Proves that a name that leads here by a trick of a name server changes and reads nothing.
#[tokio::test]
async fn a_request_with_a_foreign_host_header_is_not_trusted_as_local() {
    let bench = Bench::start(HttpOptions::default());
    for host in ["203.0.113.9", "evil.example", "[2001:db8::1]:9180"] {
        let host = format!("host: {host}\r\n");
        assert_eq!(drain(&bench, &host).await.0, "403", "{host}");
        for path in [
            "/",
            "/status",
            "/api/v1/chain",
            "/api/v1/explain?address=10.0.0.2:1",
            "/api/v1/find?text=a",
        ] {
            let answer = bench.say("GET", path, &host).await;
            assert!(code(&answer) == "403" && answer.contains("`Host`"), "{host}{path}{answer}");
        }
        for path in ["/metrics", "/livez"] {
            assert_eq!(code(&bench.say("GET", path, &host).await), "200", "{host}{path}");
        }
    }
}

/// Proves that no page of another site has a visitor's browser start a backup, or anything else.
#[tokio::test]
async fn cross_site_requests_are_refused() {
    let bench = Bench::start(HttpOptions::default());
    for shown in [SECRET, ""] {
        for site in ["origin: http://evil.example\r\n", "sec-fetch-site: cross-site\r\n"] {
            let headers = format!("{site}{shown}");
            for path in ["/api/v1/backup", "/api/v1/chain", "/status?digest"] {
                let answer = bench.say("GET", path, &headers).await;
                assert!(code(&answer) == "403" && answer.contains("cross-site"), "{answer}");
            }
            assert_eq!(drain(&bench, &headers).await.0, "403");
        }
    }
}

/// Proves that waiting ids are told with the token, and to no other reader.
#[tokio::test]
async fn repair_ids_are_shown_with_the_token_alone() {
    let bench = Bench::start(HttpOptions::default());
    let paths = ["/api/v1/chain", "/api/v1/explain?address=10.0.0.2:2"];
    let stranger = "/api/v1/explain?address=10.0.0.77:1";
    let shows = |answer: &str| answer.contains("<b>") || answer.contains("\\\"x\\\"");
    for path in paths.into_iter().chain([stranger]) {
        let with = bench.say("GET", path, SECRET).await;
        assert!(code(&with) == "200" && shows(&with), "{path}: {with}");
        assert!(shows(&bench.say("GET", path, &cookie_header()).await), "{path}");
        let without = bench.ask(&format!("GET {path}")).await;
        assert!(code(&without) == "200" && !shows(&without), "{path}: {without}");
        assert!(without.contains("RECONNECT"), "{path}: {without}");
    }
}

#[tokio::test]
async fn the_form_asks_for_no_token_that_would_cross_a_public_network_in_plaintext() {
    let bench = Bench::start(HttpOptions::default());
    for (query, client, scheme, has_form) in [
        ("", "192.0.2.7", "http", false),
        ("?insecure", "192.0.2.7", "http", true),
        ("", "192.0.2.7", "https", true),
        ("", "10.0.0.7", "http", true),
    ] {
        let headers = format!("x-forwarded-for: {client}\r\nx-forwarded-proto: {scheme}\r\n");
        for path in ["/", "/sign-in"] {
            let page = bench.say("GET", &format!("{path}{query}"), &headers).await;
            assert_eq!([page.contains("<form"), !page.contains("TLS")], [has_form; 2], "{page}");
        }
    }
}

#[test]
fn a_direct_request_exposes_the_token_only_from_a_public_address() {
    use super::super::access::{RemoteIp, would_expose_token};

    for (ip, is_exposed) in [("192.0.2.7", true), ("10.0.0.7", false), ("::1", false)] {
        let request = axum::extract::Request::builder().extension(RemoteIp(ip.parse().unwrap()));
        assert_eq!(would_expose_token(&request.body(Default::default()).unwrap()), is_exposed);
    }
}

/// Proves that a browser gets in by the form, reads, and changes nothing by its cookie.
#[tokio::test]
async fn a_browser_signs_in() {
    let bench = Bench::start(HttpOptions::default());
    let by_proxy = BY_A_PROXY[0];
    assert!(
        bench.ask("GET /sign-in").await.contains("<form"),
        "a form for readers of this machine"
    );
    let form = bench.say("GET", "/", by_proxy).await;
    assert!(code(&form) == "403" && form.contains("action=\"sign-in\""), "{form}");
    let sign_in = async |token: &str, headers: &str| {
        let body = format!("token={token}");
        let request = format!(
            "POST /sign-in HTTP/1.1\r\nhost: ops.example\r\n{by_proxy}{headers}\
             connection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = bench.connect().await;
        stream.write_all(request.as_bytes()).await.unwrap();
        rest(&mut stream).await
    };
    let wrong = sign_in("wrong", "").await;
    assert!(code(&wrong) == "403" && !wrong.contains("set-cookie"), "{wrong}");
    assert_eq!(code(&sign_in("secret", "origin: http://evil.example\r\n").await), "403");
    let right = sign_in("secret", "origin: http://ops.example\r\n").await;
    assert!(code(&right) == "303" && right.contains("location: ./\r\n"), "{right}");
    let cookie = right.split("set-cookie: ").nth(1).unwrap().split(';').next().unwrap();
    let headers = format!("host: ops.example\r\n{by_proxy}cookie: {cookie}\r\n");
    for path in ["/", "/status", "/api/v1/chains"] {
        assert_eq!(code(&bench.say("GET", path, &headers).await), "200", "{path}");
    }
    assert_eq!(drain(&bench, &headers).await.0, "403");
    assert_eq!(code(&bench.say("GET", "/api/v1/backup", &headers).await), "403");

    // Whoever gets hold of the cookie has no admin token.
    let value = cookie.split_once('=').unwrap().1;
    assert!(!value.contains("secret"), "{value}");
    assert_eq!(drain(&bench, &format!("authorization: Bearer {value}\r\n")).await.0, "403");
    assert_eq!(code(&sign_in(value, "").await), "403");

    bench.secret.send_replace(AdminToken::new("another"));
    assert_eq!(code(&bench.say("GET", "/status", &headers).await), "403");
}

#[tokio::test]
async fn a_local_page_keeps_working_with_an_outdated_cookie() {
    let bench = Bench::start(HttpOptions::default());
    bench.secret.send_replace(AdminToken::new("another"));
    for _ in 0..2 * LOCAL_RATE_FACTOR * TOKEN_GUESSES_BURST {
        assert_eq!(code(&bench.say("GET", "/status", &cookie_header()).await), "200");
    }
}

/// Asks from another loopback address than all the others.
async fn ask_from_elsewhere(bench: &Bench, path: &str, headers: &str) -> String {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    let mut stream = socket.connect(bench.address).await.unwrap();
    let request =
        format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n{headers}connection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    rest(&mut stream).await
}

/// Proves that tokens cannot be tried for ever, and that this locks out no other source.
#[tokio::test]
#[ignore = "needs Linux"]
async fn guesses_of_the_token_have_a_rate_per_source() {
    for guess in ["authorization: Bearer wrong\r\n", "cookie: emnetchain-token=wrong\r\n"] {
        let bench = Bench::start(HttpOptions::default());
        let mut codes = BTreeMap::new();
        for _ in 0..150 {
            let answer = bench.say("GET", "/status", &format!("{}{guess}", BY_A_PROXY[0])).await;
            *codes.entry(code(&answer).to_owned()).or_insert(0) += 1;
        }
        let too_many = codes["429"];
        assert!((100..=145).contains(&too_many) && codes["403"] == 150 - too_many, "{codes:?}");
        let text = bench.metrics.render();
        let counted = format!("emnetchain_http_tokens_refused_total{{reason=\"rate\"}} {too_many}");
        assert!(text.contains(&counted), "{text}");
        let same = bench.say("GET", "/status", &format!("{}{SECRET}", BY_A_PROXY[0])).await;
        assert_eq!(code(&same) == "429", guess.starts_with("authorization"), "{same}");
        // The operator behind the same proxy, the one elsewhere, and the one at the machine itself.
        let other = format!("x-forwarded-for: 198.51.100.7, 203.0.113.9\r\n{SECRET}");
        assert_eq!(code(&bench.say("GET", "/status", &other).await), "200");
        assert_eq!(code(&ask_from_elsewhere(&bench, "/status", SECRET).await), "200");
        assert_eq!(code(&bench.say("GET", "/status", SECRET).await), "200");
        let lower = "authorization: bearer secret\r\n";
        assert_eq!(code(&bench.say("GET", "/status", lower).await), "200");
        assert_eq!(code(&bench.say("GET", "/status", "").await), "200");
        let health = bench.say("GET", "/livez", &format!("{}{guess}", BY_A_PROXY[0])).await;
        assert_eq!(code(&health), "200");
    }
}

/// Proves that the form to sign in is no way around the rate of guesses.
#[tokio::test]
async fn guesses_in_the_form_have_the_same_rate() {
    let bench = Bench::start(HttpOptions::default());
    // Tokens refill meanwhile, so any one guess may pass. Only the total is bounded.
    let began = clock::now();
    let mut passed = 0;
    for _ in 0..300 {
        let request = "POST /sign-in HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
                       content-length: 11\r\n\r\ntoken=wrong";
        let mut stream = bench.connect().await;
        stream.write_all(request.as_bytes()).await.unwrap();
        let answer = rest(&mut stream).await;
        assert_eq!(code(&answer) == "429", answer.contains("retry-after: "), "{answer}");
        passed += u32::from(code(&answer) != "429");
    }
    let intervals = (clock::now() - began).div_duration_f64(TOKEN_GUESS_INTERVAL);
    let allowed = f64::from(LOCAL_RATE_FACTOR) * (f64::from(TOKEN_GUESSES_BURST) + intervals);
    assert!(f64::from(passed) <= allowed + 1.0, "{passed} of {allowed}");
}

/// Proves that the supervisor's question is answered though readers of the page take all places.
#[tokio::test]
#[ignore = "needs Linux"]
async fn a_probe_is_answered_at_the_connection_limit() {
    let options = HttpOptions { connections_max: 8, ..HttpOptions::default() };
    let bench = Bench::start(options);
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    let mut probe = socket.connect(bench.address).await.unwrap();
    probe.write_all(b"GET ").await.unwrap();
    let mut readers = Vec::new();
    for _ in 0..100 {
        let mut reader = bench.connect().await;
        reader.write_all(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
        readers.push(reader);
    }
    let open = bench.metrics.accepted.with_label_values(&["http"]);
    let waited = time::timeout(Duration::from_secs(10), async {
        while open.get() < 101 {
            time::sleep(Duration::from_millis(1)).await;
        }
    });
    waited.await.expect("all are accepted");
    let request = b"/readyz HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    probe.write_all(request).await.unwrap();
    assert!(rest(&mut probe).await.ends_with("no leader\n"));
}

/// Proves that a reader that is slow to ask is answered while one site floods the listener.
#[tokio::test]
async fn a_flood_from_one_ipv6_site_evicts_no_other_client() {
    let options = HttpOptions { connections_max: 8, ..HttpOptions::default() };
    let metrics = Metrics::new();
    let mut connections = Connections::new(options, 0, metrics.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let flood = (0..50).map(|number| format!("2001:db8:7:{number:x}::1"));
    let mut clients = Vec::new();
    for from in ["2001:db8:9::1".to_owned()].into_iter().chain(flood) {
        clients.push(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        connections.make_room().await;
        connections.serve(listener.accept().await.unwrap().0, from.parse().unwrap(), Router::new());
        yield_now().await;
    }
    assert_eq!(metrics.http_evictions.get(), 51 - 8);
    clients[0].write_all(b"GET / HTTP/1.1\r\nconnection: close\r\n\r\n").await.unwrap();
    assert_eq!(code(&rest(&mut clients[0]).await), "404");
}

/// Proves that what is open to all readers is as the setting says.
#[tokio::test]
async fn only_routes_configured_as_open_need_no_token() {
    let by_proxy = BY_A_PROXY[0];
    let paths = ["/livez", "/readyz", "/metrics", "/status", "/api/v1/chains"];
    for (open, codes) in [
        ("livez", ["200", "403", "403", "403", "403"]),
        ("none", ["403"; 5]),
        ("readyz,views", ["403", "503", "403", "200", "200"]),
    ] {
        let open_to_all = access::Open::parse(open).unwrap();
        let options = HttpOptions { open: open_to_all, ..HttpOptions::default() };
        let bench = Bench::start(options);
        for (path, expected) in paths.into_iter().zip(codes) {
            let answer = bench.say("GET", path, by_proxy).await;
            assert_eq!(code(&answer), expected, "{open}: {path}");
        }
    }
}
