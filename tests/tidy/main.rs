//! Checks style and structure: the layers, the line width, and that generated pages match the code.
//! `UPDATE_GOLDENFILES=1 cargo test --test tidy` regenerates those pages.

mod client_core;
mod errors;
#[cfg(feature = "extra-tests")]
mod manual;
mod modules;
mod names;
mod purity;
#[cfg(feature = "extra-tests")]
mod scripts;

use modules::{Modules, sources};

use emnetchain_service::telemetry::metrics::{Declaration, Metrics};
use std::{
    fmt::Write,
    fs,
    path::{Path, PathBuf},
};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the sorted paths of all files below `folder` that have one of the `endings`.
fn files(folder: &str, endings: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![root().join(folder)];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if endings.iter().any(|ending| path.to_string_lossy().ends_with(ending)) {
                found.push(path);
            }
        }
    }
    found.sort();
    assert!(!found.is_empty(), "nothing found in {folder}");
    found
}

/// The sources of the four crates, without the bindings.
fn crate_files() -> Vec<PathBuf> {
    let mut all = files("src", &[".rs"]);
    all.retain(|path| !path.starts_with(root().join("src/bindings")));
    all
}

/// Fails with every line of `files` in which `wrong` finds a fault.
fn no_line(files: &[PathBuf], wrong: impl Fn(&str) -> Option<String>) {
    let mut faults = String::new();
    for path in files {
        for (number, line) in (1..).zip(fs::read_to_string(path).unwrap().lines()) {
            if let Some(fault) = wrong(line) {
                let name = path.strip_prefix(root()).unwrap().display();
                let _ = writeln!(faults, "{name}:{number}: {fault}: {}", line.trim());
            }
        }
    }
    assert!(faults.is_empty(), "\n{faults}");
}

/// The layers from the bottom up, each with the layers that it may use. A layer may list only
/// earlier layers, so there is no cycle.
const LAYERS: [(&str, &str); 17] = [
    ("platform", ""),
    ("base", ""),
    ("golden", "base"), // for tests
    ("telemetry", "base platform"),
    ("net", "base platform"),
    ("registry", "base"),
    ("wire", "base"),
    ("client", "base platform wire"),
    ("storage", "base golden platform registry telemetry"),
    ("cluster", "base golden net platform registry storage telemetry"),
    ("relay", "base net telemetry"),
    ("server", "base net platform registry relay telemetry wire"),
    ("ops", "base cluster net platform registry server storage telemetry"),
    ("config", "base cluster net ops platform registry relay server storage telemetry wire"),
    ("instance", "base cluster config net ops platform registry relay server storage telemetry"),
    ("cli", "base client cluster config ops platform storage telemetry"),
    ("main", "base cli config emnetchain instance platform telemetry"),
];

#[test]
fn every_top_level_module_is_a_layer_and_lists_only_lower_layers() {
    let mut before = Vec::new();
    for (layer, known) in LAYERS {
        let known: Vec<&str> = known.split_whitespace().collect();
        let is_before = |other: &&str| before.contains(other) || *other == "emnetchain";
        assert!(known.iter().all(is_before), "{layer} is above all that it knows");
        before.push(layer);
    }
    let all = ["src", "src/common", "src/service"].map(|it| fs::read_dir(root().join(it)).unwrap());
    let all = all.into_iter().flatten().map(|entry| entry.unwrap().path());
    let names = all.map(|path| path.file_stem().unwrap().to_string_lossy().into_owned());
    before.extend(["Cargo", "LICENSE", "bindings", "common", "lib", "service"]);
    let without: Vec<_> = names.filter(|name| !before.contains(&name.as_str())).collect();
    assert!(without.is_empty(), "not among the layers: {without:?}");
}

