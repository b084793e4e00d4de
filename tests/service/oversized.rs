//! Input beyond a limit gets a quick refusal that names the limit, and is never quoted whole.

use std::{
    fs::File,
    io::{Read as _, Write as _},
    net::TcpStream,
    process::Command,
};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{
    Client, Finish as _, PATIENCE, Service,
    backend::HttpConnection,
    proofs::{self_signed, write_token},
};

const BODY_BYTES_MAX: usize = 2 * 1024 * 1024;

fn start() -> (Service, TempDir) {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    service.wait_ready();
    (service, dir)
}

#[test]
fn a_first_message_of_protocol_2_may_be_nested_32_levels_deep() {
    let (service, _dir) = start();
    for template in [r#"{"msg":"PING","v":2,"a":NESTED}"#, r#"{"a":NESTED,"msg":"PING","v":2}"#] {
        for (levels, expected) in [(32, "PONG"), (33, "32 levels"), (500, "32 levels")] {
            let nested = "[".repeat(levels - 1) + &"]".repeat(levels - 1);
            let mut client =
                Client::say(service.chain(), template.replace("NESTED", &nested) + "\n");
            let [_hello, answer] = [(); 2].map(|()| client.object());
            assert!(answer.contains(expected), "{levels}: {answer}");
            assert_eq!(answer.contains("BAD_MESSAGE"), levels > 32, "{levels}: {answer}");
        }
    }
}

