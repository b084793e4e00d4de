//! What a node reports of its link's path.

use std::sync::mpsc::{Receiver, Sender, channel};

use super::*;

/// An instance that passes on the PATH reports.
struct Recorder(Instance, Sender<String>);

impl Service for Recorder {
    fn handle_request(&mut self, from: Open, request: &str) -> Vec<Answer> {
        if request.contains("\"PATH\"") {
            self.1.send(request.to_owned()).unwrap();
        }
        self.0.handle_request(from, request)
    }

    fn handle_disconnect(&mut self, open: Open) -> Vec<Answer> {
        self.0.handle_disconnect(open)
    }

    fn end(&mut self) -> Vec<Open> {
        self.0.end()
    }

    fn pass(&mut self, time: Duration) -> Vec<Answer> {
        self.0.pass(time)
    }
}

/// Returns two nodes that have reported their link, and the later reports.
fn linked() -> (World, Receiver<String>) {
    let (sender, reports) = channel();
    let mut world = World::new(Box::new(Recorder(Instance::new(true), sender)), 1, 0);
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
