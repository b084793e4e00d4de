//! Tests of tokens from other JWT libraries, of each reason for refusal, and of the key file.

use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use serde_json::{Value, json};

use super::{jws::JwsAlgorithm, key_file::parse, refusal::BadClaim, *};
use crate::{
    base::{clock, ids::ChainName, limits::USER_BYTES_MAX},
    registry::TokenAccess,
    server::RoomOptions,
};

const SECRET: &str = "a secret of thirty-two characters";
const OTHER: &str = "another secret, also long enough..";
const PUBLIC: &str = include_str!("../../../../tests/fixtures/tokens/public.pem");
const RSA: &str = include_str!("../../../../tests/fixtures/tokens/rsa.pem");
const P256: &str = include_str!("../../../../tests/fixtures/tokens/p256.pem");
const ED25519: &str = include_str!("../../../../tests/fixtures/tokens/ed25519.pem");

impl AccessKeys {
    fn verify(&self, token: &str, audience: Option<&str>) -> Result<AccessClaims, AccessRefusal> {
        let (keys, audience) = (self.clone(), audience.map(Into::into));
        RoomOptions { keys, audience, ..RoomOptions::default() }.verify(token)
    }

    fn admit(&self, token: &str, chain: &ChainName) -> Result<TokenAccess, AccessRefusal> {
        Ok(self.verify(token, None)?.of_node(chain)?.0)
    }
}

fn keys(text: &str) -> AccessKeys {
    AccessKeys(parse(text).unwrap().into())
}

fn blue() -> ChainName {
    ChainName("blue".into())
}

fn for_room(named: &str) -> AccessRefusal {
    AccessRefusal::Chain { named: named.to_owned(), joined: "blue".to_owned() }
}

fn now() -> u64 {
    clock::unix_milliseconds() / 1000
}

/// Signs valid claims with these changes. A null value removes the claim.
fn token(secret: &[u8], changes: &Value) -> String {
    let mut claims = json!({"chain": "blue", "sub": "ada", "exp": now() + 3600});
    let all = claims.as_object_mut().unwrap();
    all.extend(changes.as_object().unwrap().clone());
    all.retain(|_, value| !value.is_null());
    AccessKey { algorithm: JwsAlgorithm::Hmac, bytes: secret.into(), pkcs8: None }
        .sign(&claims)
        .unwrap()
}

#[test]
fn tokens_of_pyjwt_and_jose_are_accepted_by_any_of_the_keys() {
    let keys =
        keys(&format!("# old\r\n{OTHER}\r\n\r\n  {SECRET} \r\n{PUBLIC}{RSA}{P256}{ED25519}"));
    let lines = include_str!("../../../../tests/fixtures/tokens/tokens.txt").lines().skip(1);
    let tokens = Vec::from_iter(lines.map(|line| line.split_once(' ').unwrap()));
    assert_eq!(tokens.len(), 7);
    for (maker, token) in tokens {
        let granted = TokenAccess::Granted { user: "ada".into(), size: Some(4) };
        assert_eq!(keys.admit(token, &blue()), Ok(granted), "{maker}");
        assert_eq!(self::keys(OTHER).admit(token, &blue()), Err(AccessRefusal::Signature));
    }
}

#[test]
fn each_wrong_claim_is_refused() {
    for (changes, expected) in [
        (json!({"exp": now() - 2}), AccessRefusal::Expired),
        (json!({"nbf": now() + 600}), AccessRefusal::Early),
        (json!({"chain": "red"}), for_room("red")),
        (json!({"chain": "default"}), for_room("default")),
        (json!({"chain": "*"}), for_room("*")),
        (json!({"chain": null}), BadClaim::Chain.into()),
        (json!({"exp": null}), BadClaim::Time("exp").into()),
        (json!({"exp": "9999999999"}), BadClaim::Time("exp").into()),
        (json!({"exp": now() * 1000}), BadClaim::Unit("exp").into()),
        (json!({"exp": 1e12}), BadClaim::Unit("exp").into()),
        (json!({"nbf": now() * 1000}), BadClaim::Unit("nbf").into()),
        (json!({"sub": null}), BadClaim::User.into()),
        (json!({"sub": ""}), BadClaim::User.into()),
        (json!({"sub": 7}), BadClaim::User.into()),
        (json!({"sub": "a\u{1b}[2J"}), BadClaim::User.into()),
        (json!({"sub": "x".repeat(USER_BYTES_MAX + 1)}), BadClaim::User.into()),
        (json!({"size": 0}), BadClaim::Size.into()),
        (json!({"size": "4"}), BadClaim::Size.into()),
        (json!({"aud": "another service"}), BadClaim::Audience.into()),
        (json!({"emnet": true}), BadClaim::Grants.into()),
        (json!({"emnet": {"moderator": false}}), BadClaim::Grants.into()),
        (json!({"emnet": {"moderate": "false"}}), BadClaim::Grant("moderate").into()),
        (json!({"emnet": {"manage": true}}), BadClaim::Manages.into()),
    ] {
        let verdict = keys(SECRET).admit(&token(SECRET.as_bytes(), &changes), &blue());
        assert_eq!(verdict, Err(expected), "{changes}");
    }
    let skewed = json!({"chain": "default", "nbf": now() + 30, "exp": now() + 30, "role": "x"});
    assert!(keys(SECRET).admit(&token(SECRET.as_bytes(), &skewed), &ChainName::default()).is_ok());
}