/// Sends a whole request before it reads, as simple clients do, and returns the response.
fn post(service: &Service, path: &str, header: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(service.address("HTTP")).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let request = format!(
        "POST {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
         content-type: application/json\r\n{}{header}\r\n\r\n{body}",
        service.admin_header()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn an_oversized_body_is_refused_and_an_oversized_content_length_is_refused_at_once() {
    let (service, _dir) = start();
    for (path, limit) in [("/api/v1/cluster/promote", BODY_BYTES_MAX), ("/sign-in", 16 * 1024)] {
        let expect_refusal = |response: String| {
            assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
            assert!(response.contains(&format!("{limit} bytes at most")), "{response}");
        };
        for header in
            ["content-length: 1000000000", "expect: 100-continue\r\ncontent-length: 3000000"]
        {
            expect_refusal(post(&service, path, header, ""));
        }
        for length in [limit, limit + 1, 4 * limit] {
            let body = " ".repeat(length);
            let chunked = format!("{length:x}\r\n{body}\r\n0\r\n\r\n");
            for response in [
                post(&service, path, &format!("content-length: {length}"), &body),
                post(&service, path, "transfer-encoding: chunked", &chunked),
            ] {
                if length > limit {
                    expect_refusal(response);
                } else {
                    assert!(response.starts_with("HTTP/1.1 40"), "it is read: {response}");
                }
            }
        }
    }
}

#[test]
fn an_http_error_does_not_quote_a_long_input_whole() {
    let (service, _dir) = start();
    let long = "k ".repeat(100_000);
    let query = format!("GET /api/v1/chains?{}=1", "k".repeat(10_000));
    for (request, body, expected) in [
        ("POST /api/v1/chain/create", json!({"name": "red", &long: 1}), "expected one of"),
        ("POST /api/v1/chain/create", json!({"name": "red", "max": long}), "expected u64"),
        ("POST /api/v1/chain/create", json!({"name": long}), ""),
        ("POST /api/v1/cluster/add", json!({"id": 2, "address": long}), ""),
        (&query, Value::Null, "expected"),
    ] {
        let mut connection = HttpConnection::open(service.address("HTTP")).unwrap();
        connection.send(request, &service.admin_token(), &body).unwrap();
        let (status, response) = connection.receive().unwrap();
        let error = response["error"].as_str().unwrap();
        assert!(error.len() <= 2000, "{request:.40}: {} bytes", error.len());
        assert!((400..500).contains(&status) && error.contains(expected), "{status} {error}");
    }
}

/// Runs the program in `dir`, expects it to fail, and returns its standard error.
fn refusal(dir: &TempDir, arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    let output = command.env_clear().current_dir(dir).args(arguments).finish();
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn the_command_line_does_not_quote_a_long_input_whole() {
    let (dir, long) = (TempDir::new().unwrap(), "k!".repeat(50_000));
    std::fs::write(dir.path().join("long.toml"), format!("\"{long}\" = 1")).unwrap();
    for arguments in [
        &["config", "check", "--config", "long.toml"][..],
        &["config", "check", "--gather", &long],
        &["node", &long[..60_000]],
        &["chain", "show", &long],
        &[&long.replace('!', "\n")],
    ] {
        let error = refusal(&dir, arguments);
        assert!(
            error.len() < 8000 && error.contains("left out"),
            "{} bytes: {error:.200}",
            error.len()
        );
    }
    let error = refusal(&dir, &["node", &long]);
    assert!(error.len() < 200 && error.contains("at most 65536 bytes"), "{error:.200}");
}

/// The file is sparse. Unlike `/dev/zero` it ends, so a regression cannot exhaust the memory.
#[test]
fn a_key_token_or_certificate_file_over_16_mib_is_refused() {
    let dir = TempDir::new().unwrap();
    let large = dir.path().join("large");
    write_token(&large, "");
    File::options().write(true).open(large).unwrap().set_len((16 << 20) + 1).unwrap();
    let made = self_signed(["localhost".to_owned()]);
    write_token(&dir.path().join("cert"), &made.cert.pem());
    write_token(&dir.path().join("key"), &made.signing_key.serialize_pem());
    // Each command must fail before it connects, so this listener never has to answer.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    for line in [
        "config check --access-keys-file large",
        "config check --admin-token-file large",
        "config check --client-tls-cert large --client-tls-key key",
        "config check --client-tls-cert cert --client-tls-key large",
        "token red ada --access-keys-file large",
        &format!("cluster status --http-addr {address} --admin-token-file large"),
        &format!("node emnet://{address} --token-file large"),
        &format!("node emnet://{address} --access-token-file large"),
        &format!("node emnet://{address} --secret-file large"),
        &format!("node emnets://{address} --ca large"),
    ] {
        let error = refusal(&dir, &Vec::from_iter(line.split(' ')));
        assert!(error.contains("larger than 16 MiB"), "{line}: {error}");
    }
}

/// Runs the program with a file `input`, and expects a short refusal that names the cause. The
/// system ends the program after a second of CPU time, or once it has 128 MiB of data.
#[track_caller]
fn assert_refused_cheaply(line: &str, input: &str, variables: usize, cause: &str) {
    let dir = TempDir::new().unwrap();
    write_token(&dir.path().join("input"), input);
    let made = self_signed(["localhost".to_owned()]);
    write_token(&dir.path().join("cert"), &made.cert.pem());
    write_token(&dir.path().join("key"), &made.signing_key.serialize_pem());
    let mut command = Command::new("/bin/sh");
    command.args(["-c", r#"ulimit -t 1 && ulimit -d 131072 && exec "$@""#, "sh"]);
    command.arg(env!("CARGO_BIN_EXE_EMNetChain")).args(line.split(' ')).env_clear();
    command.envs((0..variables).map(|number| (format!("EMNETCHAIN_SETTING_{number}"), "1")));
    let output = command.current_dir(&dir).finish();
    let error = String::from_utf8(output.stderr).unwrap();
    let is_refused = matches!(output.status.code(), Some(2 | 74)) && error.contains(cause);
    assert!(
        is_refused && error.len() < 8000,
        "{line}, {input:.40}: {} {error:.400}",
        output.status
    );
}

fn numbered(count: u32, line: impl Fn(u32) -> String) -> String {
    (1..=count).map(line).collect()
}

#[test]
fn a_key_file_past_its_limits_is_refused_cheaply() {
    let public = include_str!("../fixtures/tokens/rsa.pem");
    for (keys, cause) in [
        (numbered(30_000, |it| format!("{it:043}=\n")), "line 9: the file may have 8 keys"),
        (public.repeat(30_000), "the file may have 8 keys"),
        ("k".repeat(15 << 20), "line 1: a key may have 16384 bytes"),
        ("-----BEGIN PUBLIC KEY-----\n".to_owned() + &"AAAA\n".repeat(3 << 20), "16384 bytes"),
    ] {
        assert_refused_cheaply("token red ada --access-keys-file input", &keys, 0, cause);
    }
}

#[test]
fn a_configuration_past_its_limits_is_refused_cheaply() {
    let (unknown, many) = (numbered(50_000, |it| format!("setting_{it} = 1\n")), "too many errors");
    let address = |number| std::net::Ipv4Addr::from_bits(127 << 24 | number);
    let list = |key, item: &dyn Fn(u32) -> String| format!("{key} = '{}'", numbered(40_000, item));
    for (text, cause) in [
        (unknown.clone(), ":1: unknown key setting_1"),
        (format!("[section]\n{unknown}"), "unknown key section"),
        ("not TOML\n".repeat(100_000), many),
        ("node_id = 1\n".repeat(80_000), many),
        (format!("a = \"{}\"", "\\q".repeat(500_000)), many),
        (format!("udp_addr = [{}]", "'',".repeat(300_000)), "1000 items"),
        (list("initial_cluster", &|it| format!("{it}={}:1,", address(it))), "1000 items"),
        (list("chain_addr", &|it| format!("{},", address(it))), "1000 items"),
        (list("log_level", &|it| format!("m{it}=info,")), "1000 items"),
        (list("web_origins", &|it| format!("https://a{it}.test,")), "10000 items"),
    ] {
        assert_refused_cheaply("config check --config input", &text, 0, cause);
    }
    assert_refused_cheaply("config check", "", 10_000, many);
}

#[test]
fn a_token_or_certificate_past_its_limits_is_refused_cheaply() {
    // Each command must fail before it connects, so this listener never has to answer.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (at, token) = (listener.local_addr().unwrap(), "k".repeat(15 << 20));
    for (line, cause) in [
        ("config check --admin-token-file input", "4096 at most"),
        (&format!("cluster status --http-addr {at} --admin-token-file input"), "8192 bytes"),
        (&format!("node emnet://{at} --access-token-file input"), "may have 8192"),
        (&format!("node emnet://{at} --secret-file input"), "64 characters of a secret"),
    ] {
        assert_refused_cheaply(line, &token, 0, cause);
    }
    let check = "config check --chain-addr 127.0.0.1:1 --dis-addr 127.0.0.1:2";
    for (line, label) in [
        (format!("{check} --client-tls-cert input --client-tls-key key"), "CERTIFICATE"),
        (format!("{check} --client-tls-cert cert --client-tls-key input"), "PRIVATE KEY"),
        (format!("node emnets://{at} --ca input"), "CERTIFICATE"),
    ] {
        let block = format!("-----BEGIN {label}-----\n{token}\n-----END {label}-----\n");
        assert_refused_cheaply(&line, &block, 0, "block at line 1 is larger than 1 MiB");
    }
}
