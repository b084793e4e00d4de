//! Links between web pages, over simulated pipes.

use super::*;
use crate::{
    client::core::{
        action::{PipeAction, PipeEvent},
        network::PageNetwork,
    },
    wire::pipe::PipeEnd,
};

/// What the browsers report.
enum Report {
    Described(PipeEnd),
    Opened,
    Received(Vec<u8>),
}

/// The browsers' data channels. An end's `ufrag` is its id.
#[derive(Default)]
pub(super) struct Pipes {
    /// The node of each end, and the end that it was told of.
    ends: BTreeMap<u32, (usize, Option<u32>)>,
    reports: Vec<(u32, Report)>,
    /// All candidates that the browsers were told to try.
    tried: Vec<String>,
}

impl Pipes {
    pub(super) fn act(&mut self, node: usize, PipeId(id): PipeId, action: PipeAction) {
        match action {
            PipeAction::Open { .. } => {
                assert!(self.ends.insert(id, (node, None)).is_none());
                let candidates = vec!["192.168.1.2:9".into(), format!("203.0.113.{}:9", node + 1)];
                let longest = crate::wire::pipe::longest();
                let end = PipeEnd { ufrag: id.to_string(), candidates, ..longest };
                self.reports.push((id, Report::Described(end)));
            }
            PipeAction::Connect(remote) => {
                let other = remote.ufrag.parse().unwrap();
                self.tried.extend(remote.candidates);
                self.ends.insert(id, (node, Some(other)));
                if self.ends.get(&other).is_some_and(|(_, peer)| *peer == Some(id)) {
                    self.reports.extend([(id, Report::Opened), (other, Report::Opened)]);
                }
            }
            PipeAction::Close => assert!(self.ends.remove(&id).is_some()),
        }
    }

    pub(super) fn send(&mut self, PipeId(id): PipeId, bytes: &[u8], segment_size: usize) {
        let other = self.ends[&id].1.unwrap();
        let packets = bytes.chunks(segment_size).map(|it| (other, Report::Received(it.to_vec())));
        self.reports.extend(packets);
    }
}

impl World {
    pub(super) fn deliver_pipe_events(&mut self) {
        for (id, report) in std::mem::take(&mut self.pipes.reports) {
            let Some(&(node, _)) = self.pipes.ends.get(&id) else { continue };
            let event = match &report {
                Report::Described(end) => PipeEvent::Described(end),
                Report::Opened => PipeEvent::Opened,
                Report::Received(bytes) => PipeEvent::Received(bytes),
            };
            self.give(node, Input::Pipe(PipeId(id), event));
        }
    }
}

/// Returns two nodes, of which these are pages. The service has no relay.
fn two(service: impl Service + 'static, pages: &[usize]) -> World {
    let mut world = World::new(Box::new(service), 1, 0);
    world.is_down = true;
    (0..2).for_each(|_| world.join());
    pages.iter().for_each(|node| world.give(*node, Input::Page(PageNetwork::default())));
    world.is_down = false;
    world
}

#[test]
fn two_pages_talk_through_a_pipe_and_close_it() {
    let mut world = two(Instance::new(true), &[0, 1]);
    world.give(1, Input::HopByHop(b"hello"));
    world.until("it arrives", |world| world.heard(0) == [b"hello"]);
    world.pass(Duration::from_secs(20));
    assert_eq!((world.losses(), world.pipes.ends.len()), (0, 2));
    world.pipes.tried.sort();
    assert_eq!(world.pipes.tried, ["203.0.113.1:9", "203.0.113.2:9"], "no private address");
    assert!(world.sent.iter().all(BTreeMap::is_empty), "a page has no UDP");

    world.give(1, close(CloseMode::Leave));
    world.until("both ends are closed", |world| world.pipes.ends.is_empty());
}

#[test]
fn a_page_is_told_that_a_node_without_webrtc_needs_the_relay() {
    // Without the page's `rtc`, its peer acts like a native node without WebRTC.
    let without_rtc = |request: &str| request.replace("rtc", "xyz");
    let mut world = two(Intercepted(Instance::new(true), without_rtc), &[0]);
    world.until("it is told", |world| {
        let trouble = world.nodes[0].as_ref().unwrap().status().trouble;
        trouble.is_some_and(|it| it.text.contains("need the built-in relay"))
    });
    assert!(world.pipes.ends.is_empty());
}
