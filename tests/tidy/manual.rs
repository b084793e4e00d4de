//! `make manual` must fail on a broken manual. The stage `manual` runs it on the real pages.

use std::{fs, process::Command};

use tempfile::TempDir;

use crate::{files, root, scripts::run};

const SUMMARY: &str = "[Start](README.md)\n\n- [Operations](deploy/README.md)\n";
const LINKS: &str = "# Start\n\n[a page](deploy/README.md#the-flag---data-dir), \
                     [a file](deploy/emnetchain.example.toml), [a folder](deploy), \
                     [a site](https://chain.example/), `[code](none.rs)`\n";

/// Renders a small manual in which one file is replaced or added. Returns the checkout, the exit
/// code and the output.
fn render(name: &str, text: &str) -> (TempDir, i32, String) {
    let dir = TempDir::new().unwrap();
    for folder in [".ci/docs", "deploy"] {
        fs::create_dir_all(dir.path().join(folder)).unwrap();
    }
    for file in files(".ci/docs", &[""]) {
        fs::copy(&file, dir.path().join(file.strip_prefix(root()).unwrap())).unwrap();
    }
    for (name, text) in [
        (".ci/docs/SUMMARY.md", SUMMARY),
        ("README.md", LINKS),
        ("deploy/README.md", "# Operations\n\n## The flag `--data-dir`\n"),
        ("deploy/emnetchain.example.toml", "relay = 'on'\n"),
        (name, text),
    ] {
        fs::write(dir.path().join(name), text).unwrap();
    }
    let mut bash = Command::new("bash");
    bash.args(["-c", "git init --quiet && .ci/docs/build"]).env_remove("CARGO_TARGET_DIR");
    let (code, output) = run(bash.current_dir(&dir));
    (dir, code, output)
}

#[test]
#[ignore = "needs bash, git, python3, mdbook, lychee"]
fn a_link_to_a_source_file_leads_to_a_page_that_shows_it() {
    let (dir, code, output) = render("README.md", LINKS);
    assert_eq!(code, 0, "{output}");
    let read = |name| fs::read_to_string(dir.path().join("target/docs/site").join(name)).unwrap();
    let page = "files/deploy/emnetchain.example.toml.html";
    assert!(read("index.html").contains(&format!("<a href=\"{page}\">a file</a>")));
    assert!(read(page).contains("relay = "));
}

#[test]
#[ignore = "needs bash, git, python3, mdbook, lychee"]
fn a_broken_link_or_an_unlisted_page_fails_the_manual() {
    for (name, text, complaint) in [
        ("README.md", "[a](deploy/gone.md)", "gone.md"),
        ("README.md", "[a](deploy/README.md#gone)", "#gone"),
        ("README.md", "[a](#gone)", "#gone"),
        ("README.md", "[a](gone.rs)", "README.md links to gone.rs"),
        ("README.md", "Pass <name> to it.", "unclosed HTML tag"),
        ("deploy/new.md", "# New", "deploy/new.md is missing from .ci/docs/SUMMARY.md"),
    ] {
        let (_, code, output) = render(name, text);
        assert!(code != 0 && output.contains(complaint), "{text}: {output}");
    }
}
