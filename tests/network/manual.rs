//! Reads pages of the manual, and extracts their code blocks for tests to run.

use std::{fs, path::Path};

/// The repository's root directory.
pub(crate) const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Returns a page's text, with the domain `.example` replaced by the test network's `.test`.
pub(crate) fn page(path: &str) -> String {
    fs::read_to_string(Path::new(ROOT).join(path)).unwrap().replace(".example", ".test")
}

/// Returns the README's commands, with the program under test in place of `cargo run`.
pub(crate) fn quick_start() -> [String; 6] {
    blocks(&page("README.md").replace("cargo run -- ", "EMNetChain "), "shell")
}

/// Returns all code blocks of a language. The count is fixed, so that a block which is added to
/// the page cannot go untested.
pub(crate) fn blocks<const N: usize>(page: &str, language: &str) -> [String; N] {
    let fenced = page.split("```").skip(1).step_by(2);
    let found = fenced.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'));
    let found: Vec<_> = found.map(str::to_owned).collect();
    found.try_into().unwrap_or_else(|found| panic!("the test knows {N} blocks: {found:#?}"))
}
