//! The pure layers use no IO, clock, thread or randomness: replicas must compute the same result
//! from the same log, and tests must be able to replay any run.

use crate::modules::{Modules, Source, is_within, sources};

const PURE: [&str; 3] = ["registry", "wire", "client::core"];

/// Paths that a pure layer must not use, nor anything below them.
const BANNED_PATHS: &[&str] = &[
    "crate::base::clock",
    "crate::base::log",
    "crate::base::runtime",
    "crate::platform",
    "getrandom",
    "openraft",
    "rand",
    "ring::rand",
    "sled",
    "socket2",
    "std::env",
    "std::fs",
    "std::io::stderr",
    "std::io::stdin",
    "std::io::stdout",
    "std::net::TcpListener",
    "std::net::TcpStream",
    "std::net::ToSocketAddrs",
    "std::net::UdpSocket",
    "std::process",
    "std::thread",
    "std::time",
    "tokio",
    "tokio_rustls",
    "tracing",
    "web_time",
];

/// Impure code that no import reveals.
const BANNED_SYNTAX: [&str; 3] = ["async ", ".elapsed()", "::now("];

fn is_exempt(module: &str, path: &str) -> bool {
    // The caller passes the time in; `BANNED_SYNTAX` keeps these modules from reading a clock.
    let is_time_value = (is_within(module, "client::core") || module == "registry::queue")
        && ["std::time::Duration", "std::time::Instant"].iter().any(|it| is_within(path, it));
    // `Registry::from_image` builds two indexes in parallel and joins before it returns.
    let is_scoped = module == "registry" && ["std::thread", "std::thread::scope"].contains(&path);
    // Log events change no result, and are how a user learns why a link failed.
    let is_logging = is_within(module, "client::core")
        && ["tracing", "crate::base::log"].iter().any(|it| is_within(path, it));
    // `StdTimeline` only converts times, and reads no clock.
    let is_conversion =
        is_within(module, "client::core") && is_within(path, "crate::base::clock::StdTimeline");
    is_time_value || is_scoped || is_logging || is_conversion
}

fn is_banned(path: &str) -> bool {
    let glob = path.strip_suffix("::*");
    let matches = |banned| is_within(path, banned) || glob.is_some_and(|it| is_within(banned, it));
    BANNED_PATHS.iter().copied().any(matches)
}

fn violations(all: &[Source]) -> Vec<String> {
    let modules = Modules::new(all);
    let mut found = Vec::new();
    for source in all.iter().filter(|it| PURE.iter().any(|layer| is_within(&it.path, layer))) {
        let paths = modules.resolved_paths(&source.path);
        let paths = paths.iter().filter(|path| is_banned(path) && !is_exempt(&source.path, path));
        let syntax = BANNED_SYNTAX.into_iter().filter(|text| source.code.contains(text));
        let used = paths.map(String::as_str).chain(syntax);
        found.extend(used.map(|used| format!("{} uses {used}", source.path)));
    }
    found
}

#[test]
fn the_pure_layers_use_no_io_clock_thread_or_randomness() {
    let all = sources(false);
    for layer in PURE {
        assert!(all.iter().any(|source| source.path == layer), "{layer} has moved");
    }
    let found = violations(&all);
    assert!(found.is_empty(), "{found:#?}");
}

fn is_rejected(module: &str, code: &str) -> bool {
    let all = [("", ""), ("ids", "pub use std::fs as files;"), (module, code)];
    !violations(&all.map(|(path, code)| Source { path: path.into(), code: code.into() })).is_empty()
}

#[test]
fn a_planted_violation_of_each_rule_is_found() {
    for layer in PURE {
        for banned in BANNED_PATHS.iter().filter(|it| !is_exempt(layer, &format!("{it}::item"))) {
            let path = format!("{banned}::item");
            let (root, rest) = path.split_once("::").unwrap();
            for code in [
                format!("fn f() {{ {path}() }}"),
                format!("use {root}::{{\n    fmt,\n    {rest} as renamed,\n}};"),
                format!("use {root}::*;"),
            ] {
                assert!(is_rejected(layer, &code), "{layer}: {code}");
                assert!(!is_rejected("server", &code), "{code}");
            }
        }
        for code in [
            "async fn f() {}",
            "async move { f().await }",
            "start.elapsed()",
            "use std::time::Instant;\nInstant::now()",
            "use std::{fmt, net};\nnet::UdpSocket::bind(a)",
            "use std::{fmt, thread};\nthread::spawn(f)",
            "use crate::ids::files;",
        ] {
            assert!(is_rejected(layer, code), "{layer}: {code}");
        }
        assert!(!is_rejected(layer, "use std::{fmt, net::SocketAddr};"));
    }
}
