//! Each type name may be declared in only one module of `src`, unless it is listed here.

use std::collections::{BTreeMap, BTreeSet};

use crate::modules::sources;

/// Names that several modules declare: how many do, and why that confuses no reader. The list may
/// only shrink.
const TWICE: &[(&str, usize, &str)] = &[
    ("Event", 2, "what happened: in the registry, and in a session"),
    ("Inner", 4, "an idiom: the part behind an Arc"),
    ("Instance", 2, "an instance that runs, and its record"),
    ("Member", 2, "of a chain, as its nodes see it, and of a cluster: both are public"),
    ("State", 9, "an idiom: the state behind a lock"),
];

/// Modules that repeat other modules' type names for another representation: the storage format of
/// version 0.2.0, and the operators' API.
const VIEWS: [&str; 2] = ["storage::legacy", "ops::api"];

/// Returns the name of the type that a line declares at module level, if any.
fn declared(line: &str) -> Option<&str> {
    // `pub`, `pub(crate)` or `pub(in a::b)` may stand before it.
    let item = line.strip_prefix("pub").map_or(line, |rest| match rest.split_once(") ") {
        Some((before, item)) if before.starts_with('(') => item,
        _ => rest.trim_start(),
    });
    let mut words = item.split(' ').skip_while(|word| *word == "unsafe");
    let kind = words.next()?;
    let name = words.next()?;
    ["struct", "enum", "trait", "type", "union"].contains(&kind).then_some(())?;
    name.split(|c: char| !c.is_alphanumeric()).next()
}

#[test]
fn each_type_name_is_declared_in_only_one_module() {
    let mut all: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let is_view = |path: &str| VIEWS.iter().any(|view| path.starts_with(view));
    for source in sources(false).into_iter().filter(|source| !is_view(&source.path)) {
        for name in source.code.lines().filter_map(declared) {
            all.entry(name.to_owned()).or_default().insert(source.path.clone());
        }
    }
    let known = |name: &str| TWICE.iter().find(|(known, ..)| *known == name).map(|it| it.1);
    let mut faults = Vec::new();
    for (name, modules) in &all {
        if modules.len() != known(name).unwrap_or(1) {
            let places = modules.iter().cloned().collect::<Vec<_>>().join(", ");
            faults.push(format!("(\"{name}\", {}, \"{places}\"),", modules.len()));
        }
    }
    let gone = TWICE.iter().filter(|(name, ..)| !all.contains_key(*name));
    faults.extend(gone.map(|(name, ..)| format!("{name} is gone")));
    assert!(faults.is_empty(), "these names have several meanings:\n{}", faults.join("\n"));
}
