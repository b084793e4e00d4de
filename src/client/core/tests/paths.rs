//! What a node reports of its link's path.

use std::sync::mpsc::{Receiver, channel};

use super::*;

/// Returns two nodes that have reported their link, and the later reports.
fn linked() -> (World, Receiver<String>) {
    let (sender, reports) = channel();
    let record = move |request: &str| {
        if request.contains("\"PATH\"") {
            sender.send(request.to_owned()).unwrap();
        }
        request.to_owned()
    };
    let mut world = World::new(Box::new(Intercepted(Instance::new(true), record)), 1, 0);
    world.room = 0;
    (0..2).for_each(|_| world.join());
    world.pass(Duration::from_secs(1));
    assert_eq!(reports.try_iter().count(), 0, "no datagram has arrived");
    world.room = u64::MAX;
    world.until("they are one chain", World::is_whole);
    world.pass(Duration::from_secs(1));
    assert_eq!(reports.try_iter().count(), 1);
    (world, reports)
}

#[test]
fn a_path_is_reported_again_in_a_new_session() {
    let (mut world, reports) = linked();
    world.kill_service();
    world.is_down = false;
    world.pass(Duration::from_secs(5));
    assert_eq!((reports.try_iter().count(), world.losses()), (1, 0));
}

#[test]
fn a_renumbered_link_is_reported_only_when_its_path_works() {
    let (mut world, reports) = linked();
    world.room = 0;
    world.pass(Duration::from_millis(1300));
    world.core(1).links.reintroduce(Part::Tail.into(), true);
    world.give(1, Input::Timeout);
    assert_eq!(reports.try_iter().count(), 0);
    world.room = u64::MAX;
    world.pass(Duration::from_secs(1));
    assert_eq!((reports.try_iter().count(), world.losses()), (1, 0));
}
