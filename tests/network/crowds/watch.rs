//! A back end that watches all chains over HTTP, and records departures and changes of host.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::instances::Instances;
use crate::{
    links::node::unique,
    program,
    support::{
        backend::{call, manage},
        eventually,
        net::{Access, SERVICE_NAME},
        proofs::write_token,
    },
    terminal::Terminal,
};

const SITE: u8 = 9;

pub(super) struct Watch {
    terminal: Terminal,
    bytes_read: usize,
    pub(super) seen: Seen,
}

/// The state that the watch's events have reported so far.
#[derive(Default)]
pub(super) struct Seen {
    pub(super) members: BTreeSet<String>,
    pub(super) departed: BTreeSet<String>,
    pub(super) rooms_with_new_host: BTreeSet<String>,
    /// The first host of each room, and its epoch.
    hosts: BTreeMap<String, [Value; 2]>,
    /// After a reset, the earlier members that the new list has yet to confirm.
    unconfirmed: Option<BTreeSet<String>>,
    closed_rooms: BTreeSet<String>,
}

impl Watch {
    pub(super) fn start(instances: &mut Instances) -> Self {
        let token = instances.file("watch.token");
        write_token(&token, &manage("*"));
        let mut command = instances.net.add(SITE, Access::Public).command(program());
        command.args(["chain", "watch", "--json"]);
        command.arg(format!("--http-addr={SERVICE_NAME}:9180?insecure"));
        command.arg("--admin-token-file").arg(token);
        Self { terminal: Terminal::start(command), bytes_read: 0, seen: Seen::default() }
    }

    /// Reads all events up to now: closes an unused room as a marker, and waits for that event.
    pub(super) fn catch_up(&mut self, instances: &Instances) {
        let marker = unique("marker");
        let instance = instances.running().next().unwrap();
        eventually("the marker is committed", || {
            (call(instance, "/close", &json!({"chain": marker})).0 == 200).then_some(())
        });
        eventually("the watch has caught up", || {
            let lines = self.terminal.lines_after(&mut self.bytes_read);
            let events = lines.iter().filter_map(|(_, line)| line.parse().ok());
            events.for_each(|event| self.seen.record(&event));
            let is_listed = self.seen.unconfirmed.is_none();
            (is_listed && self.seen.closed_rooms.contains(&marker)).then_some(())
        });
    }
}

impl Seen {
    fn record(&mut self, event: &Value) {
        let text = |field: &str| event[field].as_str().unwrap().to_owned();
        match &*text("event") {
            "reset" => self.unconfirmed = Some(self.members.clone()),
            "listed" => self.departed.extend(self.unconfirmed.take().unwrap_or_default()),
            "joined" => {
                if let Some(unconfirmed) = &mut self.unconfirmed {
                    unconfirmed.remove(&text("id"));
                }
                self.members.insert(text("id"));
            }
            "left" => _ = self.departed.insert(text("id")),
            "host" => {
                let host = [event["id"].clone(), event["epoch"].clone()];
                if *self.hosts.entry(text("chain")).or_insert_with(|| host.clone()) != host {
                    self.rooms_with_new_host.insert(text("chain"));
                }
            }
            "closed" => _ = self.closed_rooms.insert(text("chain")),
            _ => {}
        }
    }
}