#[test]
fn each_layer_uses_only_the_layers_that_it_lists() {
    let mut all = sources(true);
    // This module tests nodes against a real service, so it may use higher layers.
    all.retain(|source| source.path != "client::core::tests::instance");
    let folders = Modules::new(&all).folders();
    let mut faults = Vec::new();
    for (layer, used) in &folders[""] {
        let known =
            LAYERS.iter().find(|(name, _)| name == layer).map_or_default(|(_, known)| *known);
        let wrong =
            used.iter().filter(|used| !known.split_whitespace().any(|known| known == *used));
        faults.extend(wrong.map(|used| format!("{layer} must not know {used}")));
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

/// A crate that is missing from these lists would silently go untested or unoptimised.
#[test]
fn every_inner_crate_is_tested_and_optimised() {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let tested = manifest.lines().find(|it| it.starts_with("default-members")).unwrap();
    let harness = fs::read_to_string(root().join(".cargo/harness.toml")).unwrap();
    let folders = fs::read_dir(root().join("src")).unwrap().map(|entry| entry.unwrap().path());
    for folder in folders.filter(|it| it.join("Cargo.toml").exists()) {
        let name = folder.file_name().unwrap().display();
        assert!(tested.contains(&format!("\"src/{name}\"")), "{name}");
        assert!(harness.contains(&format!("emnetchain-{name}.opt-level")), "{name}");
    }
    let helpers = [files("tests/fuzz", &[".rs"]), files("tests/support", &[".rs"])].concat();
    no_line(&helpers, |line| line.ends_with("test]").then(|| "this test never runs".to_owned()));
}

/// A port to a new operating system would overlook platform-specific code in any other module.
#[test]
fn os_specific_code_stays_in_the_platform_module() {
    let mut all = crate_files();
    all.retain(|path| !path.to_string_lossy().contains("/src/common/platform/"));
    let foreign = [
        "cfg(unix)",
        "cfg(windows)",
        "libc::",
        "os::fd",
        "os::unix",
        "os::windows",
        "\"/proc",
        "rustix",
        "signal::unix",
        "signal::windows",
        "std::os::",
        "target_family",
        "target_os",
        "target_vendor",
    ];
    no_line(&all, |line| {
        let code = line.split("//").next().unwrap_or_default();
        let found = foreign.iter().find(|word| code.contains(**word))?;
        Some(format!("{found} belongs in src/common/platform"))
    });
}

/// The browser build has no `platform` module. It differs only in its clock and omitted modules.
#[test]
fn only_four_files_mention_wasm32() {
    let mut all = crate_files();
    let known =
        ["src/common/base/clock.rs", "src/client/mod.rs", "src/client/lib.rs", "src/common/lib.rs"];
    all.retain(|path| !known.iter().any(|it| path.ends_with(it)));
    no_line(&all, |line| line.contains("wasm32").then(|| format!("it belongs in {known:?}")));
}

/// The macros of `tracing` would put an inner crate's name into the target, which users filter by.
#[test]
fn log_targets_name_no_inner_crate() {
    let macros = ["error", "warn", "info", "debug", "trace", "event", "span", "instrument", "*"];
    let all = sources(false);
    let modules = Modules::new(&all);
    for source in all.iter().filter(|it| it.path != "base::log") {
        for path in modules.resolved_paths(&source.path) {
            let Some(name) = path.strip_prefix("tracing::") else { continue };
            if macros.contains(&name.trim_end_matches("_span")) {
                let call = format!("{name}!(");
                let mut calls = source.code.split(&call).skip(1).peekable();
                let names_targets = calls.peek().is_some()
                    && calls.all(|arguments| arguments.trim_start().starts_with("target:"));
                assert!(names_targets, "{} uses {path}: use base::log", source.path);
            }
        }
    }
}

/// The reason is all that `cargo test` prints about a test that it did not run.
#[test]
fn an_ignored_test_is_slow_or_long_or_names_what_it_needs() {
    no_line(&[files("src", &[".rs"]), files("tests", &[".rs"])].concat(), |line| {
        let reason = line.trim().strip_prefix("#[ignore")?;
        let is_known =
            [" = \"slow\"", " = \"long", " = \"needs "].iter().any(|it| reason.starts_with(it));
        (!is_known).then(|| "the reason must be \"slow\", \"long\" or \"needs ...\"".to_owned())
    });
}

/// Otherwise a listener could lack a socket option, and only an operator would notice.
#[test]
fn listeners_are_opened_in_one_place() {
    let mut all = crate_files();
    all.retain(|path| {
        let name = path.to_string_lossy();
        // The client is exempt: a node listens for one neighbour, and chooses its own ports.
        let is_client = name.contains("/src/client/");
        !name.contains("tests") && !name.ends_with("src/service/net/listen.rs") && !is_client
    });
    let openers = ["TcpListener::bind", "UdpSocket::bind", "TcpSocket::new", "Socket::new("];
    for path in all {
        let text = fs::read_to_string(&path).unwrap();
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for opener in openers {
            assert!(!code.contains(opener), "{} has {opener}; see net/listen.rs", path.display());
        }
    }
}

#[test]
fn a_module_with_a_folder_uses_mod_rs() {
    let split = files("src", &[".rs"]).into_iter().filter(|path| path.with_extension("").is_dir());
    let split: Vec<_> = split.map(|path| path.display().to_string()).collect();
    assert!(split.is_empty(), "move these into their folders, as mod.rs: {split:#?}");
}

/// Only tracked files count, so that a user's own notes and logs fail no test.
#[test]
#[ignore = "needs git"]
fn the_repository_root_has_only_the_listed_entries() {
    let known = [
        "ARCHITECTURE.md",
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        "Cargo.lock",
        "Cargo.toml",
        "LICENSE",
        "LICENSE-THIRD-PARTY",
        "Makefile",
        "README.md",
        "SECURITY.md",
        "benches",
        "clippy.toml",
        "deny.toml",
        "deploy",
        "examples",
        "proto-docs",
        "rustfmt.toml",
        "src",
        "tests",
    ];
    let git = std::process::Command::new("git").arg("ls-files").current_dir(root()).output();
    let tracked = String::from_utf8(git.expect("git is needed").stdout).unwrap();
    assert!(!tracked.is_empty(), "a git checkout is needed");
    let names = tracked.lines().filter_map(|path| path.split('/').next());
    let others: Vec<_> =
        names.filter(|name| !name.starts_with('.') && !known.contains(name)).collect();
    assert!(others.is_empty(), "{others:?}");
}

#[test]
fn lines_fit_in_100_columns_and_have_no_todo_markers() {
    let mut all = files("src", &[".rs"]);
    all.extend(files("tests", &[".rs"]));
    all.extend(files("benches", &[".rs"]));
    let later = ["TO".to_owned() + "DO", "FIX".to_owned() + "ME", "X".to_owned() + "XX"];
    no_line(&all, |line| {
        if line.chars().count() > 100 {
            return Some("more than 100 columns".to_owned());
        }
        later.iter().any(|word| line.contains(word.as_str())).then(|| "left for later".to_owned())
    });
}

#[test]
fn every_module_starts_with_a_doc_comment() {
    for path in files("src", &[".rs"]) {
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.starts_with("//! "), "{} does not say what it is", path.display());
    }
}

#[test]
fn the_metrics_page_matches_the_code() {
    const HEADER: &str = "| name | type | labels | meaning |\n|---|---|---|---|\n";

    // Only the table is generated; the text before and after it is edited in the page.
    let kept = fs::read_to_string(root().join("deploy/metrics.md")).unwrap();
    let (before, rest) = kept.split_once(HEADER).unwrap();
    let (_, after) = rest.split_once("\n\n").unwrap();
    let mut page = format!("{before}{HEADER}");
    for Declaration { name, kind, labels, help } in Metrics::TABLE {
        let kind = match *kind {
            "Histogram" => "histogram",
            kind if kind.starts_with("IntCounter") => "counter",
            _ => "gauge",
        };
        let _ = writeln!(page, "| `{name}` | {kind} | {} | {} |", labels.join(", "), help.trim());
    }
    expect_page("deploy/metrics.md", &format!("{page}\n{after}"));

    for line in Metrics::new().render().lines() {
        if let Some(rest) = line.strip_prefix("emnetchain_rejected_total{reason=\"") {
            let (reason, _) = rest.split_once('"').unwrap();
            assert!(after.contains(&format!("`{reason}`")), "the page does not explain {reason}");
        }
    }
}

/// Compares a generated page with its file. `UPDATE_GOLDENFILES`, if set, rewrites the file first.
fn expect_page(name: &str, text: &str) {
    let path = root().join(name);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        fs::write(&path, text).unwrap();
    }
    let kept = fs::read_to_string(&path).unwrap_or_default();
    assert!(kept == text, "{name} is not what the code says; UPDATE_GOLDENFILES=1 writes it again");
}
