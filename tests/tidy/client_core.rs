//! Checks the structure of the client's core: `Core` routes between parts that depend neither on
//! `Core` nor on each other.

use crate::modules::{Modules, Source, is_within, sources};

const CORE: &str = "client::core";

const PARTS: [&[&str]; 3] = [&["service"], &["link"], &["messaging"]];

/// The modules that may use a part, because they only serve `Core` or replace it. Any module that
/// is neither listed here nor in `PARTS` is shared by the parts.
const ROUTER: [&str; 3] = ["input", "linkless", "shutdown"];

/// Returns the module directly below the core that a path leads into.
fn child(path: &str) -> Option<&str> {
    path.strip_prefix(CORE)?.strip_prefix("::")?.split("::").next()
}

fn part_of(module: &str) -> Option<usize> {
    PARTS.iter().position(|part| part.contains(&module))
}

fn violations(all: &[Source]) -> Vec<String> {
    let modules = Modules::new(all);
    let mut found = Vec::new();
    for Source { path, code } in all.iter().filter(|it| is_within(&it.path, "client")) {
        let words = |text: &str| -> Vec<String> {
            text.split(|c: char| !c.is_alphanumeric() && c != '_').map(str::to_owned).collect()
        };
        let names_core = |text: &str| words(text).contains(&"Core".to_owned());
        let is_impl = |line: &str| line.trim_start().starts_with("impl") && names_core(line);
        if path != CORE && code.lines().any(is_impl) {
            found.push(format!("{path} implements Core"));
        }
        let Some(user) = child(path) else { continue };
        if names_core(code) {
            found.push(format!("{path} names Core"));
        }
        for used in modules.resolved_paths(path).iter().filter(|_| !ROUTER.contains(&user)) {
            let Some(target) = used.strip_prefix("crate::").and_then(child) else { continue };
            let is_shared = part_of(target).is_none()
                && !ROUTER.contains(&target)
                && all.iter().any(|it| child(&it.path) == Some(target));
            if !is_shared && (part_of(target).is_none() || part_of(target) != part_of(user)) {
                found.push(format!("{path} uses {used}"));
            }
        }
    }
    found
}

#[test]
fn the_parts_depend_neither_on_the_core_nor_on_each_other() {
    let all = sources(false);
    for module in PARTS.concat().into_iter().chain(ROUTER) {
        assert!(all.iter().any(|it| child(&it.path) == Some(module)), "{module} has moved");
    }
    let found = violations(&all);
    assert!(found.is_empty(), "{found:#?}");
}

fn is_rejected(module: &str, code: &str) -> bool {
    let source = |path: &str, code: &str| Source { path: path.into(), code: code.into() };
    let mut all =
        vec![source("", ""), source("client", ""), source(CORE, "use self::link::Links;")];
    for name in PARTS.concat().into_iter().chain(ROUTER).chain(["action"]) {
        all.push(source(&format!("{CORE}::{name}"), ""));
    }
    all.push(source(&format!("client::{module}"), code));
    !violations(&all).is_empty()
}

#[test]
fn a_planted_violation_of_each_rule_is_found() {
    for (module, code) in [
        ("io", "impl Core {}"),
        ("core::link::ice", "fn f(core: &mut Core) {}"),
        ("core::link::ice", "use crate::client::core::service::ServiceClient;"),
        ("core::link::ice", "use crate::client::core::input::Input;"),
        ("core::link::ice", "fn f() { crate::client::core::neighbour_link() }"),
        ("core::messaging::side", "use crate::client::core::Links;"),
        ("core::action::kinds", "use crate::client::core::link::Links;"),
    ] {
        assert!(is_rejected(module, code), "{module}: {code}");
    }
    for (module, code) in [
        ("io", "fn f(core: &mut Core) {}"),
        ("core::link::ice", "use crate::client::core::action::Action;"),
        ("core::messaging::side", "use crate::client::core::messaging::logs::ChainLogs;"),
    ] {
        assert!(!is_rejected(module, code), "{module}: {code}");
    }
}

#[test]
fn each_messaging_state_type_has_methods_only_in_its_own_module() {
    let all = sources(false);
    for (state, module) in [
        ("MessageTransport", "transport"),
        ("ReliableDelivery", "reliable"),
        ("IncomingMessages", "receiving"),
        ("Keyring", "trust"),
        ("OutgoingMessages", "sending"),
        ("PeerState", "transport"),
    ] {
        let found = all.iter().filter(|it| it.code.contains(&format!("impl {state} {{")));
        let (paths, home) =
            (Vec::from_iter(found.map(|it| &it.path)), format!("{CORE}::messaging::{module}"));
        assert!(!paths.is_empty() && paths.iter().all(|it| is_within(it, &home)), "{paths:?}");
    }
}

#[test]
fn each_message_log_type_has_one_file_and_private_fields() {
    let all = sources(false);
    for part in
        ["ChainLogs", "Audience", "LogReceiver", "LogSender", "MessageStore", "NeighbourExchange"]
    {
        let files = all
            .iter()
            .filter(|it| is_within(&it.path, CORE) && it.code.contains(&format!("impl {part} {{")));
        let [file] = Vec::from_iter(files)[..] else { panic!("{part} needs exactly one file") };
        let (_, rest) = file.code.split_once(&format!("struct {part} {{")).unwrap();
        let (fields, _) = rest.split_once('}').unwrap();
        // `ChainLogs` only holds the parts, and lets its owner set the options.
        assert!(part == "ChainLogs" || !fields.contains(" pub"), "{part} exposes a field");
    }
}

#[test]
fn the_sender_the_receiver_and_the_exchange_do_not_use_each_other() {
    let all = sources(false);
    let modules = Modules::new(&all);
    let parts =
        ["sender", "receiver", "exchange"].map(|it| format!("{CORE}::messaging::logs::{it}"));
    let part_of = |path: &str| parts.iter().find(|part| is_within(path, part));
    assert!(parts.iter().all(|part| all.iter().any(|it| it.path == *part)), "a part has moved");
    for Source { path, .. } in all.iter().filter(|it| part_of(&it.path).is_some()) {
        for used in modules.resolved_paths(path) {
            let target = used.strip_prefix("crate::").and_then(part_of);
            assert!(target.is_none() || target == part_of(path), "{path} uses {used}");
        }
    }
}

#[test]
fn only_the_step_function_advances_delivery() {
    let all = sources(false);
    for (call, caller) in [
        ("reliable.drive(", "step"),
        ("reliable.set_time(", "step"),
        ("logs.drive(", "reliable"),
        ("logs.set_time(", "reliable"),
    ] {
        let callers = all.iter().flat_map(|it| it.code.matches(call).map(|_| it.path.clone()));
        assert_eq!(Vec::from_iter(callers), [format!("{CORE}::messaging::{caller}")], "{call}");
    }
}
