//! A token's audience and expiry, the time at which grants change, and key files that are not text.

use std::{fs, process::Stdio};

use emnetchain_common::base::clock;

use super::*;
use crate::support::{Finish as _, backend::sign_padded, output_of};

fn status_with(service: &Service, token: &str) -> u16 {
    Reply::to(service.address("HTTP"), "GET /api/v1/room?chain=blue", token, "", &Value::Null)
        .status
}

/// Returns the exit code and the errors of `config check`.
fn check_config(flags: &[&str]) -> (Option<i32>, String) {
    let line = "config check --chain-addr 127.0.0.1:8081 --dis-addr 127.0.0.1:8080";
    let output = program().args(line.split(' ')).args(flags).env_clear().finish();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn access_keys_refuse_a_newcomer_without_a_token_unless_tokens_are_optional() {
    for (flags, is_optional) in [(&[][..], false), (&["--access-tokens=optional"], true)] {
        let (service, _dir) = start(flags);
        join(&service, 1, "blue", "ada").unwrap();
        let url = format!("emnet://{}/red", service.chain());
        let mut node = program();
        node.args(["node", &url, "--stdin"]).env_clear().stdin(Stdio::piped());
        let mut node = node.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // At the end of its input the node leaves, even if the service has not answered yet.
        if is_optional {
            eventually("the node has joined", || {
                let (_, rooms) = run(&service, &["room", "list"]);
                rooms.split_whitespace().any(|word| word == "red").then_some(())
            });
            drop(node.stdin.take());
        }
        let output = output_of(node);
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.success(), is_optional, "{said}");
        assert_eq!(said.contains("requires an access token"), !is_optional, "{said}");
        assert_eq!(service.log().contains("--access-tokens optional admits"), !is_optional);
    }
}

#[test]
fn a_token_must_name_the_audience_unless_the_operator_waives_that() {
    for (rule, is_optional) in [
        (&[][..], false),
        (&["--access-audience-required", "on"], false),
        (&["--access-audience-required", "off"], true),
    ] {
        let (service, dir) = start(&[&["--access-audience", "games"], rule].concat());
        let cases = [
            (json!(null), is_optional),
            (json!("games"), true),
            (json!(["mail", "games"]), true),
            (json!("mail"), false),
            (json!([]), false),
        ];
        for (number, (aud, is_valid)) in (1..).zip(cases) {
            let claims = json!({"chain": "blue", "sub": "ada", "aud": aud});
            assert_eq!(Player::join(service.chain(), number, claims).is_ok(), is_valid, "{aud}");
            let token = sign(json!({"chain": "*", "emnet": {"manage": true}, "aud": aud}));
            assert_eq!(status_with(&service, &token), if is_valid { 200 } else { 403 }, "{aud}");
        }
        for (flags, is_valid) in [(&["--access-audience", "games"][..], true), (&[], is_optional)] {
            let mut issue = program();
            issue.args(["token", "*", "--manage", "--access-keys-file", &keys_file(dir.path())]);
            let output = issue.args(flags).env("EMNETCHAIN_CONFIG", "/unreadable").finish();
            let token = String::from_utf8(output.stdout).unwrap();
            assert_eq!(status_with(&service, token.trim()) == 200, is_valid, "{flags:?}");
        }
    }
    let (code, said) = check_config(&["--access-audience-required", "on"]);
    assert!(code == Some(2) && said.contains("it is missing"), "{said}");
}

#[test]
fn a_token_is_refused_from_the_instant_of_its_expiry() {
    let (service, _dir) = start(&[]);
    for exp in [json!(clock::unix_seconds()), json!(clock::unix_milliseconds() as f64 / 1000.0)] {
        let token = sign(json!({"chain": "*", "emnet": {"manage": true}, "exp": exp}));
        assert_eq!(status_with(&service, &token), 403);
        let claims = json!({"chain": "blue", "sub": "ada", "exp": exp});
        assert_eq!(Player::join(service.chain(), 1, claims).unwrap_err(), "TOKEN_EXPIRED");
    }
}

#[test]
fn grants_change_when_a_member_reconnects_with_a_valid_token() {
    let (service, _dir) = start(&[]);
    let later = clock::unix_seconds() + 3600;
    for (moderate, exp, expected) in [(true, later, true), (false, 1, true), (false, later, false)]
    {
        let claims =
            json!({"chain": "blue", "sub": "ada", "exp": exp, "emnet": {"moderate": moderate}});
        let _ada = Player::join(service.chain(), 1, claims).unwrap();
        let room = call(&service, "?chain=blue", &Value::Null).1;
        assert_eq!(room["members"][0]["grants"]["moderate"], expected, "{room}");
    }
}

#[test]
fn config_check_and_a_reload_refuse_a_secret_that_is_not_utf8() {
    const CAUSE: &str = "not UTF-8 text";
    let (service, dir) = start(&[]);
    let file = keys_file(dir.path());
    let check = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        check_config(&["--access-keys-file", &file])
    };
    let with_latin1_comment = [b"# f\xfcr Ada\n", "ä".repeat(32).as_bytes()].concat();
    assert_eq!(check(&with_latin1_comment), (Some(0), String::new()));
    let raw = Vec::from_iter(0x80..0xa0);
    let utf16 = b"x\0".repeat(32);
    for bytes in [&b"\x80\x81\n\x82"[..], b"a secret in Latin-1, long enough: \xe4", &raw, &utf16] {
        let (code, said) = check(bytes);
        assert!(code == Some(2) && said.contains(CAUSE), "{bytes:?}: {code:?} {said}");
    }
    assert!(!service.log().contains(CAUSE));
    service.signal("HUP");
    service.expect_log(CAUSE);
    join(&service, 1, "blue", "ada").unwrap();
}

#[test]
fn a_back_end_may_have_a_token_of_8_kib() {
    let (service, _dir) = start(&[]);
    let token = |bytes| sign_padded(json!({"chain": "*", "emnet": {"manage": true}}), bytes);
    assert_eq!(status_with(&service, &token(8192)), 200);
    let (at, request) = (service.address("HTTP"), "GET /api/v1/room?chain=blue");
    let (status, body) = Reply::to(at, request, &token(8193), "", &Value::Null).json();
    assert!(status == 403 && body.to_string().contains("more than 8192 bytes"), "{status} {body}");
}

#[test]
fn a_back_end_with_a_token_for_another_room_is_told_both_rooms() {
    let (service, _dir) = start(&[]);
    let (at, request) = (service.address("HTTP"), "GET /api/v1/room?chain=duel~2");
    let (status, body) = Reply::to(at, request, &manage("duel"), "", &Value::Null).json();
    let expected = r#"the token manages the room "duel", not "duel~2""#;
    assert_eq!((status, body["error"].as_str()), (403, Some(expected)));
}
