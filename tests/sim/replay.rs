//! A seed must always give the same run. The hard cases are events that wake several tasks at once,
//! because tokio's watch channel wakes its receivers in random order.

use std::time::Duration;

use emnetchain_service::{cluster::membership::change::Change, storage::raft_types::Member};

use crate::{
    planted::Planted,
    run::{Scenario, run},
    sim_client::{Request, SimClient},
    world::World,
};

/// About a third of these clients connect to the instance that is drained.
const CLIENTS: usize = 30;

const STEP: Duration = Duration::from_millis(500);

/// Changes a follower's address, which wakes all connections to it. Then drains the other follower,
/// which wakes all its sessions.
pub(crate) async fn play(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    for number in 0..CLIENTS {
        world.clients.push(SimClient::new_v2(number));
        world.start_request(number, Request::Session);
    }
    world.run_for(STEP).await;
    let (_, followers) = world.roles();
    let instance = followers[0];
    let member = Member::at(format!("instance-{}:2", instance.0));
    world.network.move_to(instance, &member.raft_addr);
    world.request_change(Change::Add { instance, member });
    world.run_for(STEP).await;
    // With equal latencies, the clients learn of the drain in the order in which the sessions ran.
    for connection in world.connections.values() {
        connection.stream.set_response_delay(Duration::from_millis(10));
    }
    world.instances[&followers[1]].drain();
    world.run_for(STEP).await;
}

fn assert_replays(seed: u64, scenario: Scenario) {
    let [first, second] = [(); 2].map(|()| run(seed, scenario, Planted::Nothing));
    assert_eq!(first.failure, None, "{}", first.trace);
    assert_eq!(first.digest, second.digest, "{}\n{}", first.trace, second.trace);
}

#[test]
fn tasks_that_wake_together_run_in_the_same_order() {
    assert_replays(1, Scenario::WakeTogether);
}

#[test]
#[ignore = "long"]
fn the_same_seed_gives_the_same_run() {
    assert_replays(1, Scenario::Wild);
}
