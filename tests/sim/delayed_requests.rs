//! Legacy requests that wait at a paused instance while their client retries elsewhere.

use std::time::Duration;

use emnetchain_common::base::ids::{InstanceId, Part, RepairId};

use crate::{
    sim_client::{Request, SimClient},
    world::World,
};

/// The timeout of each repair, which takes a few round trips. The pause must end before the leader
/// presumes the paused instance dead, because that would discard the stale request.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// Client 1 of five sends a RECONNECT to a paused follower, gives up, and retries elsewhere, with
/// the same id or a new id. After the client's next repair, the follower resumes and reads the
/// stale request, which must not end the newer link.
pub(crate) async fn play(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    let (leader, followers) = world.roles();
    for number in 0..5 {
        world.clients.push(SimClient::new(number, true));
        world.start_request_at(number, Request::Connect, leader);
        world.run_for(Duration::from_millis(300)).await;
    }
    // The first client's tail never gets a partner. Stop its retries, which could go to any
    // instance.
    world.clients[0].requests.clear();
    world.instances[&followers[0]].set_paused(true);

    let (protocol, request) = world.clients[1].legacy_request(&repair(Part::Head, "x"));
    let source = world.clients[1].source();
    let (_, stale) =
        world.open_connection(followers[0], protocol, source).expect("its kernel accepts");
    stale.send(request);
    world.run_for(Duration::from_millis(200)).await;
    stale.die();

    let retry = world.rng.pick(&["x", "new"]);
    for (id, beyond) in [(retry, 3), ("y", 4)] {
        if !repair_gap(world, id, beyond, leader).await {
            return world.oracle.fail("I7: everything comes right: no repair".to_owned());
        }
    }
    world.instances[&followers[0]].set_paused(false);
    world.run_for(Duration::from_secs(2)).await;

    let [head, tail] = [&world.clients[1].head, &world.clients[4].tail].map(|it| it.endpoint());
    let partner = world.oracle.read(|registry| {
        let (client, part) = registry.find(head)?;
        Some(registry.partner(client, part)?.endpoint())
    });
    if partner != Some(tail) {
        world.oracle.fail(format!("superseded: a late request ends no newer link: {partner:?}"));
    }
}

fn repair(part: Part, id: &str) -> Request {
    Request::Repair(part, RepairId(id.into()))
}

/// Kills client `beyond - 1`, and waits until client 1 is linked to client `beyond`.
async fn repair_gap(world: &mut World, id: &str, beyond: usize, instance: InstanceId) -> bool {
    world.clients[beyond - 1].alive = false;
    world.start_request_at(1, repair(Part::Head, id), instance);
    world.start_request_at(beyond, repair(Part::Tail, &format!("own {beyond}")), instance);
    let tail = world.clients[beyond].tail.endpoint();
    world.wait_for(STEP_TIMEOUT, |world| world.clients[1].told_head == Some(tail)).await
}
