//! Runs every command block of the operators' procedures verbatim, on the cluster of
//! `deploy/HOSTING.md`. Several procedures run on the same cluster, as they would in production.

mod addresses;
mod growth;
mod migration;
mod recovery;
mod routine;

use std::fs;

use serde_json::Value;

use crate::{
    hosted::Hosted,
    manual::{blocks, page},
    support::{Client, Member, chain, eventually, operator::read_status, told},
};

/// The pages under `deploy/` that have procedures.
const PAGES: [&str; 9] = [
    "links",
    "backup",
    "restart",
    "upgrade",
    "instances",
    "addresses",
    "certificates",
    "failures",
    "RUNBOOK",
];

/// The sections that have commands. A function in one of the submodules runs each of them, except
/// "Replace a lost instance", which `recipes::systemd` runs, and "A player cannot connect", which
/// `tests/cluster/find` runs.
const SECTIONS: [&str; 19] = [
    "What a socket is linked to",
    "Back up",
    "Restore",
    "Restart one after the other",
    "Stop and start all",
    "Upgrade",
    "Add an instance",
    "Replace a lost instance",
    "Move a lost instance to another machine",
    "Remove an instance",
    "Move one instance",
    "Change several addresses at once",
    "Rotate a certificate",
    "First look",
    "When a majority is lost",
    "The disk is full",
    "When a data directory is refused",
    "A player cannot connect",
    "When replicas differ",
];

const MEMBERS: [Member; 5] = [Member(0), Member(1), Member(2), Member(3), Member(4)];

/// Returns the text of all pages with procedures.
fn procedures() -> String {
    PAGES.map(|name| page(&format!("deploy/{name}.md"))).concat()
}

/// Returns all command blocks of a procedure.
fn section<const N: usize>(heading: &str) -> [String; N] {
    section_of(&procedures(), heading)
}

/// Returns all command blocks of a section of these pages.
fn section_of<const N: usize>(pages: &str, heading: &str) -> [String; N] {
    let text = pages.split("\n## ").find(|text| text.lines().next() == Some(heading));
    blocks(text.expect(heading), "shell")
}

#[test]
fn every_runbook_section_with_commands_is_tested() {
    let pages = procedures();
    let with_commands = pages.split("\n## ").filter(|text| text.contains("```"));
    assert_eq!(Vec::from_iter(with_commands.filter_map(|text| text.lines().next())), SECTIONS);
    assert_eq!(pages.matches("```").count(), 2 * pages.matches("```shell\n").count());
}

/// Starts the cluster, with a chain of legacy clients.
fn start_with_chain() -> Hosted {
    let hosted = Hosted::with(0, &[]);
    drop(hosted.at(1, |instance| chain(instance, &MEMBERS)));
    hosted
}

/// Asserts that the inner clients of [`start_with_chain`] still get their original neighbours.
fn assert_same_links(hosted: &Hosted, id: u8) {
    for three in MEMBERS.windows(3) {
        let mut again = hosted.at(id, |it| Client::say(it.chain(), three[1].connect()));
        assert_eq!(again.rest(), told("tail", &three[0].head()) + &told("head", &three[2].tail()));
    }
}

fn status(hosted: &Hosted, id: u8) -> Value {
    hosted.at(id, |instance| read_status(instance, "/status"))
}

fn cluster_id(hosted: &Hosted) -> String {
    status(hosted, 1)["cluster"].as_str().unwrap().to_owned()
}

/// Waits until the voters have these Raft ids, and all running instances serve.
fn expect_voters(hosted: &Hosted, expected: &[u64]) {
    eventually(&format!("the voters are {expected:?}"), || {
        let status = status(hosted, 1);
        let voters = status["members"].as_array()?.iter().filter(|it| it["voter"] == true);
        voters.filter_map(|it| it["node"].as_u64()).eq(expected.iter().copied()).then_some(())
    });
    hosted.wait_ready();
}

/// Copies a file from one host's home directory to another's.
fn copy(hosted: &Hosted, (from, source): (u8, &str), (to, target): (u8, &str)) {
    let bytes = fs::read(hosted.home(from).join(source)).unwrap();
    fs::write(hosted.home(to).join(target), bytes).unwrap();
}

/// Follows "Back up" on a running instance. Returns the file's name and its printed summary.
fn back_up(hosted: &mut Hosted, id: u8) -> (String, String) {
    let [running, _] = section("Back up");
    let said = hosted.follow(id, &running);
    let (file, content) = said.lines().next().unwrap().split_once(": ").unwrap();
    (file.to_owned(), content.to_owned())
}

/// Follows "Add an instance".
fn add_fourth(hosted: &mut Hosted) {
    let ([certify, add], cluster) = (section("Add an instance"), cluster_id(hosted));
    hosted.add_host(4);
    hosted.run_in_checkout(&certify.replace("CLUSTER", &cluster));
    hosted.install(4, &format!("cluster_id = \"{cluster}\"\n"));
    hosted.follow(1, &add);
}
