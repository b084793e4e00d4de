//! A key file yields exactly the keys that it shows, or the error names the line.

use std::process::{Command, Output};

use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use tempfile::TempDir;

use crate::support::{Finish as _, backend::manage, privileged::require, proofs::write_token};

const SECRET: &str = "0gqXnSmZJ7wq1o3mJ0mAqkQ6m3b8m1c2TtGm9d4r5sE=";
const ED25519: &str = include_str!("../fixtures/tokens/public.pem");
const P256: &str = include_str!("../fixtures/tokens/p256.pem");
const RSA: &str = include_str!("../fixtures/tokens/rsa.pem");

/// Runs `config check` with a key file, and returns its error, which is empty if there is none.
fn check(keys: &str) -> String {
    let dir = TempDir::new().unwrap();
    write_token(&dir.path().join("keys"), keys);
    let line =
        "config check --chain-addr 127.0.0.1:1 --dis-addr 127.0.0.1:2 --access-keys-file keys";
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    let output = command.args(line.split(' ')).current_dir(&dir).env_clear().finish();
    assert_eq!(output.status.success(), output.stderr.is_empty(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[track_caller]
fn assert_refused(keys: &str, line: usize, cause: &str) {
    let error = check(keys);
    assert!(error.contains(&format!("line {line}: ")) && error.contains(cause), "{keys}\n{error}");
    assert!(!error.contains(SECRET), "{error}");
}

fn der_of(pem: &str) -> Vec<u8> {
    let body = String::from_iter(pem.lines().filter(|line| !line.starts_with('-')));
    BASE64_STANDARD.decode(body).unwrap()
}

fn pem_of(der: &[u8]) -> String {
    format!(
        "-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n",
        BASE64_STANDARD.encode(der)
    )
}

#[test]
fn a_public_value_is_no_secret() {
    let der = der_of(RSA);
    let modulus = &der[der.len() - 5 - 256..der.len() - 5];
    let hex = String::from_iter(modulus.iter().map(|byte| format!("{byte:02X}")));
    let point = &der_of(P256)[26..];
    for (line, cause) in [
        (BASE64_URL_SAFE_NO_PAD.encode(modulus), "modulus"),
        (BASE64_STANDARD.encode([&[0], modulus].concat()), "modulus"),
        (format!("n: {}", BASE64_URL_SAFE_NO_PAD.encode(modulus)), "modulus"),
        (format!("Modulus={hex}"), "modulus"),
        (manage("*"), "a JWT"),
        (format!("ANON_KEY={}", manage("*")), "a JWT"),
        (BASE64_URL_SAFE_NO_PAD.encode(point), "in PEM"),
        (RSA.lines().nth(1).unwrap().to_owned(), "in PEM"),
    ] {
        assert_refused(&format!("{SECRET}\n{line}\n"), 2, cause);
    }
}

#[test]
fn no_key_is_dropped_or_altered() {
    let (one_line, unended) = (ED25519.replace('\n', " "), ED25519.trim_end());
    let head = ED25519.rsplit_once("-----END").unwrap().0;
    for (keys, line, cause) in [
        (format!("{one_line}\n{P256}"), 1, "alone on their lines"),
        (format!("{}\n{SECRET}\n{P256}", ED25519.replace('\n', "\\n")), 1, "alone on their lines"),
        (format!("{unended}{SECRET}\n"), 3, "missing line break"),
        (format!("{unended}{P256}"), 3, "missing line break"),
        (format!("{SECRET}{P256}"), 1, "missing line break"),
        (format!("{head}{SECRET}\n{P256}"), 1, "no matching -----END"),
        (format!("{SECRET}\n# new\r{SECRET}\n"), 2, "carriage return"),
        (format!("{SECRET} # until May\n"), 1, "comment"),
        (format!("'{SECRET}'\n"), 1, "without quotes"),
        (format!("# all\n{}", format!("{SECRET}\n").repeat(9)), 10, "may have 8 keys"),
    ] {
        assert_refused(&keys, line, cause);
    }
    let (indented, phrase) = (RSA.replace('\n', " \r\n  "), "the long phrase of team #1, in words");
    let keys =
        format!("# all\n{indented}\n{SECRET}\n{phrase}\n{P256}\n{}\n{unended}", "0a".repeat(256));
    assert_eq!(check(&keys), "");
}

#[test]
fn a_public_key_that_cannot_check_a_token_is_refused() {
    let changed = |pem: &str, change: fn(&mut [u8])| {
        let mut der = der_of(pem);
        change(&mut der);
        format!("{SECRET}\n{}", pem_of(&der))
    };
    for (keys, cause) in [
        (changed(P256, |der| der[90] ^= 1), "not a valid P-256 key"),
        (changed(ED25519, |der| der[12..].fill(0)), "not a valid Ed25519 key"),
        (changed(ED25519, |der| der[12..].fill(2)), "not a valid Ed25519 key"),
        (changed(RSA, |der| der[der.len() - 1] = 0), "not a valid RSA key"),
        (changed(RSA, |der| der[der.len() - 6] = 0), "not a valid RSA key"),
        (changed(RSA, |der| der[3] += 1), "damaged"),
    ] {
        assert_refused(&keys, 2, cause);
    }
}

#[test]
#[ignore = "needs openssl"]
fn the_command_that_an_error_suggests_prints_a_usable_key() {
    require(&["openssl"]);
    let dir = TempDir::new().unwrap();
    let shell = |line: &str| {
        let Output { status, stdout, stderr } =
            Command::new("sh").args(["-c", line]).current_dir(&dir).finish();
        assert!(status.success(), "{line}: {}", String::from_utf8_lossy(&stderr));
        String::from_utf8(stdout).unwrap()
    };
    write_token(&dir.path().join("rsa"), RSA);
    write_token(&dir.path().join("p256"), P256);
    for make in [
        "openssl req -x509 -newkey ed25519 -nodes -keyout unused -subj /CN=login",
        "openssl rsa -pubin -in rsa -RSAPublicKey_out",
        "openssl ec -pubin -in p256 -conv_form compressed",
        "openssl ecparam -name prime256v1 -genkey",
        "openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256",
    ] {
        let error = check(&shell(&format!("{make} > FILE && cat FILE")));
        let advice = error.split('`').nth(1).unwrap_or_else(|| panic!("{make}: {error}"));
        assert_eq!(check(&shell(advice)), "", "{make}");
    }
    assert_eq!(check(&shell("openssl genpkey -algorithm ed25519")), "");
}
