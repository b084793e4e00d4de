//! `--pass`: measures the round trip through a chain of `node` commands.

use std::time::{Duration, Instant};

use emnetchain_client::client::{Neighbour, NodeEvent, NodeSender, Part};
use emnetchain_common::base::clock;

pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// After this a probe counts as lost. A repair takes less.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The hop limit of a probe, whose origin may have left the chain.
const HOPS_MAX: u32 = 10_000;

/// A message that every node forwards: to the newest node, back to the oldest, and to its origin.
/// On the wire it is `token ORIGIN ROUND HOPS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RoundTripProbe {
    /// The random id of the node that sent it.
    pub(super) origin: u32,
    pub(super) round: u32,
    /// The number of links crossed.
    pub(super) hops: u32,
}

impl RoundTripProbe {
    /// Returns the probe in an event, and the side on which it arrived.
    pub(super) fn from_event(event: &NodeEvent) -> Option<(Part, Self)> {
        let NodeEvent::Message { part: Some(part), bytes, is_broadcast: false, .. } = event else {
            return None;
        };
        let text = str::from_utf8(bytes).ok()?.strip_prefix("token ")?;
        let mut numbers = text.split(' ').map(|number| number.parse().ok());
        let mut next = || numbers.next().flatten();
        let (origin, round) = (next()?, next()?);
        let hops = next().filter(|hops| *hops <= HOPS_MAX)?;
        Some((*part, Self { origin, round, hops }))
    }

    /// Sends the probe out of the other side, or back at an end of the chain.
    pub(super) async fn forward(mut self, node: &NodeSender, ingress: Part) {
        let onward = ingress.opposite();
        let to = if is_linked(node, onward) { onward } else { ingress };
        self.hops += 1;
        if self.hops > HOPS_MAX {
            return;
        }
        let Self { origin, round, hops } = self;
        // This fails only when the node is shutting down.
        let _ = node.send_to_neighbour(to, format!("token {origin} {round} {hops}")).await;
    }
}

fn is_linked(node: &NodeSender, part: Part) -> bool {
    let status = node.status();
    let neighbour = if part == Part::Head { status.head } else { status.tail };
    matches!(neighbour, Neighbour::Up { .. })
}

/// Sends this node's probes, one at a time, and times them.
pub(super) struct RoundTripMeter {
    pub(super) origin: u32,
    round: u32,
    /// When the probe in flight was sent.
    sent_at: Option<Instant>,
}

impl RoundTripMeter {
    pub(super) fn new(origin: u32) -> Self {
        Self { origin, round: 0, sent_at: None }
    }

    /// Sends a probe, unless one is in flight.
    pub(super) async fn send(&mut self, node: &NodeSender) {
        let now = clock::now();
        let is_in_flight = self.sent_at.is_some_and(|sent_at| now < sent_at + PROBE_TIMEOUT);
        if is_in_flight || !(is_linked(node, Part::Head) || is_linked(node, Part::Tail)) {
            return;
        }
        self.round += 1;
        self.sent_at = Some(now);
        RoundTripProbe { origin: self.origin, round: self.round, hops: 0 }
            .forward(node, Part::Tail)
            .await;
    }

    /// Handles a probe that this node sent.
    pub(super) fn receive(
        &mut self,
        node: &NodeSender,
        ingress: Part,
        probe: RoundTripProbe,
    ) -> ProbeProgress {
        let Some(sent_at) = self.sent_at.filter(|_| probe.round == self.round) else {
            return ProbeProgress::Stale;
        };
        // A probe leaves by the head, so it has visited both ends once it arrives at the tail.
        if ingress == Part::Head && is_linked(node, Part::Tail) {
            return ProbeProgress::Halfway;
        }
        self.sent_at = None;
        ProbeProgress::Complete(clock::now() - sent_at)
    }
}

/// The state of a probe that has arrived at its origin.
pub(super) enum ProbeProgress {
    /// It has visited both ends, in this time.
    Complete(Duration),
    /// It timed out, and a newer one has been sent.
    Stale,
    /// It has yet to visit the other end.
    Halfway,
}
