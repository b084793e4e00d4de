//! Reads the files of `deploy/`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;

use super::process::succeed;
use crate::support::privileged::require;

pub(crate) fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// An absolute path, such as that of a page of the last release, stays as it is.
pub(crate) fn deploy(name: impl AsRef<Path>) -> PathBuf {
    repository().join("deploy").join(name)
}

/// Returns the lines of a script without comments, and with continuation lines joined.
fn logical_lines(text: &str) -> Vec<String> {
    let text = text.replace("\\\n", "");
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(str::to_owned).collect()
}

/// Returns the commands in the `shell` blocks of one section of a page.
pub(crate) fn commands(page: impl AsRef<Path>, heading: &str) -> Vec<String> {
    let page = fs::read_to_string(deploy(page)).unwrap();
    let section = page.split("\n## ").find(|section| section.lines().next() == Some(heading));
    let blocks = section.expect(heading).split("```shell\n").skip(1);
    let commands: Vec<_> =
        blocks.flat_map(|block| logical_lines(block.split_once("```").unwrap().0)).collect();
    assert!(!commands.is_empty(), "{heading} has no commands");
    commands
}

/// Returns all `shell` blocks of a page, with the test network's names. The count is fixed, so that
/// a new block cannot go untested.
pub(crate) fn scripts<const N: usize>(page: impl AsRef<Path>) -> [String; N] {
    let page = fs::read_to_string(deploy(page)).unwrap().replace(".example", ".test");
    let blocks = page.split("```shell\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    blocks.map(str::to_owned).collect::<Vec<_>>().try_into().expect("the test knows every block")
}

pub(crate) fn yaml(path: &Path) -> Value {
    let [document] = yaml_documents(path).try_into().expect("one document");
    document
}

pub(crate) fn yaml_documents(path: &Path) -> Vec<Value> {
    require(&["python3"]);
    let convert =
        "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(open(sys.argv[1])))))";
    serde_json::from_str(&succeed(Command::new("python3").args(["-c", convert]).arg(path))).unwrap()
}

#[track_caller]
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

/// Returns the items of a list; none if the key is absent.
pub(crate) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
