//! The dependency graph of the modules in `src`. A re-exported item counts as a dependency on the
//! module that declares it. To print the graph, run
//! `EMNETCHAIN_MODULES=1 cargo test --test tidy -- --nocapture`.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
};

use crate::{crate_files, files, root};

/// The code of one module, without comments.
pub(crate) struct Source {
    /// The path below `crate`, such as `cluster::rpc`. It is empty for the crate root.
    pub(crate) path: String,
    pub(crate) code: String,
}

/// Returns the modules of `src`, with the code of unit tests or without. The four crates count
/// as one, since no two have a module of the same name.
pub(crate) fn sources(with_tests: bool) -> Vec<Source> {
    let mut all = Vec::new();
    let mut tests = Vec::from_iter((!with_tests).then(|| "golden".to_owned()));
    for file in crate_files() {
        let name = file.strip_prefix(root().join("src")).unwrap().with_extension("");
        let name = name.to_string_lossy().replace(['/', '\\'], "::");
        let path = name.strip_suffix("::mod").unwrap_or(&name);
        let path = path.trim_start_matches("common::").trim_start_matches("service::");
        if name.ends_with("::lib") {
            continue; // they only declare and re-export
        }
        let path = if path == "lib" { "" } else { path }.to_owned();
        let mut text = fs::read_to_string(&file).unwrap();
        for inner in ["client", "common", "service"] {
            text = text.replace(&format!("emnetchain_{inner}::"), "crate::");
        }
        let mut code = String::new();
        let mut is_test = false;
        for line in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
            if is_test && !with_tests && !line.starts_with("#[") {
                match line.split_once("mod ").map(|(_, module)| module.trim_end()) {
                    // Unit tests are the last thing in a file.
                    Some(module) if module.ends_with('{') => break,
                    Some(module) => tests.push(join(&path, module.trim_end_matches(';'))),
                    None => {}
                }
                is_test = false;
                continue;
            }
            is_test |= line.starts_with("#[cfg(test)]") || line.starts_with("#[cfg(all(test");
            code.push_str(line);
            code.push('\n');
        }
        all.push(Source { path, code });
    }
    all.retain(|source| !tests.iter().any(|test| is_within(&source.path, test)));
    all
}

fn join(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}::{name}") }
}

