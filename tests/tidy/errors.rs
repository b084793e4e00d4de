//! Errors must be types, because a caller cannot match on a string or follow its `source()`.

use crate::modules::sources;

/// Errors that carry their cause as a string. The list may only shrink.
const KNOWN: &[&str] = &[
    // Public in a release, so their shape cannot change.
    "client JoinFailed::Trust",
    "cluster CallError::Failed",
    "cluster CallError::Unreachable",
    "cluster CallError::Unsendable",
    "cluster ChangeError::NoMajority",
    "cluster ChangeError::Refused",
    "cluster WriteError::Again",
    "config ValueError",
    "ops parse",
    // Private: the text only ends in a message or a metric label.
    "server answer",
    "storage DataFault",
    "storage decode",
];

fn is_string(name: &str) -> bool {
    let name = name.trim().trim_start_matches("pub(crate) ").trim_start_matches("pub ");
    ["String", "&str", "&'static str", "Box<str>", "Arc<str>", "Cow<'static, str>"].contains(&name)
}

/// Returns the second argument of the generic list that `text` continues.
fn second_argument(text: &str) -> Option<&str> {
    let (mut depth, mut start) = (0, None);
    for (at, c) in text.char_indices() {
        match c {
            '>' if text[..at].ends_with('-') => {}
            '<' | '(' | '[' => depth += 1,
            ',' if depth == 0 && start.is_none() => start = Some(at + 1),
            ',' | '>' if depth == 0 => return Some(&text[start?..at]),
            '>' | ')' | ']' => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Returns the identifier after the last `keyword` in `code`.
fn last_declared<'a>(code: &'a str, keyword: &str) -> &'a str {
    let rest = code.rsplit_once(keyword).map_or_default(|(_, rest)| rest);
    rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}

/// Returns the functions that fail with a string, and the error types and variants that only wrap a
/// string. A string that is data within a fixed message, such as a rejected name, is fine.
fn string_errors(code: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (at, opening) in code.match_indices("Result<") {
        if second_argument(&code[at + opening.len()..]).is_some_and(is_string) {
            found.push(last_declared(&code[..at], "fn ").to_owned());
        }
    }
    for (at, _) in code.match_indices("#[error(") {
        let (message, rest) = code[at..].split_once(")]\n").unwrap();
        let is_cause = ["\"{0}\"", ": {0}\""].iter().any(|it| message.trim_end().ends_with(it));
        let item = rest.lines().map(str::trim).find(|line| !line.starts_with("#[")).unwrap();
        let structure = item.split_once("struct ").map(|(_, item)| item);
        let Some((name, field)) = structure.unwrap_or(item).split_once('(') else { continue };
        if is_cause && is_string(field.trim_end_matches([')', ',', ';'])) {
            found.push(match structure {
                Some(_) => name.to_owned(),
                None => format!("{}::{name}", last_declared(&code[..at], "enum ")),
            });
        }
    }
    found
}

#[test]
fn errors_are_types_and_not_strings() {
    let mut found = Vec::new();
    for source in sources(false) {
        let layer = source.path.split("::").next().unwrap();
        found.extend(string_errors(&source.code).iter().map(|name| format!("{layer} {name}")));
    }
    for known in KNOWN {
        let at = found.iter().position(|it| it == known);
        found.remove(at.unwrap_or_else(|| panic!("{known} is gone: remove it from the list")));
    }
    assert!(found.is_empty(), "give the causes of these errors a type: {found:#?}");
}

#[test]
fn planted_string_errors_are_found() {
    let code = r#"
        fn owned() -> Result<(u8, u8), String> {}
        fn borrowed() -> Result<
            Vec<u8>,
            &'static str,
        > {}
        fn typed() -> Result<BTreeMap<u8, String>, Fault> {}
        fn aliased() -> io::Result<String> {}
        #[error("{0}")]
        pub(crate) struct Wrapper(pub String);
        enum Fault {
            #[error("cannot write: {0}")]
            Write(String),
            #[error("cannot read: {0}")]
            Read(io::Error),
            #[error("{0} is not a host name")]
            Name(String),
        }"#;
    assert_eq!(string_errors(code), ["owned", "borrowed", "Wrapper", "Fault::Write"]);
}
