//! Protocol 2 inside a WebSocket, as `proto-docs/protocol/websocket.md` specifies it.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use serde_json::{Value, json};
use tempfile::TempDir;
use tungstenite::{Message, WebSocket, client::IntoClientRequest as _};

use super::Talker;
use crate::support::{
    Client, Finish as _, Member, PATIENCE, Service,
    backend::{keys_file, sign_padded},
    identity::identified,
};

type Page = WebSocket<TcpStream>;

fn start(flags: &[&str]) -> (Service, TempDir) {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), flags);
    service.wait_ready();
    (service, dir)
}

fn open(service: &Service, headers: &[(&'static str, &str)]) -> Page {
    let mut request = format!("ws://{}/any/path", service.chain()).into_client_request().unwrap();
    for (name, value) in headers {
        request.headers_mut().append(*name, value.parse().unwrap());
    }
    let stream = TcpStream::connect(service.chain()).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    tungstenite::client(request, stream).unwrap().0
}

/// Reads frames until they hold this many lines.
fn hear(page: &mut Page, count: usize) -> Vec<Value> {
    let mut text = String::new();
    while text.matches('\n').count() < count {
        text += page.read().unwrap().to_text().unwrap();
    }
    text.lines().map(|line| line.parse().unwrap()).collect()
}

fn hello(page: &mut Page) -> Value {
    page.send(Message::text("{\"msg\":\"PING\",\"v\":2}\n")).unwrap();
    hear(page, 2).remove(0)
}

/// Returns the code and the reason of the close frame.
fn closed(page: &mut Page) -> String {
    loop {
        if let Message::Close(Some(frame)) = page.read().unwrap() {
            return format!("{} {}", frame.code, frame.reason);
        }
    }
}

fn expect_rejected(service: &Service, reason: &str, count: f64) {
    service.expect_metric(&format!("emnetchain_rejected_total{{reason=\"{reason}\"}}"), count);
}

#[test]
fn a_web_page_joins_with_a_connect_split_across_frames() {
    let (service, _dir) = start(&[]);
    let mut first = Talker::join(&service, Member(0));
    let mut page = open(&service, &[("origin", "http://localhost:5173")]);
    let (head, tail, secret) = (Member(1).head(), Member(1).tail(), "s".repeat(22));
    let connect =
        json!({"msg": "CONNECT", "head": head, "tail": tail, "v": 2, "secret": secret, "seq": 1});
    let connect = identified(&connect);
    page.send(Message::text(&connect[..9])).unwrap();
    page.send(Message::Ping("alive".into())).unwrap();
    assert_eq!(page.read().unwrap(), Message::Pong("alive".into()));
    page.send(Message::binary(connect.as_bytes()[9..].to_vec())).unwrap();
    let heard = hear(&mut page, 3);
    assert_eq!([&heard[0]["msg"], &heard[1]["msg"]], ["HELLO", "WELCOME"]);
    let pages = || service.get("/api/v1/chain").1.parse::<Value>().unwrap()["pages"].take();
    let serial: u64 = heard[1]["node"].as_str().unwrap()[1..].parse().unwrap();
    crate::support::eventually("operators see a page", || {
        (pages() == json!([serial])).then_some(())
    });
    assert_eq!(heard[2]["ip"], Member(0).head());
    first.hear_none("tail", "first");
    first.hear_none("head", "tip");
    first.hear_partner("head", &tail);
    service.expect_metric("emnetchain_websockets", 1.0);
    service.expect_metric("emnetchain_sessions{protocol=\"2\",tls=\"false\"}", 2.0);

    page.send(Message::text("{\"msg\":\"LEAVE\"}\n")).unwrap();
    assert_eq!(closed(&mut page), "1000 ");
    drop(page);
    service.expect_metric("emnetchain_websockets", 0.0);
    service.expect_metric("emnetchain_clients", 1.0);
    expect_rejected(&service, "http", 0.0);
}

#[test]
fn an_unlisted_origin_is_refused_with_the_name_of_the_setting() {
    let (service, _dir) = start(&[]);
    let mut page = open(&service, &[("origin", "https://game.example")]);
    page.send(Message::text(Member(1).connect())).unwrap();
    let refusal = closed(&mut page);
    assert!(refusal.starts_with("1008 ") && refusal.contains("--web-origins"), "{refusal}");
    drop(page);
    service.expect_metric("emnetchain_websockets", 0.0);
    expect_rejected(&service, "origin", 1.0);
    service
        .expect_metric("emnetchain_sessions_started_total{protocol=\"legacy\",tls=\"false\"}", 0.0);

    let (service, _dir) = start(&["--web-origins", "https://Game.example/"]);
    assert_eq!(hello(&mut open(&service, &[("origin", "https://game.example")]))["msg"], "HELLO");
}

#[test]
fn a_page_from_a_file_gets_advice_that_works() {
    let (strict, _dir) = start(&["--web-origins", "loopback,app://game"]);
    let (lax, _dir) = start(&["--web-origins", "*"]);
    for origin in ["null", "file://"] {
        let refusal = closed(&mut open(&strict, &[("origin", origin)]));
        assert!(refusal.ends_with("--web-origins '*'"), "{refusal}");
        assert_eq!(hello(&mut open(&lax, &[("origin", origin)]))["msg"], "HELLO");
    }
    assert_eq!(hello(&mut open(&strict, &[("origin", "app://game")]))["msg"], "HELLO");
}

#[test]
fn x_forwarded_for_is_accepted_only_from_a_listed_proxy() {
    let forwarded = [("x-forwarded-for", "10.0.0.1, 192.0.2.7")];
    let (service, _dir) = start(&[]);
    assert!(closed(&mut open(&service, &forwarded)).contains("127.0.0.1; add it to --web-proxies"));
    expect_rejected(&service, "proxy", 1.0);

    let (service, _dir) =
        start(&["--web-proxies", "127.0.0.0/8", "--web-urls", "wss://a.example/b"]);
    let mut page = open(&service, &forwarded);
    let hello = hello(&mut page);
    assert_eq!(hello["seen"], "192.0.2.7");
    assert_eq!(hello["servers"], json!(["wss://a.example:443/b"]));
    // Only a local client may announce a loopback address.
    let connect = json!({
        "msg": "CONNECT", "head": "127.0.0.1:1", "tail": "127.0.0.1:2", "v": 2, "seq": 1,
        "secret": "s".repeat(22),
    });
    page.send(Message::text(identified(&connect))).unwrap();
    assert_eq!(hear(&mut page, 1)[0]["msg"], "WELCOME");
    service.expect_metric("emnetchain_v2_unverified_total", 1.0);
}

#[test]
fn bad_frames_and_handshakes_are_refused_and_hurt_no_other_client() {
    let (service, _dir) = start(&[]);
    let mut honest = open(&service, &[]);
    let mut endless = Client::say(service.chain(), "GET / HTTP/1.1\r\nhost: a\r\n");

    // Send only the header of a frame that is one byte over the limit of 16 KiB.
    let mut page = open(&service, &[]);
    page.get_mut().write_all(&[0x82, 0xfe, 0x40, 0x01, 0, 0, 0, 0]).unwrap();
    assert!(closed(&mut page).starts_with("1009 "));
    expect_rejected(&service, "too_large", 1.0);

    let mut page = open(&service, &[]);
    page.get_mut().write_all(&[0x82, 0x01, b'{']).unwrap();
    assert!(closed(&mut page).starts_with("1002 "), "it is not masked");
    expect_rejected(&service, "websocket", 1.0);

    let mut page = open(&service, &[]);
    // The service may hang up before the last of these pongs.
    let _ = page.get_mut().write_all(&[0x8a, 0x80, 0, 0, 0, 0].repeat(20_000));
    expect_rejected(&service, "flood", 1.0);

    let mut plain = TcpStream::connect(service.chain()).unwrap();
    write!(plain, "GET /{} HTTP/1.1\r\n\r\n{0}", Member(1).connect()).unwrap();
    let mut answer = String::new();
    plain.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 426 "), "{answer}");
    expect_rejected(&service, "http", 1.0);

    // The unfinished handshake must time out well before the one-minute first-message deadline.
    endless.expect_end();
    expect_rejected(&service, "overdue", 1.0);
    assert_eq!(hello(&mut honest)["msg"], "HELLO");
    service.expect_metric("emnetchain_clients", 0.0);
}

#[test]
fn the_doctor_checks_a_pages_url_and_origin() {
    let (service, _dir) = start(&[]);
    let doctor = |url: String, origin| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
        let output = command.args(["doctor", &url, "--origin", origin]).env_clear().finish();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    let [chain, http] = [service.chain(), service.address("HTTP")].map(|at| format!("ws://{at}/a"));
    for (url, origin, code, words) in [
        (&chain, "http://localhost", 0, "admits pages of http://localhost"),
        (&chain, "https://game.example", 69, "--web-origins"),
        (&http, "http://localhost", 69, "HTTP status"),
    ] {
        let (exit, report) = doctor(url.clone(), origin);
        assert!(exit == code && report.contains(words), "{exit} {report}");
    }
}

#[test]
fn a_partly_received_frame_or_message_survives_a_response_to_an_earlier_request() {
    let (service, _dir) = start(&[]);
    let frame = |kind, text: &[u8]| [&[kind, 0x80 | text.len() as u8, 0, 0, 0, 0], text].concat();
    let ping = b"{\"msg\":\"PING\"}\n";
    let whole = frame(0x81, ping);
    let fragments = [frame(0x01, &ping[..5]), frame(0x80, &ping[5..])].concat();
    for (start, rest) in [whole.split_at(1), whole.split_at(6), fragments.split_at(11)] {
        let mut page = open(&service, &[]);
        hello(&mut page);
        for bytes in [&[&whole, start].concat(), rest] {
            page.get_mut().write_all(bytes).unwrap();
            assert_eq!(hear(&mut page, 1)[0]["msg"], "PONG");
        }
    }
}

#[test]
fn only_a_promised_access_may_exceed_4096_bytes() {
    let dir = TempDir::new().unwrap();
    let (service, _dir) = start(&["--access-keys-file", &keys_file(dir.path())]);
    let connect = identified(&json!({
        "msg": "CONNECT", "head": Member(1).head(), "tail": Member(1).tail(), "v": 2,
        "secret": "s".repeat(22), "seq": 1, "caps": ["access"],
    }));
    let access = |bytes| {
        let token = sign_padded(json!({"chain": "default", "sub": "ada"}), bytes);
        format!("{}\n", json!({"msg": "ACCESS", "token": token}))
    };
    for bytes in [8193, 12_000] {
        let mut page = open(&service, &[]);
        page.send(Message::text(connect.clone() + &access(bytes))).unwrap();
        let error = hear(&mut page, 2).remove(1);
        assert_eq!(error["code"], "BAD_ACCESS_TOKEN");
        assert!(error["text"].as_str().unwrap().contains("more than 8192 bytes"), "{error}");
    }
    let mut page = open(&service, &[]);
    page.send(Message::text(connect + &access(8192))).unwrap();
    assert_eq!(hear(&mut page, 2)[1]["msg"], "WELCOME");
    page.send(Message::text(access(8192))).unwrap();
    let mut later = std::iter::repeat_with(|| hear(&mut page, 1)).flatten();
    assert_eq!(later.find(|it| it["msg"] == "ERROR").unwrap()["code"], "TOO_LARGE");
}