#[test]
fn no_forgery_is_accepted() {
    let valid = token(SECRET.as_bytes(), &json!({}));
    let [_, claims, signature] = Vec::from_iter(valid.split('.'))[..] else { panic!("{valid}") };
    let with_algorithm = |name: &str, signature: &str| {
        let header = BASE64_URL_SAFE_NO_PAD.encode(json!({"alg": name}).to_string());
        format!("{header}.{claims}.{signature}")
    };
    let keys = keys(&format!("{SECRET}\n{PUBLIC}{RSA}{P256}"));
    let public = &keys.0[1].bytes;
    for (token, expected) in [
        (with_algorithm("none", ""), AccessRefusal::Malformed),
        (with_algorithm("HS512", signature), AccessRefusal::Malformed),
        (with_algorithm("RS256", signature), AccessRefusal::Signature),
        (with_algorithm("ES256", &"A".repeat(86)), AccessRefusal::Signature),
        (token(&keys.0[2].bytes, &json!({})), AccessRefusal::Signature),
        (format!("{valid}.{signature}"), AccessRefusal::Malformed),
        (with_algorithm("EdDSA", signature), AccessRefusal::Signature),
        (with_algorithm("HS256", ""), AccessRefusal::Signature),
        (token(public, &json!({})), AccessRefusal::Signature),
        (token(PUBLIC.as_bytes(), &json!({})), AccessRefusal::Signature),
        (String::new(), AccessRefusal::Malformed),
        ("a.b.c".to_owned(), AccessRefusal::Malformed),
    ] {
        assert_eq!(keys.admit(&token, &blue()), Err(expected), "{token}");
    }
    assert_eq!(AccessKeys::default().admit(&valid, &blue()), Err(AccessRefusal::NoKeys));
}

#[test]
fn a_private_key_signs_and_a_public_one_does_not() {
    let private = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let claims = AccessClaims(json!({"chain": "blue", "sub": "bob", "exp": now() + 60}));
    let token = keys(&private.serialize_pem()).sign(&claims).unwrap();
    let public = keys(&private.public_key_pem());
    let granted = TokenAccess::Granted { user: "bob".into(), size: None };
    assert_eq!(public.admit(&token, &blue()), Ok(granted));
    assert_eq!(public.sign(&claims), None);
}

#[test]
fn an_invalid_key_is_refused_with_its_line_number() {
    let curve =
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap().public_key_pem();
    let body = PUBLIC.lines().nth(1).unwrap();
    let jwk = r#"{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}"#;
    for text in ["too short", body, jwk, &curve, &PUBLIC[..60], &format!("\"{SECRET}\"")] {
        let error = parse(&format!("{SECRET}\n{text}")).unwrap_err();
        assert_eq!(error.0, 2, "{text}");
    }
    assert!(!format!("{:?}", keys(SECRET)).contains("thirty"));
}

