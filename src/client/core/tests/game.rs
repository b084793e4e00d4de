//! Plays a game's broadcasts on a [`Testbed`], and measures their delays and their cost.

use std::collections::BTreeSet;

use super::{
    member_links::{SECOND, network},
    testbed::{AccessLine, Testbed},
    *,
};

/// The IP and UDP headers, which are all that a plain UDP mesh adds to a message.
const UDP_OVERHEAD: usize = 28;

/// Every sender broadcasts at the same rate, each at its own moment of a frame.
#[derive(Clone, Copy)]
pub(super) struct Workload<'a> {
    pub(super) senders: &'a [usize],
    pub(super) is_reliable: bool,
    pub(super) bytes: usize,
    pub(super) hertz: u32,
    pub(super) seconds: u32,
}

pub(super) struct GameResult {
    /// How many broadcasts each sender has sent.
    pub(super) sent: usize,
    /// The sender, the recipient and the delay in milliseconds of each arrival.
    pub(super) arrivals: Vec<(usize, usize, u128)>,
    /// Each node's upload, as a multiple of a sender's upload in a UDP mesh.
    pub(super) uploads: Vec<f64>,
    /// The arrivals if no message is lost.
    due: usize,
}

impl<'a> Workload<'a> {
    pub(super) fn new(senders: &'a [usize], is_reliable: bool) -> Self {
        Self { senders, is_reliable, bytes: 100, hertz: 30, seconds: 1 }
    }

    /// Plays, and checks that every message that arrives is verified and is no duplicate.
    pub(super) fn play(self, area: &mut Testbed) -> GameResult {
        self.play_with(area, |_, _| {})
    }

    /// The same, but calls `before` with the number of each broadcast before sending it.
    pub(super) fn play_with(
        self,
        area: &mut Testbed,
        mut before: impl FnMut(&mut Testbed, usize),
    ) -> GameResult {
        area.events.clear();
        area.uploads.fill(0);
        let began = area.now;
        let interval = SECOND / self.hertz / self.senders.len() as u32;
        let sent = (self.hertz * self.seconds) as usize;
        let mut log = Vec::new();
        for sender in self.senders.repeat(sent) {
            before(area, log.len());
            let mut bytes = log.len().to_be_bytes().to_vec();
            bytes.resize(self.bytes, 0);
            log.push((sender, area.now));
            if self.is_reliable {
                area.give(sender, reliable(None, bytes, area.now));
            } else {
                area.give(sender, Input::Unreliable { to: None, bytes: &bytes });
            }
            area.pass_until(began + interval * log.len() as u32, |_| false);
        }
        let running = (0..area.nodes.len())
            .filter(|node| !area.stopped.contains(node) && !area.nodes[*node].is_closed());
        let recipients = running.count() - 1;
        let mesh_bytes = (sent * recipients * (self.bytes + UDP_OVERHEAD)) as f64;
        let uploads = Vec::from_iter(area.uploads.iter().map(|it| *it as f64 / mesh_bytes));
        area.pass(SECOND);
        let mut seen = BTreeSet::new();
        let mut arrivals = Vec::new();
        for (at, node, event) in &area.events {
            assert!(!matches!(event, NodeEvent::Gap { .. }), "node {node}: {event:?}");
            let NodeEvent::Message { bytes, key, .. } = event else { continue };
            let index = usize::from_be_bytes(*bytes.first_chunk().unwrap());
            assert!(key.is_some() && seen.insert((index, *node)), "node {node}: {event:?}");
            let (sender, sent_at) = log[index];
            arrivals.push((sender, *node, (*at - sent_at).as_millis()));
        }
        GameResult { sent, arrivals, uploads, due: log.len() * recipients }
    }
}

impl GameResult {
    /// Checks that the recipients have got all broadcasts of the senders within some milliseconds.
    #[track_caller]
    pub(super) fn assert_delivered(&self, senders: &[usize], recipients: &[usize], within: u128) {
        for &from in senders {
            for &to in recipients.iter().filter(|to| **to != from) {
                let pair = self.arrivals.iter().filter(|it| (it.0, it.1) == (from, to));
                let delays = Vec::from_iter(pair.map(|it| it.2));
                assert_eq!(delays.len(), self.sent, "from {from} to {to}");
                assert!(delays.iter().all(|it| *it <= within), "from {from} to {to}: {delays:?}");
            }
        }
    }

    /// Returns the share of the messages that have arrived.
    pub(super) fn share(&self) -> f64 {
        self.arrivals.len() as f64 / self.due as f64
    }

    /// Returns a percentile of the delays, in milliseconds.
    pub(super) fn delay(&self, percent: usize) -> u128 {
        let mut delays = Vec::from_iter(self.arrivals.iter().map(|it| it.2));
        delays.sort_unstable();
        delays[(delays.len() - 1) * percent / 100]
    }

    /// Returns the whole room's upload, as a multiple of its upload in a UDP mesh.
    pub(super) fn cost(&self) -> f64 {
        let senders = BTreeSet::from_iter(self.arrivals.iter().map(|it| it.0));
        self.uploads.iter().sum::<f64>() / senders.len() as f64
    }

    #[track_caller]
    pub(super) fn assert_uploads(&self, nodes: &[usize], most: f64) {
        assert!(nodes.iter().all(|node| self.uploads[*node] <= most), "{:.2?}", self.uploads);
    }
}

/// Lets the links of a room settle, after a greeting from each member. Returns the members.
pub(super) fn settle(area: &mut Testbed) -> Vec<usize> {
    let all = Vec::from_iter(0..area.nodes.len());
    area.pass(SECOND);
    Workload { hertz: 1, ..Workload::new(&all, true) }.play(area);
    area.pass(2 * SECOND);
    all
}

/// Returns a chain whose packets take their lines' delays, so that the lines' queues count.
pub(super) fn chain(members: usize) -> Testbed {
    let mut area = network();
    area.grow(members);
    area.internet.paths.delay = None;
    (0..members).for_each(|node| area.internet.line_of(node).one_way = 10);
    area
}

/// Adds a member to such a chain.
pub(super) fn join(area: &mut Testbed) {
    area.join(AccessLine::new(20, true), |_| {});
}

pub(super) fn room(members: usize) -> (Testbed, Vec<usize>) {
    let mut area = chain(members);
    let all = settle(&mut area);
    (area, all)
}
