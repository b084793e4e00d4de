//! A back end that watches the soak's room. It must eventually list every member, and may see a
//! member leave only if that member has suffered a fault.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use serde_json::Value;
use tempfile::TempDir;

use super::room::CHAIN;
use crate::{
    hosted::Hosted,
    program,
    soak_oracle::Life,
    support::{
        backend::sign,
        eventually, eventually_eq,
        net::{Access, SERVICE_NAME},
        proofs::write_token,
    },
    terminal::Terminal,
};

/// The site of the back end.
const SITE: u8 = 9;

pub(super) struct Watcher {
    terminal: Terminal,
    bytes_read: usize,
    /// The name of each member, by its id.
    members: BTreeMap<String, String>,
    /// The names of the members that may be reported as gone.
    excused: BTreeSet<String>,
    /// The names from before a reset, until the new list is complete.
    forgotten: BTreeSet<String>,
    /// The reason of the latest reset.
    reset: String,
    hosts: Vec<(Instant, Value)>,
    _files: TempDir,
}

impl Watcher {
    pub(super) fn start(hosted: &mut Hosted) -> Self {
        hosted.add_client(SITE, Access::Public);
        let _files = TempDir::new().unwrap();
        let exp = emnetchain_common::base::clock::unix_seconds() + 86_400;
        let claims = serde_json::json!({"chain": CHAIN, "exp": exp, "emnet": {"manage": true}});
        let token = _files.path().join("token");
        write_token(&token, &sign(claims));
        let mut command = hosted.net.host(SITE).command(program());
        command.args(["chain", "watch", CHAIN, "--json", "--http-addr"]);
        command.arg(format!("{SERVICE_NAME}:9180?insecure")).arg("--admin-token-file").arg(token);
        let terminal = Terminal::start(command);
        let (members, excused, forgotten, reset, hosts) = Default::default();
        Self { terminal, bytes_read: 0, members, excused, forgotten, reset, hosts, _files }
    }

    pub(super) fn excuse(&mut self, names: impl IntoIterator<Item = String>) {
        self.read();
        self.excused.extend(names);
    }

    /// Waits until the watcher lists these members. From then on, their departure is an error.
    pub(super) fn expect_members(&mut self, names: &BTreeSet<String>) {
        eventually_eq("what the watcher lacks", || names - &self.read(), BTreeSet::new());
        self.excused.retain(|name| !names.contains(name));
    }

    /// Waits until the watcher has seen the restore. Until then, its member list is out of date.
    pub(super) fn expect_restore(&mut self) {
        eventually("the watcher hears of the restore", || {
            self.read();
            (self.reset == "restored").then_some(())
        });
    }

    pub(super) fn expect_only(&mut self, names: &BTreeSet<String>) {
        eventually_eq("the watcher's list", || self.read(), names.clone());
    }

    /// Handles the new events, and returns the names of the members.
    fn read(&mut self) -> BTreeSet<String> {
        for (at, line) in self.terminal.lines_after(&mut self.bytes_read) {
            let Ok(event) = line.parse::<Value>() else { continue };
            let text = |field: &str| event[field].as_str().unwrap().to_owned();
            match &*text("event") {
                "reset" => {
                    self.reset = text("why");
                    self.forgotten.extend(std::mem::take(&mut self.members).into_values());
                }
                "listed" => {
                    let listed = self.members.values().cloned().collect();
                    let gone = &std::mem::take(&mut self.forgotten) - &listed;
                    assert!(gone.is_subset(&self.excused), "a reset has lost some of {gone:?}");
                }
                "joined" => {
                    assert!(event["user"].is_string(), "{event}");
                    assert_eq!(self.members.insert(text("id"), text("name")), None, "{event}");
                }
                "left" => {
                    let name = self.members.remove(&text("id")).expect("it was a member");
                    assert!(self.excused.contains(&name), "a false alarm about {name}: {event}");
                }
                // Skip duplicates, because the service repeats the last host event after a reset.
                "host"
                    if event["id"].is_string()
                        && self.hosts.last().is_none_or(|it| it.1 != event) =>
                {
                    self.hosts.push((at, event));
                }
                _ => {}
            }
        }
        self.members.values().cloned().collect()
    }

    /// Returns the host events as a [`Life`], so that the oracle compares them with the members'.
    pub(super) fn into_life(self) -> Life {
        Life { name: "watcher".to_owned(), events: self.hosts, sent: Vec::new(), ended_at: None }
    }
}