pub(crate) fn is_within(path: &str, outer: &str) -> bool {
    path.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// The paths that a module names.
#[derive(Default)]
struct Named {
    /// Maps each imported name to its path.
    imports: BTreeMap<String, String>,
    /// Modules from which it imports everything.
    globs: Vec<String>,
    paths: Vec<String>,
}

/// Adds the paths of an import, such as `a::{b, c::d as e}`, with the names that they get.
fn expand(tree: &str, prefix: &str, named: &mut Named) {
    let tree = tree.trim();
    if let Some((head, group)) = tree.split_once('{') {
        let prefix = format!("{prefix}{}", head.trim());
        let (mut depth, mut begin) = (0, 0);
        for (at, c) in group.char_indices() {
            match c {
                '{' => depth += 1,
                '}' if depth > 0 => depth -= 1,
                ',' | '}' if depth == 0 => {
                    expand(&group[begin..at], &prefix, named);
                    begin = at + 1;
                }
                _ => {}
            }
        }
    } else if !tree.is_empty() {
        let (path, renamed) = tree.split_once(" as ").unwrap_or((tree, ""));
        let path = format!("{prefix}{path}");
        let path = path.strip_suffix("::self").unwrap_or(&path);
        let name = if renamed.is_empty() { path.rsplit("::").next().unwrap() } else { renamed };
        match path.strip_suffix("::*") {
            Some(module) => named.globs.push(module.to_owned()),
            None => drop(named.imports.insert(name.to_owned(), path.to_owned())),
        }
        named.paths.push(path.to_owned());
    }
}

fn paths_named(code: &str) -> Named {
    let mut named = Named::default();
    let mut rest = String::new();
    let mut statement: Option<String> = None;
    for line in code.lines() {
        let imports = || {
            let (before, tree) = line.split_once("use ")?;
            let before = before.trim();
            (before.is_empty() || before.starts_with("pub")).then(|| tree.to_owned())
        };
        let begun = match statement.take() {
            Some(begun) => Some(begun + " " + line.trim()),
            None => imports(),
        };
        match begun {
            Some(tree) if tree.contains(';') => {
                let tree = tree.split(';').next().unwrap();
                expand(tree, "", &mut named);
            }
            Some(tree) => statement = Some(tree),
            None => rest.extend([line, "\n"]),
        }
    }
    let words = rest.split(|c: char| !(c.is_alphanumeric() || c == '_' || c == ':'));
    named.paths.extend(words.filter(|word| word.contains("::")).map(str::to_owned));
    named
}

/// The modules, each with the paths that it names.
pub(crate) struct Modules(BTreeMap<String, Named>);

/// Maps each module of one folder to the sibling modules that it uses.
pub(crate) type Folder = BTreeMap<String, BTreeSet<String>>;

impl Modules {
    pub(crate) fn new(sources: &[Source]) -> Self {
        Self(sources.iter().map(|it| (it.path.clone(), paths_named(&it.code))).collect())
    }

    /// Returns `path` relative to the crate root, or `None` if it leads to another crate.
    fn absolute(&self, module: &str, path: &str) -> Option<String> {
        let (first, rest) = path.split_once("::").unwrap_or((path, ""));
        let parent = || module.rsplit_once("::").map_or_default(|(parent, _)| parent);
        let below = |module: &str| {
            if rest.is_empty() { module.to_owned() } else { join(module, rest) }
        };
        match first {
            "crate" => Some(rest.to_owned()),
            "emnetchain" if module == "main" => Some(rest.to_owned()),
            "self" => Some(below(module)),
            "super" if rest.starts_with("super::") => self.absolute(parent(), rest),
            "super" => Some(below(parent())),
            _ if self.0.contains_key(&join(module, first)) => Some(join(module, path)),
            _ => {
                let import = self.0.get(module)?.imports.get(first)?;
                let begins_itself = import.split("::").next() == Some(first);
                (!begins_itself)
                    .then(|| self.absolute(module, import))
                    .flatten()
                    .map(|it| below(&it))
            }
        }
    }

    /// Returns every path that a module names, in full: `std::thread::scope`, `crate::clock::now`.
    pub(crate) fn resolved_paths(&self, module: &str) -> BTreeSet<String> {
        self.0[module].paths.iter().map(|path| self.resolve(module, path, 8)).collect()
    }

    /// Follows imports, renames and re-exports, into other crates too.
    fn resolve(&self, module: &str, path: &str, hops: usize) -> String {
        let path = path.trim_start_matches("::");
        let absolute = self.absolute(module, path);
        let owner = absolute.as_ref().map_or_else(|| module.to_owned(), |it| self.home(it, 0));
        let item = absolute.as_ref().map_or(path, |it| it[owner.len()..].trim_start_matches("::"));
        let (first, rest) = item.split_at(item.find("::").unwrap_or(item.len()));
        let import = self.0.get(&owner).and_then(|named| named.imports.get(first));
        match import.filter(|import| hops > 0 && !is_within(import, first)) {
            Some(import) => self.resolve(&owner, &format!("{import}{rest}"), hops - 1),
            None => absolute.map_or_else(|| path.to_owned(), |it| join("crate", &it)),
        }
    }

    /// Returns the module that declares the item at a path below `crate`.
    fn home(&self, path: &str, hops: usize) -> String {
        let mut module = String::new();
        let mut rest = path;
        while !rest.is_empty() {
            let (first, after) = rest.split_once("::").unwrap_or((rest, ""));
            let inner = join(&module, first);
            if !self.0.contains_key(&inner) {
                break;
            }
            (module, rest) = (inner, after);
        }
        let Some(named) = self.0.get(&module).filter(|_| !rest.is_empty() && hops > 0) else {
            return module;
        };
        let (first, after) = rest.split_once("::").unwrap_or((rest, ""));
        let import = named.imports.get(first).and_then(|import| self.absolute(&module, import));
        match import {
            Some(import) if after.is_empty() => self.home(&import, hops - 1),
            Some(import) => self.home(&join(&import, after), hops - 1),
            None => module,
        }
    }

    /// Returns the dependencies between sibling modules, by folder. The crate root's key is empty.
    /// Uses between a folder's `mod.rs` and its submodules are not counted.
    pub(crate) fn folders(&self) -> BTreeMap<String, Folder> {
        let mut folders: BTreeMap<String, Folder> = BTreeMap::new();
        for (module, named) in &self.0 {
            for path in named.paths.iter().filter_map(|path| self.absolute(module, path)) {
                let home = self.home(&path, 8);
                let mut folder = String::new();
                let pairs = module.split("::").zip(home.split("::"));
                for (user, used) in
                    pairs.filter(|(user, used)| !user.is_empty() && !used.is_empty())
                {
                    if user != used {
                        let users = folders.entry(folder).or_default();
                        users.entry(user.to_owned()).or_default().insert(used.to_owned());
                        break;
                    }
                    folder = join(&folder, user);
                }
            }
        }
        folders
    }
}

/// Returns the modules that `from` uses, directly or transitively.
fn reached<'a>(folder: &'a Folder, from: &str) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut next = vec![from];
    while let Some(module) = next.pop() {
        for used in folder.get(module).into_iter().flatten() {
            if reached.insert(used.as_str()) {
                next.push(used);
            }
        }
    }
    reached
}

