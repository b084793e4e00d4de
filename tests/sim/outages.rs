//! The outage scenario (I10): instances are killed while all nodes of a chain stay alive. The nodes
//! behave like the real client at its slowest: relayed links break when the service fails, and a
//! reconnect takes up to the longest backoff.
//!
//! The scenarios in `rooms.rs` and `restore.rs` use these nodes too.

use std::{collections::BTreeSet, time::Duration};

use emnetchain_common::base::ids::{ChainName, InstanceId};
use emnetchain_service::{
    registry::{Registry, Serial, WindowEntry},
    server::Protocol,
};
use serde_json::{Value, json};

use crate::{client_stream::ClientEnd, faults::Fault, now_ms, sim_client::SimClient, world::World};

const STEP: Duration = Duration::from_millis(50);

/// The client's timers, in milliseconds.
const BACKOFF_MAX: u64 = 10_000;
const WELCOME_TIMEOUT: u64 = 1_000;
const RELAYED_TIMEOUT: u64 = 4_500;
const PING_INTERVAL: u64 = 10_000;

const PARTS: [&str; 2] = ["tail", "head"];

/// The bytes received on a connection that a scenario reads itself, bypassing `clients.rs`.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    pub(crate) bytes: Vec<u8>,
    pub(crate) is_closed: bool,
}

impl Inbox {
    pub(crate) fn next_message(&mut self) -> Option<Value> {
        let end = self.bytes.iter().position(|byte| *byte == b'\n')?;
        Some(serde_json::from_slice(&Vec::from_iter(self.bytes.drain(..=end))).unwrap())
    }
}

/// One end of a link.
#[derive(Clone, Copy, Debug)]
struct LinkEnd {
    number: u64,
    is_up: bool,
    /// When the node reports the link as lost, unless it comes up first.
    lost_at: Option<u64>,
}

/// A simulated protocol 2 client with the real client's timers.
pub(crate) struct Node {
    client: SimClient,
    seq: u64,
    connection: Option<(u64, ClientEnd)>,
    /// The connection that got MOVE stays open, and unread, until the next WELCOME.
    previous: Option<ClientEnd>,
    pub(crate) is_welcomed: bool,
    /// The instance and the number of the node's latest connection.
    pub(crate) at: Option<(InstanceId, u64)>,
    /// The node is frozen until this time.
    pub(crate) paused_until: u64,
    /// The responses to the node's requests about the room.
    pub(crate) answers: Vec<Value>,
    /// The time of the next connection attempt, WELCOME timeout or PING.
    due: u64,
    links: [Option<LinkEnd>; 2],
}

impl Node {
    pub(crate) fn new(client: SimClient) -> Self {
        let (connection, previous, links) = (None, None, [None; 2]);
        Self {
            client,
            seq: 0,
            connection,
            previous,
            is_welcomed: false,
            at: None,
            paused_until: 0,
            answers: Vec::new(),
            due: 0,
            links,
        }
    }

    pub(crate) fn send(&self, message: &Value) {
        self.connection.iter().for_each(|(_, stream)| stream.send(format!("{message}\n")));
    }

    fn connect(&mut self, world: &mut World) {
        let mut ids = world.ids();
        world.rng.shuffle(&mut ids);
        let source = self.client.source();
        self.connection = ids.into_iter().find_map(|id| {
            world
                .open_connection(id, Protocol::Chain, source)
                .inspect(|it| self.at = Some((id, it.0)))
        });
        let Some((number, stream)) = &self.connection else { return self.back_off(world) };
        world.inboxes.insert(*number, Inbox::default());
        self.seq += 1;
        stream.send(self.client.v2_connect(self.seq));
        self.due = now_ms() + WELCOME_TIMEOUT;
    }

    fn back_off(&mut self, world: &mut World) {
        self.connection.take().into_iter().for_each(|(_, stream)| stream.close());
        let longest = world.rng.pick(&[500, 2_000, BACKOFF_MAX]);
        (self.is_welcomed, self.due) = (false, now_ms() + world.rng.between(0, longest));
    }

    fn next_message(&self, world: &mut World) -> Option<Value> {
        world.inboxes.get_mut(&self.connection.as_ref()?.0)?.next_message()
    }

    fn handle(&mut self, message: &Value, world: &mut World) {
        let end = &mut self.links[usize::from(message["part"] == "head")];
        match message["msg"].as_str().unwrap() {
            "WELCOME" => {
                self.is_welcomed = true;
                self.previous.take().into_iter().for_each(ClientEnd::close);
            }
            "CONNECT" => {
                let number = message["link"].as_u64().unwrap();
                if !end.is_some_and(|end| end.number == number && end.is_up) {
                    let lost_at = Some(now_ms() + RELAYED_TIMEOUT);
                    *end = Some(LinkEnd { number, is_up: false, lost_at });
                }
            }
            "DONE" => self.answers.push(message.clone()),
            "NONE" => *end = None,
            "PROBE" => self.send(&json!({"msg": "PING"})),
            "MOVE" => {
                self.previous = self.connection.take().map(|(_, stream)| stream);
                self.back_off(world);
            }
            _ => {}
        }
    }

