//! Links between web pages, over simulated pipes.

use std::{cell::RefCell, rc::Rc};

use super::{
    testbed::{Testbed, head},
    *,
};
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
struct Pipes {
    /// The node of each end, and the end that it was told of.
    ends: BTreeMap<u32, (usize, Option<u32>)>,
    reports: Vec<(u32, Report)>,
    /// All candidates that the browsers were told to try.
    tried: Vec<String>,
}

impl Pipes {
    fn act(&mut self, node: usize, PipeId(id): PipeId, action: PipeAction) {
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

    fn send(&mut self, PipeId(id): PipeId, bytes: &[u8], segment_size: usize) {
        let other = self.ends[&id].1.unwrap();
        let packets = bytes.chunks(segment_size).map(|it| (other, Report::Received(it.to_vec())));
        self.reports.extend(packets);
    }
}

/// Gives the nodes what their browsers have reported.
fn deliver_reports(area: &mut Testbed, pipes: &RefCell<Pipes>) {
    let reports = std::mem::take(&mut pipes.borrow_mut().reports);
    for (id, report) in reports {
        let Some((node, _)) = pipes.borrow().ends.get(&id).copied() else { continue };
        let event = match &report {
            Report::Described(end) => PipeEvent::Described(end),
            Report::Opened => PipeEvent::Opened,
            Report::Received(bytes) => PipeEvent::Received(bytes),
        };
        area.give(node, Input::Pipe(PipeId(id), event));
    }
}

/// Returns two nodes, of which the first `pages` are pages. Their requests pass through `edit`.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other actions are for the network")]
fn two(pages: usize, edit: fn(&str) -> String) -> (Testbed, Rc<RefCell<Pipes>>) {
    let mut area = Testbed::lossy(1, 0);
    let pipes = Rc::<RefCell<Pipes>>::default();
    let browsers = Rc::clone(&pipes);
    area.middlebox = Box::new(move |_, node, action| {
        let mut pipes = browsers.borrow_mut();
        match action {
            Action::Pipe(id, action) => pipes.act(node, *id, action.clone()),
            Action::Transmit { to, bytes, .. } if let Some(id) = PipeId::of_address(*to) => {
                pipes.send(id, bytes, bytes.len());
            }
            Action::TransmitBatch { to, bytes, segment_size, .. }
                if let Some(id) = PipeId::of_address(*to) =>
            {
                pipes.send(id, bytes, *segment_size);
            }
            // A page cannot use STUN, so it is given its address below.
            Action::Discover { .. } if node < pages => {}
            Action::Connect { request, .. } | Action::Write { request, .. } => {
                *request = edit(request);
                return true;
            }
            _ => return true,
        }
        false
    });
    (0..2).for_each(|_| area.add_node(|_| {}));
    for node in 0..pages {
        area.give(node, Input::Page(PageNetwork::default()));
        let route = ServiceRoute { local: head(node).ip(), reflectors: Vec::new() };
        area.give(node, Input::Discovered(Ok(route)));
    }
    (area, pipes)
}

#[test]
fn two_pages_talk_through_a_pipe_and_close_it() {
    let (mut area, pipes) = two(2, str::to_owned);
    let wait_until = |area: &mut Testbed, what, is_so: &dyn Fn(&Testbed) -> bool| {
        area.wait_until(what, |area| {
            deliver_reports(area, &pipes);
            is_so(area)
        })
    };
    area.broadcast(1, b"hello");
    wait_until(&mut area, "it arrives", &|area| area.heard(0) == [b"hello"]);
    let end = area.now + Duration::from_secs(20);
    wait_until(&mut area, "time passes", &|area| area.now >= end);
    assert_eq!((area.losses(), pipes.borrow().ends.len()), (0, 2));
    pipes.borrow_mut().tried.sort();
    assert_eq!(pipes.borrow().tried, ["203.0.113.1:9", "203.0.113.2:9"], "no private address");
    assert!(area.direct_sends.is_empty(), "a page has no UDP");

    area.give(1, close(CloseMode::Leave));
    wait_until(&mut area, "both ends are closed", &|_| pipes.borrow().ends.is_empty());
}

#[test]
fn a_page_is_told_that_a_node_without_webrtc_needs_the_relay() {
    // Without the page's `rtc`, its peer acts like a native node without WebRTC.
    let (mut area, pipes) = two(1, |request| request.replace("rtc", "xyz"));
    area.wait_until("it is told", |area| {
        deliver_reports(area, &pipes);
        let trouble = area.nodes[0].status().trouble;
        trouble.is_some_and(|it| it.text.contains("need the built-in relay"))
    });
    assert!(pipes.borrow().ends.is_empty());
}
