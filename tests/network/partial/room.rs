//! Nodes of the client library in one room. A departure fails the test.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::{
    links::{FIRST_SITE, node::Node},
    support::net::{Access, Net, SERVICE_NAME},
};

pub(super) const ROOM: &str = "room";

/// The members, each at a site of its own.
pub(super) struct Room(Vec<Node>);

impl Room {
    /// Starts a member for each of these names or addresses of the service.
    pub(super) fn start(net: &mut Net, servers: &[String]) -> Self {
        let mut room = Self(Vec::new());
        servers.iter().for_each(|server| room.add(net, server));
        room.converse();
        room
    }

    fn add(&mut self, net: &mut Net, server: &str) {
        let host = net.add(FIRST_SITE + self.0.len() as u8, Access::Public);
        let mut node = Node::start(host, &[&format!("emnet://{server}/{ROOM}"), "--members"]);
        node.wait_joined().expect("the member joins");
        self.0.push(node);
    }

    /// Checks that a broadcast of the first member reaches all others.
    pub(super) fn converse(&mut self) {
        let [first, others @ ..] = &mut self.0[..] else { unreachable!("the room has members") };
        let line = first.say("");
        for node in others {
            assert!(node.hear(&line).is_some(), "{} misses a broadcast", node.name);
        }
    }

    /// Checks that no member has left or got a new id. A departure may be reported late, so this
    /// first waits until every member has seen a newcomer.
    pub(super) fn assert_nobody_left(&mut self, net: &mut Net) {
        self.add(net, SERVICE_NAME);
        let newcomer = self.0.last().unwrap().name.clone();
        for node in &mut self.0 {
            let is_newcomer = |it: &Value| it["event"] == "joined" && it["name"] == newcomer;
            let has_seen = node.name == newcomer || node.wait_for(is_newcomer).is_some();
            let events = Vec::from_iter(node.events().iter().map(|(_, event)| event));
            let statuses = events.iter().filter(|event| event["event"] == "service");
            let ids = BTreeSet::from_iter(statuses.filter_map(|event| event["id"].as_str()));
            let has_departure = events.iter().any(|event| event["event"] == "left");
            let story = String::from_iter(events.iter().map(|event| format!("\n{event}")));
            assert!(has_seen && ids.len() == 1 && !has_departure, "a member has left:{story}");
        }
        self.converse();
    }
}