    fn step(&mut self, world: &mut World) {
        if now_ms() < self.paused_until {
            return;
        }
        while let Some(message) = self.next_message(world) {
            world.oracle.note(format!("{} hears {message}", self.client.number));
            self.handle(&message, world);
        }
        let is_due = self.due <= now_ms();
        match &self.connection {
            None if is_due => self.connect(world),
            Some((number, _)) if world.inboxes[number].is_closed => self.back_off(world),
            Some(_) if is_due && !self.is_welcomed => self.back_off(world),
            Some(_) if is_due => {
                self.due = now_ms() + PING_INTERVAL;
                self.send(&json!({"msg": "PING"}));
            }
            _ => {}
        }
        for (index, part) in PARTS.into_iter().enumerate().filter(|_| self.is_welcomed) {
            let is_lost = |end: &mut LinkEnd| end.lost_at.is_some_and(|at| at <= now_ms());
            if let Some(end) = self.links[index].take_if(is_lost) {
                self.send(&json!({"msg": "LOST", "part": part, "link": end.number}));
            }
        }
    }
}

/// What an outage must not change: the order of the path, and the rank of each member.
type Standing = (Vec<Serial>, Vec<(Serial, Serial)>);

fn standing(registry: &Registry) -> Standing {
    let chain = ChainName::default();
    let path = registry.window(&chain, WindowEntry::Start, usize::MAX).unwrap_or_default().clients;
    let members = registry.chain_members(&chain, Serial(0));
    (path, members.map(|(rank, account)| (rank, account.client)).collect())
}

#[derive(Default)]
pub(crate) struct Room {
    pub(crate) nodes: Vec<Node>,
    /// The numbers of the links that an outage has broken.
    broken: BTreeSet<u64>,
    expected: Option<Standing>,
}

impl Room {
    pub(crate) async fn step(&mut self, world: &mut World) {
        world.run_for(STEP).await;
        self.nodes.iter_mut().for_each(|node| node.step(world));
        for index in 1..self.nodes.len() {
            let [left, right] = self.nodes.get_disjoint_mut([index - 1, index]).unwrap();
            if let (Some(head), Some(tail)) = (&mut left.links[1], &mut right.links[0])
                && head.number == tail.number
                && !self.broken.contains(&head.number)
            {
                let up = LinkEnd { is_up: true, lost_at: None, ..*head };
                (*head, *tail) = (up, up);
            }
        }
        let found = world.oracle.read(standing);
        if let Some(expected) = self.expected.as_ref().filter(|it| **it != found) {
            let property = "I10: an outage changes no order, host or membership";
            world.oracle.fail(format!("{property}: {expected:?} became {found:?}"));
        }
    }

    pub(crate) async fn run_for_ms(&mut self, world: &mut World, ms: u64) {
        let end = now_ms() + ms;
        while now_ms() < end && world.oracle.failure().is_none() {
            self.step(world).await;
        }
    }

    fn is_whole(&self) -> bool {
        let ends = self.nodes.iter().flat_map(|node| node.links).flatten();
        self.nodes.iter().all(|node| node.is_welcomed)
            && ends.filter(|end| end.is_up).count() == 2 * (self.nodes.len() - 1)
    }

    pub(crate) async fn wait_until_whole(&mut self, world: &mut World) {
        let end = now_ms() + 60_000;
        while !self.is_whole() && world.oracle.failure().is_none() {
            self.step(world).await;
            if now_ms() > end {
                world.oracle.fail("I7: everything comes right: links are missing".to_owned());
            }
        }
    }

    /// Breaks about 80 % of the links, as if they were relayed. The other links count as direct.
    pub(crate) fn break_links(&mut self, world: &mut World) {
        let heads = self.nodes.iter().filter_map(|node| node.links[1]);
        self.broken.extend(heads.map(|end| end.number).filter(|_| world.rng.percent(80)));
        let ends = self.nodes.iter_mut().flat_map(|node| &mut node.links).flatten();
        for end in ends.filter(|end| self.broken.contains(&end.number)) {
            let lost_at = now_ms() + RELAYED_TIMEOUT - world.rng.between(0, 500);
            (end.is_up, end.lost_at) = (false, Some(lost_at));
        }
    }
}

/// Picks `count` random instances to kill, in the order in which they restart.
fn victims(world: &mut World, count: usize) -> Vec<InstanceId> {
    let mut ids = world.ids();
    world.rng.shuffle(&mut ids);
    ids.truncate(count);
    ids
}

/// Links one to five nodes, then plays three outages in which instances are down for 2 to 25 s.
pub(crate) async fn play(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    // Stop the probers, which would only slow the run.
    world.clear_schedule();
    let mut room = Room::default();
    // Clients with these numbers announce the `probe` capability; multiples of 3 do not.
    for number in [1, 2, 4, 5, 7].into_iter().take(world.rng.pick(&[1, 2, 4, 5, 5, 5])) {
        room.nodes.push(Node::new(SimClient::new_v2(number)));
        room.wait_until_whole(world).await;
    }
    room.expected = Some(world.oracle.read(standing));
    let mut counts = [1, 2, 3];
    world.rng.shuffle(&mut counts);
    for count in counts {
        let victims = victims(world, count);
        world.oracle.note(format!("{victims:?} are killed; {:?} leads", world.leader()));
        victims.iter().for_each(|id| _ = world.crash(*id));
        room.break_links(world);
        let outage = world.rng.between(2_000, 25_000);
        room.run_for_ms(world, outage).await;
        for id in victims {
            world.heal(Fault::Down(id));
            let pause = world.rng.pick(&[0, 0, 1_000, 5_000]);
            room.run_for_ms(world, pause).await;
        }
        room.wait_until_whole(world).await;
        // Usually pause only briefly, so that the next outage hits freshly repaired links.
        let pause = world.rng.pick(&[1_000, 1_000, 1_000, 16_000]);
        room.run_for_ms(world, pause).await;
    }
}
