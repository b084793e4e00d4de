//! The room scenario (R1 to R3): hosts write the room's state while leaders die and hosts are
//! paused. Each write appends a line to the state that its writer has read, so the state lists
//! every write that took effect.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use emnetchain_common::base::ids::{ChainName, InstanceId};
use emnetchain_service::registry::{Registry, Serial};
use serde_json::{Value, json};

use crate::{
    faults::Fault,
    now_ms,
    outages::{Node, Room},
    planted::Planted,
    sim_client::SimClient,
    world::World,
};

/// The most lines in the room's state, so that the state fits into one message.
const LINES_MAX: usize = 150;

/// A writer gives up on a request after this long, as the client library does, and continues with
/// the next request.
const ANSWER_PATIENCE_MS: u64 = 15_000;

/// A version of the room's state, and its lines. Each line is the epoch and request id of a write.
type State = (u64, Vec<(u64, u64)>);

fn state_of(registry: &Registry) -> State {
    let Some(room) = registry.room(&ChainName::default()) else { return State::default() };
    (room.state.version, serde_json::from_slice(&room.state.data.0).unwrap())
}

#[derive(Default)]
struct Writer {
    /// The last epoch in which the writer was the host. A deposed host keeps using that epoch.
    epoch: Option<u64>,
    /// The last two states that the writer has read, the newest first.
    read: [State; 2],
    /// The writer's unanswered request, and the connection on which the request was last sent.
    pending: Option<(Value, u64)>,
    next_at: u64,
}

#[derive(Default)]
struct History {
    requests: u64,
    /// For each acknowledged request id, the version of the state that the request created.
    acknowledged: BTreeMap<u64, u64>,
    deposed_writes: u64,
}

impl Writer {
    fn read(&mut self, number: usize, own: InstanceId, world: &mut World) {
        let is_planted = world.shared.planted == Planted::ReadsAnywhere;
        let at = if is_planted { world.any_instance() } else { own };
        let Some(cluster) = world.instances[&at].cluster() else { return };
        let (state, epoch) = cluster.view().read(|registry| {
            let host = registry.chain_members(&ChainName::default(), Serial(0)).next();
            let own = host.filter(|(_, account)| account.profile.name == number.to_string());
            (state_of(registry), own.map(|(rank, _)| rank.0))
        });
        if state.0 < self.read[0].0 {
            let (old, new) = (self.read[0].0, state.0);
            world
                .oracle
                .fail(format!("R2: versions never go back: {number} read {old}, then {new}"));
        }
        if state.0 != self.read[0].0 {
            self.read = [state, std::mem::take(&mut self.read[0])];
        }
        self.epoch = epoch.or(self.epoch);
    }

    fn step(&mut self, number: usize, node: &mut Node, history: &mut History, world: &mut World) {
        for answer in node.answers.drain(..) {
            self.pending.take_if(|(request, _)| request["id"] == answer["id"]);
            history.acknowledged.extend(answer["id"].as_u64().zip(answer["version"].as_u64()));
            history.deposed_writes += u64::from(answer["why"] == "not_host");
        }
        let is_running = node.is_welcomed && node.paused_until <= now_ms();
        let Some((instance, connection)) = node.at.filter(|_| is_running) else { return };
        self.read(number, instance, world);
        self.pending.take_if(|_| self.next_at + ANSWER_PATIENCE_MS <= now_ms());
        if let (None, Some(epoch), true) = (&self.pending, self.epoch, self.next_at <= now_ms()) {
            let (version, mut lines) = self.read[usize::from(world.rng.percent(20))].clone();
            history.requests += 1;
            lines.push((epoch, history.requests));
            let (id, data) = (history.requests, BASE64_STANDARD.encode(json!(lines).to_string()));
            let request = json!({
                "msg": "SET_STATE", "id": id, "epoch": epoch, "version": version, "data": data,
            });
            self.pending = (lines.len() <= LINES_MAX).then_some((request, u64::MAX));
            self.next_at = now_ms() + world.rng.between(100, 900);
        }
        if let Some((request, sent_on)) = self.pending.as_mut().filter(|it| it.1 != connection) {
            node.send(request);
            *sent_on = connection;
        }
    }
}

impl History {
    fn check(&self, (_, lines): &State) -> Result<(), String> {
        if let Some(id) = self.acknowledged.keys().find(|id| lines.iter().all(|it| it.1 != **id)) {
            return Err(format!("R1: an acknowledged write is never lost: {id} of {lines:?}"));
        }
        if !lines.iter().filter_map(|(_, id)| self.acknowledged.get(id)).is_sorted_by(|a, b| a < b)
        {
            return Err(format!("R2: versions never go back: {:?}", self.acknowledged));
        }
        if !lines.is_sorted_by_key(|(epoch, _)| epoch) {
            return Err(format!("R3: no write of an old epoch follows one of a newer: {lines:?}"));
        }
        Ok(())
    }
}

/// Runs three nodes through six rounds, each of which pauses the leader, pauses the host or kills
/// the leader.
pub(crate) async fn play(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    world.clear_schedule();
    let (mut room, mut history) = (Room::default(), History::default());
    // Clients with these numbers announce the `probe` capability; multiples of 3 do not.
    let mut writers = [1, 2, 4].map(|number| (number, Writer::default()));
    for (number, _) in &writers {
        room.nodes.push(Node::new(SimClient::new_v2(*number)));
        room.wait_until_whole(world).await;
    }
    for round in 0..6 {
        let (leader, length) = (world.leader(), world.rng.between(4_000, 8_000));
        let mut fault = None;
        if round % 3 == 1 {
            let host = (0..writers.len()).max_by_key(|at| writers[*at].1.epoch).unwrap();
            room.nodes[host].paused_until = now_ms() + 22_000;
            (0..4).for_each(|_| room.break_links(world));
        } else if let Some(leader) = leader.filter(|_| round % 3 == 2) {
            world.crash(leader);
            fault = Some(Fault::Down(leader));
        } else if let Some(leader) = leader {
            world.instances[&leader].set_paused(true);
            fault = Some(Fault::Paused(vec![leader]));
        }
        let (heal_at, end) =
            (now_ms() + length, now_ms() + if fault.is_some() { 10_000 } else { 26_000 });
        while now_ms() < end && world.oracle.failure().is_none() {
            room.step(world).await;
            for (node, (number, writer)) in room.nodes.iter_mut().zip(&mut writers) {
                writer.step(*number, node, &mut history, world);
            }
            if let Err(failure) = history.check(&world.oracle.read(state_of)) {
                world.oracle.fail(failure);
            }
            fault.take_if(|_| heal_at <= now_ms()).into_iter().for_each(|it| world.heal(it));
        }
    }
    let (written, deposed) = (history.acknowledged.len(), history.deposed_writes);
    if world.oracle.failure().is_none() && (written < 10 || deposed == 0) {
        world.oracle.fail(format!("too little has happened: {written} writes, {deposed} refused"));
    }
}