#[test]
fn encoded_public_keys_are_refused_as_secrets_but_random_text_is_not() {
    let certificate = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
    let mut texts = vec!["HTTPS://login.example/.well-known/jwks.json".to_owned()];
    texts.push(BASE64_STANDARD.encode(r#"{"keys":[{"kty":"RSA","e":"AQAB"}]}"#));
    texts.push(BASE64_STANDARD.encode(&keys(RSA).0[0].bytes));
    for pem in [RSA, P256, PUBLIC, &certificate] {
        let lines = Vec::from_iter(pem.lines().filter(|line| !line.starts_with('-')));
        let der = BASE64_STANDARD.decode(lines.concat()).unwrap();
        texts.extend(["", "\n", " ", "\\n"].map(|between| lines.join(between)));
        texts.extend([BASE64_STANDARD.encode(pem), BASE64_URL_SAFE_NO_PAD.encode(&der)]);
        texts.extend([format!("KEY={pem:?}"), der.iter().map(|it| format!("{it:02x}")).collect()]);
    }
    for text in texts {
        let (line, why) = parse(&format!("{SECRET}\n{text}\n{OTHER}")).expect_err(&text);
        assert!(line == 2 && why.to_string().contains("in PEM"), "{text}: {line} {why}");
    }
    for number in 0..1000_u32 {
        let random = ring::digest::digest(&SHA256, &number.to_be_bytes());
        assert_eq!(keys(&format!("{}\n{RSA}", BASE64_STANDARD.encode(random))).0.len(), 2);
    }
}

#[test]
fn a_genuine_token_in_a_wrong_encoding_is_told_so() {
    let valid = token(SECRET.as_bytes(), &json!({}));
    let (message, signature) = valid.rsplit_once('.').unwrap();
    let with = |header: Value, signature: &[u8]| {
        let [header, signature] =
            [header.to_string().as_bytes(), signature].map(|it| BASE64_URL_SAFE_NO_PAD.encode(it));
        format!("{header}.{}.{signature}", message.split_once('.').unwrap().1)
    };
    for (token, expected) in [
        (format!("{valid}="), BadEncoding::Padding),
        (format!("Bearer {valid}"), BadEncoding::Bearer),
        (format!("\"{valid}\""), BadEncoding::Surplus),
        (format!("{message}.\n{signature}"), BadEncoding::Surplus),
        (format!("{message}.+{}", &signature[1..]), BadEncoding::Alphabet),
        (with(json!({"alg": "ES256"}), &[0x30; 71]), BadEncoding::DerSignature),
        (with(json!({"alg": "HS256", "crit": ["b64"]}), &[0; 32]), BadEncoding::Extension),
        (valid.clone() + &"A".repeat(8193 - valid.len()), BadEncoding::TooLarge),
    ] {
        assert_eq!(keys(SECRET).admit(&token, &blue()), Err(expected.into()), "{token}");
    }
    let raw = with(json!({"alg": "ES256"}), &[0x30; 64]);
    assert_eq!(keys(P256).admit(&raw, &blue()), Err(AccessRefusal::Signature));
}

#[test]
fn an_rsa_modulus_without_its_sign_byte_is_the_same_key() {
    let body = String::from_iter(RSA.lines().filter(|line| !line.starts_with('-')));
    let mut der = BASE64_STANDARD.decode(body).unwrap();
    assert_eq!(der.remove(32), 0);
    // The lengths of the whole, the bit string, the RSAPublicKey and the modulus.
    [3, 22, 27, 31].into_iter().for_each(|at| der[at] -= 1);
    let body = BASE64_STANDARD.encode(der);
    let pem = format!("-----BEGIN PUBLIC KEY-----\n{body}\n-----END PUBLIC KEY-----");
    assert_eq!(keys(&pem), keys(RSA));
}

#[test]
fn random_secrets_of_the_usual_lengths_and_encodings_are_accepted() {
    let mut random = crate::fuzz::TestRng::new();
    for length in [24, 32, 48, 64, 128].repeat(20) {
        let secrets =
            [(); 8].map(|()| Vec::from_iter((0..length).map(|_| random.under(256) as u8)));
        let hex = |bytes: &Vec<u8>| String::from_iter(bytes.iter().map(|it| format!("{it:02x}")));
        for lines in [
            secrets.each_ref().map(hex),
            secrets.each_ref().map(|it| BASE64_STANDARD.encode(it)),
            secrets.each_ref().map(|it| BASE64_URL_SAFE_NO_PAD.encode(it)),
        ] {
            let read = keys(&lines.join("\n"));
            assert!(read.0.iter().map(|key| &key.bytes[..]).eq(lines.iter().map(String::as_bytes)));
        }
    }
}

#[test]
fn fuzz_key_files() {
    let corpus = [SECRET, PUBLIC, RSA, P256].map(|key| format!("# a\n{key}\n{OTHER}").into_bytes());
    crate::fuzz::Target::new("key_file", 1 << 20).with(corpus).run(1000, |input, _| {
        let text = String::from_utf8_lossy(input);
        let Ok(keys) = parse(&text) else { return false };
        let shown = text.lines().filter(|line| line.trim().starts_with("-----BEGIN")).count();
        assert_eq!(keys.iter().filter(|key| key.algorithm != JwsAlgorithm::Hmac).count(), shown);
        true
    });
}

#[test]
fn an_audience_must_be_the_configured_one() {
    for (aud, is_valid) in [
        (json!("games"), true),
        (json!(["mail", "games"]), true),
        (json!(null), true),
        (json!("mail"), false),
        (json!([]), false),
    ] {
        let token = token(SECRET.as_bytes(), &json!({"aud": aud}));
        assert_eq!(keys(SECRET).verify(&token, Some("games")).is_ok(), is_valid, "{aud}");
    }
}