/// Returns a folder's dependency cycles: sets of modules that all use each other, transitively.
fn circles(folder: &Folder) -> BTreeSet<Vec<&str>> {
    let all: BTreeMap<&str, _> =
        folder.keys().map(|it| (it.as_str(), reached(folder, it))).collect();
    let circle = |from: &str| {
        let both = all.iter().filter(|(it, back)| all[from].contains(*it) && back.contains(from));
        both.map(|(it, _)| *it).collect::<Vec<_>>()
    };
    all.keys().map(|from| circle(from)).filter(|circle| !circle.is_empty()).collect()
}

#[test]
#[expect(clippy::print_stdout, reason = "the graph is for people")]
fn modules_form_no_dependency_cycle() {
    let folders = Modules::new(&sources(false)).folders();
    let mut faults = Vec::new();
    for (name, folder) in &folders {
        if env::var_os("EMNETCHAIN_MODULES").is_some() {
            println!("crate::{name}");
            for (module, used) in folder {
                println!("    {module}: {}", used.iter().cloned().collect::<Vec<_>>().join(" "));
            }
        }
        let named = |circle: Vec<&str>| format!("{name}: {}", circle.join(" "));
        faults.extend(circles(folder).into_iter().map(named));
    }
    assert!(faults.is_empty(), "these use each other in a circle:\n{}", faults.join("\n"));
}

#[test]
fn the_modules_of_the_bindings_and_benchmarks_form_no_cycle() {
    let source = |file: std::path::PathBuf| {
        let name = file.file_stem().unwrap().to_string_lossy();
        let path = if name == "lib" || name == "main" { String::new() } else { name.into_owned() };
        let text = fs::read_to_string(&file).unwrap();
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        Source { path, code: code.collect::<Vec<_>>().join("\n") }
    };
    let benchmarks = [
        "benches/links",
        "benches/service/rooms",
        "benches/service/throughput",
        "benches/workloads",
    ];
    let bindings = ["src/bindings/c/src", "src/bindings/python/src", "src/bindings/web/src"];
    for folder in bindings.iter().chain(&benchmarks) {
        let all = Vec::from_iter(files(folder, &[".rs"]).into_iter().map(source));
        let uses = Modules::new(&all).folders().remove("").unwrap_or_default();
        assert_eq!(circles(&uses), BTreeSet::new(), "{folder}");
    }
}

#[test]
fn a_cycle_is_found_through_re_exports() {
    let module = |(path, code): (&str, &str)| Source { path: path.into(), code: code.into() };
    let mut all = [
        ("", "pub mod a;\npub use a::Front;"),
        ("a", "pub use inner::Front;\nmod inner;"),
        ("a::inner", "use super::other::Tool;\npub struct Front(Tool);"),
        ("a::other", "pub struct Tool;"),
        ("b", "use crate::{\n    a::{self, Front as F},\n    c,\n};\nfn f(_: F) { c::g() }"),
        ("c", "pub fn g() {}"),
    ]
    .map(module);
    let found = |all: &[Source]| {
        let folders = Modules::new(all).folders();
        let all = folders.iter().flat_map(|(name, folder)| {
            circles(folder).into_iter().map(move |circle| format!("{name}: {}", circle.join(" ")))
        });
        all.collect::<Vec<_>>()
    };
    assert!(found(&all).is_empty());
    all[3].code = "pub struct Tool(crate::Front);".to_owned();
    all[5].code = "pub fn g() { super::b::f() }".to_owned();
    assert_eq!(found(&all), [": b c", "a: inner other"]);
}
