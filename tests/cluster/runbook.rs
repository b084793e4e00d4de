//! Checks that the "Not ready" table of `deploy/RUNBOOK.md` matches the reasons that `/readyz` can
//! give, and has a remedy for each reason.

use std::{fs, path::Path};

/// The source files that contain reasons for not being ready.
const SOURCES: [&str; 14] = [
    "src/service/cluster/liveness/transfers.rs",
    "src/service/cluster/status/catch_up.rs",
    "src/service/cluster/consistency/divergence.rs",
    "src/service/cluster/consistency/checker.rs",
    "src/service/cluster/membership/bootstrap.rs",
    "src/service/cluster/error.rs",
    "src/service/cluster/identity/peers.rs",
    "src/service/cluster/status/diagnosis.rs",
    "src/service/cluster/identity/fenced.rs",
    "src/service/cluster/membership/bootstrap_status.rs",
    "src/service/cluster/lifecycle/incarnation.rs",
    "src/service/cluster/status/rejoin.rs",
    "src/service/cluster/lifecycle/watchdog.rs",
    "src/service/ops/readiness/mod.rs",
];

/// The files in which every message is such a reason. The other `SOURCES` have other messages too.
const WHOLE: [&str; 3] = [
    "src/service/cluster/status/diagnosis.rs",
    "src/service/cluster/identity/fenced.rs",
    "src/service/cluster/membership/bootstrap_status.rs",
];

/// The minimum length of a whole message. Shorter string literals are fragments.
const SENTENCE: usize = 30;

fn read(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).unwrap()
}

/// Returns a file's string literals, outside its tests, with each placeholder replaced by `N`.
fn texts(name: &str) -> Vec<String> {
    let source = read(name);
    let (code, _) = source.split_once("#[cfg(test)]").unwrap_or((&source, ""));
    let code: Vec<&str> =
        code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let code = code.join("\n");
    let joined: Vec<&str> = code.split("\\\n").map(str::trim_start).collect();
    joined.concat().split('"').skip(1).step_by(2).map(without_values).collect()
}

fn without_values(text: &str) -> String {
    let mut plain = String::new();
    for (number, part) in text.split(['{', '}']).enumerate() {
        plain += if number % 2 == 0 { part } else { "N" };
    }
    plain
}

/// Returns each row of the runbook's table: the messages that it quotes, and the remedy.
fn rows() -> Vec<(Vec<String>, String)> {
    let page = read("deploy/RUNBOOK.md");
    let (_, section) = page.split_once("### Not ready").expect("the section is there");
    let (section, _) = section.split_once("\n### ").expect("another one follows");
    let rows = section.lines().filter_map(|line| line.strip_circumfix("| ", " |"));
    let rows = rows.filter_map(|row| row.split_once(" | "));
    let quoted = |cell: &str| {
        let said = cell.split('`').skip(1).step_by(2).filter(|said| *said != "its ...");
        said.map(str::to_owned).collect()
    };
    let rows = rows.map(|(said, todo): (&str, &str)| (quoted(said), todo.to_owned()));
    rows.filter(|(said, _): &(Vec<String>, _)| !said.is_empty()).collect()
}

#[test]
fn the_runbook_lists_every_cause_with_a_remedy() {
    let rows = rows();
    let said: Vec<&String> = rows.iter().flat_map(|(said, _)| said).collect();
    for source in WHOLE {
        let sentences = texts(source).into_iter().filter(|text| {
            let is_part = ["N", ";", "it ", "its ", "what listens", "nothing listens"];
            text.len() >= SENTENCE && !is_part.iter().any(|begin| text.starts_with(begin))
        });
        for sentence in sentences {
            let is_there = said.iter().any(|it| is_in(it, &sentence));
            assert!(is_there, "not on the page: {sentence:?} of {source}; there are {said:#?}");
        }
    }
    assert!(rows.iter().all(|(_, todo)| todo.len() > 5), "each row says what to do");
}

#[test]
fn every_cause_that_the_runbook_quotes_is_in_the_source() {
    let texts: Vec<String> = SOURCES.into_iter().flat_map(texts).collect();
    for said in rows().into_iter().flat_map(|(said, _)| said) {
        let is_said = texts.iter().any(|text| is_in(&said, text));
        assert!(is_said, "the program never says {said:?}");
    }
}

/// Returns whether the runbook's quotation `said` occurs in `text`, ignoring placeholders.
fn is_in(said: &str, text: &str) -> bool {
    let said = said.replace("(HOST:PORT)", " N").replace("...", " N");
    said.split(" N").map(|part| part.trim_matches([' ', ':'])).all(|part| text.contains(part))
}
