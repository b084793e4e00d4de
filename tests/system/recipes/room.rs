//! A stored room with two members and a state, which must outlast the restarts of a recipe.

use serde_json::Value;

use super::{files::items, machine::Machine, process::Terminal};
use crate::support::{eventually_eq, net::Host};

/// The program, where it can read the admin token: on the machine, or else in a container.
const ADMIN: &str = "$([ -d /var/lib/emnetchain ] ||
    echo docker exec -i $(docker ps -q --filter name=emnetchain | head -n 1)) EMNetChain";

const STATE: &str = "the score";

pub(crate) struct Room {
    nodes: [Terminal; 2],
    ids: Vec<Value>,
}

impl Room {
    pub(crate) fn open(server: &Machine, clients: &Host, service: &str) -> Self {
        server.wait_for(&format!("{ADMIN} chain create kept --max 7"));
        server.run(&format!("printf '{STATE}' | {ADMIN} chain set-state kept -"));
        let (url, program) = (format!("{service}/kept"), server.checkout.program());
        let nodes = ["ada", "bob"].map(|name| Terminal::node(clients.command(program), &url, name));
        nodes[0].wait_for_link("bob");
        eventually_eq("the number of members", || member_ids(server).len(), 2);
        Self { nodes, ids: member_ids(server) }
    }

    /// Waits until the service has the room's join policy and state, and both nodes' old ids.
    pub(crate) fn expect_intact(&self, server: &Machine) {
        // A change needs a quorum, and is refused for a chain that was never created.
        server.wait_for(&format!("{ADMIN} chain change kept --max 7"));
        for node in &self.nodes {
            let is_connected =
                || node.output().rsplit("\"trouble\":").next().unwrap().starts_with("null");
            eventually_eq("the node's connection", is_connected, true);
        }
        eventually_eq("the members", || member_ids(server), &self.ids[..]);
        assert_eq!(server.run(&format!("{ADMIN} chain state kept")), STATE);
    }
}

fn member_ids(server: &Machine) -> Vec<Value> {
    let room: Value = server.run(&format!("{ADMIN} chain members kept --json")).parse().unwrap();
    items(&room["members"]).map(|member| member.get("id").unwrap().clone()).collect()
}
