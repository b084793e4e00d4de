//! Tokens of other libraries, every way in which one is refused, and the file of keys.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use super::{key_file::parse, *};
use crate::base::clock;

const SECRET: &str = "a secret of thirty-two characters";
const OTHER: &str = "another secret, also long enough..";
const PUBLIC: &str = include_str!("../../../tests/fixtures/tokens/public.pem");

fn keys(text: &str) -> AccessKeys {
    AccessKeys(parse(text).unwrap().into())
}

fn blue() -> ChainName {
    ChainName("blue".into())
}

fn now() -> u64 {
    clock::unix_milliseconds() / 1000
}

/// Signs valid claims with these changes; null removes one.
fn token(secret: &[u8], changes: &Value) -> String {
    let mut claims = json!({"chain": "blue", "sub": "ada", "exp": now() + 3600});
    let all = claims.as_object_mut().unwrap();
    all.extend(changes.as_object().unwrap().clone());
    all.retain(|_, value| !value.is_null());
    crypto::ensure_provider();
    encode(&Header::default(), &claims, &EncodingKey::from_secret(secret).unwrap()).unwrap()
}

#[test]
fn tokens_of_pyjwt_and_jose_are_accepted_by_any_of_the_keys() {
    let keys = keys(&format!("# old\r\n{OTHER}\r\n\r\n  {SECRET} \r\n{PUBLIC}"));
    let lines = include_str!("../../../tests/fixtures/tokens/tokens.txt").lines().skip(1);
    let tokens = Vec::from_iter(lines.map(|line| line.split_once(' ').unwrap()));
    assert_eq!(tokens.len(), 4);
    for (maker, token) in tokens {
        let granted = TokenAccess::Granted { user: "ada".into(), size: Some(4) };
        assert_eq!(keys.verify(token, &blue()), Ok(granted), "{maker}");
        assert_eq!(self::keys(OTHER).verify(token, &blue()), Err(AccessRefusal::Signature));
    }
}

#[test]
fn each_wrong_claim_is_refused() {
    for (changes, expected) in [
        (json!({"exp": now() - 2}), AccessRefusal::Expired),
        (json!({"nbf": now() + 600}), AccessRefusal::Early),
        (json!({"chain": "red"}), AccessRefusal::Chain),
        (json!({"chain": "default"}), AccessRefusal::Chain),
        (json!({"chain": null}), AccessRefusal::Claims),
        (json!({"exp": null}), AccessRefusal::Claims),
        (json!({"exp": "9999999999"}), AccessRefusal::Claims),
        (json!({"sub": null}), AccessRefusal::Claims),
        (json!({"sub": ""}), AccessRefusal::Claims),
        (json!({"sub": 7}), AccessRefusal::Claims),
        (json!({"sub": "a\u{1b}[2J"}), AccessRefusal::Claims),
        (json!({"sub": "x".repeat(USER_BYTES_MAX + 1)}), AccessRefusal::Claims),
        (json!({"size": 0}), AccessRefusal::Claims),
        (json!({"aud": "another service"}), AccessRefusal::Claims),
    ] {
        let verdict = keys(SECRET).verify(&token(SECRET.as_bytes(), &changes), &blue());
        assert_eq!(verdict, Err(expected), "{changes}");
    }
    let skewed = json!({"chain": "default", "nbf": now() + 30, "exp": now() + 30, "role": "x"});
    assert!(keys(SECRET).verify(&token(SECRET.as_bytes(), &skewed), &ChainName::default()).is_ok());
}

#[test]
fn no_forgery_is_accepted() {
    let valid = token(SECRET.as_bytes(), &json!({}));
    let [_, claims, signature] = Vec::from_iter(valid.split('.'))[..] else { panic!("{valid}") };
    let with_algorithm = |name: &str, signature: &str| {
        let header = BASE64_URL_SAFE_NO_PAD.encode(json!({"alg": name}).to_string());
        format!("{header}.{claims}.{signature}")
    };
    let keys = keys(&format!("{SECRET}\n{PUBLIC}"));
    let AccessKey::Ed25519 { public, .. } = &keys.0[1] else { panic!("it is one") };
    for (token, expected) in [
        (with_algorithm("none", ""), AccessRefusal::Malformed),
        (with_algorithm("HS512", signature), AccessRefusal::Malformed),
        (with_algorithm("RS256", signature), AccessRefusal::Malformed),
        (with_algorithm("EdDSA", signature), AccessRefusal::Signature),
        (with_algorithm("HS256", ""), AccessRefusal::Signature),
        (token(public, &json!({})), AccessRefusal::Signature),
        (token(PUBLIC.as_bytes(), &json!({})), AccessRefusal::Signature),
        (String::new(), AccessRefusal::Malformed),
        ("a.b.c".to_owned(), AccessRefusal::Malformed),
    ] {
        assert_eq!(keys.verify(&token, &blue()), Err(expected), "{token}");
    }
    assert_eq!(AccessKeys::default().verify(&valid, &blue()), Err(AccessRefusal::NoKeys));
}

#[test]
fn a_private_key_signs_and_a_public_one_does_not() {
    let private = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let claims = AccessClaims { chain: "blue".into(), sub: "bob".into(), size: None };
    let token = keys(&private.serialize_pem()).sign(&claims, now() + 60).unwrap();
    let public = keys(&private.public_key_pem());
    let granted = TokenAccess::Granted { user: "bob".into(), size: None };
    assert_eq!(public.verify(&token, &blue()), Ok(granted));
    assert_eq!(public.sign(&claims, now() + 60), None);
}

#[test]
fn a_line_that_is_no_key_is_named_and_never_taken_for_a_secret() {
    let curve = rcgen::KeyPair::generate().unwrap().public_key_pem();
    let body = PUBLIC.lines().nth(1).unwrap();
    let jwk = r#"{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}"#;
    for text in ["too short", body, jwk, &curve, &PUBLIC[..60], &format!("\"{SECRET}\"")] {
        let error = parse(&format!("{SECRET}\n{text}")).unwrap_err();
        assert_eq!(error.0, 2, "{text}");
    }
    assert!(!format!("{:?}", keys(SECRET)).contains("thirty"));
}
