//! The state of the link to one neighbour. Hello datagrams punch holes through NATs, detect a
//! failed neighbour, and measure the round-trip time.

use std::{
    borrow::Cow,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use super::{
    auth::{LinkKey, NodeKey},
    window::{ReceiveWindow, ReplayWindow, SendWindow},
};
use crate::{
    base::clock::Instant,
    client::{core::queue::ReliableMessage, event::PeerInfo},
    wire::link::{Datagram, HelloBody, LeaveId, LinkPayload, Tag},
};

/// Heartbeat interval while the neighbour responds.
const HELLO_INTERVAL: Duration = Duration::from_millis(750);

/// Retry interval after an unanswered hello, and the number that may go unanswered. Counting hellos
/// instead of seconds avoids a false timeout after the machine has slept.
const HELLO_RETRY_INTERVAL: Duration = Duration::from_millis(250);
const UNANSWERED_MAX: u32 = 5;

/// The same for a newly introduced neighbour. Each NAT drops incoming datagrams until it has seen
/// an outgoing one, and the neighbour may be introduced slightly later.
const PUNCH_INTERVAL: Duration = Duration::from_millis(100);
const PUNCH_ATTEMPTS_MAX: u32 = 40;

/// Unanswered hellos after which a new neighbour is reported. It is below the limit above, so that
/// both ends report before either has the service end the link.
const UNREACHABLE_AFTER: u32 = 30;

/// After more consecutive unanswered hellos than this, unreliable messages are dropped until an ack
/// arrives. On an overloaded link they would crowd out the next hello too.
const CONGESTED_AFTER: u32 = 3;

/// How long after an acknowledged hello other datagrams count as signs of life. Without this limit,
/// an on-path attacker could delay datagrams and release them after the neighbour has died.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(10);

/// A link to the neighbour that the service introduced.
#[derive(Debug)]
pub(crate) struct PeerLink {
    pub(crate) peer: Arc<PeerInfo>,
    /// The tag that incoming datagrams must carry.
    pub(crate) local_tag: Tag,
    /// `None` until the neighbour has proved that it receives our datagrams.
    pub(crate) remote: Option<RemoteEnd>,
    /// Authenticates datagrams, if both nodes have keys.
    pub(crate) link_key: Option<LinkKey>,
    pub(super) window: SendWindow,
    pub(crate) received: ReceiveWindow,
    /// Reliable messages that follow the next hello, with their numbers.
    pub(super) due: Vec<(u32, ReliableMessage)>,
    /// What the last datagram brought, until it is read.
    pub(crate) ack: Option<u32>,
    pub(crate) unreliable: Option<Vec<u8>>,
    /// Whether a reliable message has arrived since the last acknowledgement, even a duplicate.
    pub(super) owes_ack: bool,
    /// Unreliable messages: the numbers received, and the count sent.
    pub(crate) seen: ReplayWindow,
    sent: u64,
    /// Timestamps of our last hello, our latest acknowledged hello, and the neighbour's last hello.
    stamp: u64,
    acked_time: Option<u64>,
    peer_hello_time: Option<u64>,
    /// After this, only the ack of a newer hello counts as a sign of life.
    alive_until: Instant,
    /// Hellos since the last one that was answered.
    hellos_since_ack: u32,
    unanswered: u32,
    /// When the last counted hello was sent.
    counted_at: Option<Instant>,
    last_hello_at: Instant,
    next_hello_at: Instant,
}

/// What the neighbour's hellos and acks have established.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteEnd {
    /// The tag that outgoing datagrams must carry.
    pub(crate) tag: Tag,
    /// The repair id to use when the neighbour is gone.
    pub(crate) leave_id: LeaveId,
    pub(crate) round_trip: Duration,
}

/// The outcome of [`PeerLink::handle_timeout`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkTimer {
    SendHello,
    Pending,
    /// The neighbour has timed out.
    Expired,
}

impl PeerLink {
    /// Creates a link. `key` is this node's.
    pub(crate) fn new(peer: Arc<PeerInfo>, local_tag: Tag, key: &NodeKey, now: Instant) -> Self {
        Self {
            link_key: LinkKey::new(key, &peer.key.0),
            peer,
            local_tag,
            remote: None,
            window: SendWindow::default(),
            received: ReceiveWindow::new(),
            due: Vec::new(),
            ack: None,
            unreliable: None,
            owes_ack: false,
            seen: ReplayWindow::default(),
            sent: 0,
            stamp: 0,
            acked_time: None,
            peer_hello_time: None,
            alive_until: now + LIVENESS_TIMEOUT,
            hellos_since_ack: 0,
            unanswered: 0,
            counted_at: None,
            last_hello_at: now,
            next_hello_at: now,
        }
    }

    /// Returns whether a datagram has the neighbour's source address. `own` is our announced one.
    pub(crate) fn is_source(&self, from: SocketAddr, own: Option<IpAddr>) -> bool {
        let named = self.peer.socket;
        // Within a host the kernel uses the destination address as the source. That shows when one
        // node has joined by loopback, and the other by the host's network address.
        let is_same_host =
            own == Some(from.ip()) && from.ip().is_loopback() != named.ip().is_loopback();
        from == named || (is_same_host && from.port() == named.port())
    }

    pub(crate) fn seems_unreachable(&self) -> bool {
        self.remote.is_none() && self.unanswered >= UNREACHABLE_AFTER
    }

    /// Authenticates a datagram and restores its tag. Without keys, it passes unchanged.
    pub(crate) fn verify<'a>(&self, bytes: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        match &self.link_key {
            Some(key) => {
                key.verify(bytes, self.tag(), [self.local_tag, Tag::UNKNOWN]).map(Cow::Owned)
            }
            None => Some(Cow::Borrowed(bytes)),
        }
    }

    /// Encodes a datagram, and signs it if the link has keys.
    pub(crate) fn sign(&self, datagram: Datagram<'_>) -> Vec<u8> {
        let mut bytes = datagram.to_bytes();
        self.link_key.iter().for_each(|key| key.sign(&mut bytes, self.local_tag));
        bytes
    }

    /// Returns the tag for outgoing datagrams.
    pub(crate) fn tag(&self) -> Tag {
        self.remote.map_or(Tag::UNKNOWN, |remote| remote.tag)
    }

    /// Allocates the sequence number of an unreliable message.
    pub(crate) fn next_unreliable_number(&mut self) -> u64 {
        self.sent += 1;
        self.sent
    }

    /// Returns a strictly increasing timestamp for a hello.
    pub(crate) fn stamp(&mut self, micros: u64) -> u64 {
        self.stamp = micros.max(self.stamp + 1);
        self.stamp
    }

    /// Returns whether a datagram with our tag is fresh, and not a duplicate or replay. The receive
    /// window deduplicates reliable messages.
    pub(crate) fn is_new(&mut self, payload: LinkPayload<'_>, now: Instant) -> bool {
        match payload {
            // An ack echoes our own clock, so even one from an older link is recognised as stale.
            LinkPayload::HelloAck(body) => {
                let is_new = Some(body.time) > self.acked_time && body.time <= self.stamp;
                if is_new {
                    self.acked_time = Some(body.time);
                    self.hellos_since_ack = 0;
                }
                is_new
            }
            // A hello with a different tag may be from an older link.
            LinkPayload::Hello(body) => {
                let is_new = self.remote.is_none_or(|remote| remote.tag == body.from)
                    && Some(body.time) > self.peer_hello_time;
                self.peer_hello_time = if is_new { Some(body.time) } else { self.peer_hello_time };
                is_new
            }
            LinkPayload::Unreliable { number, .. } => {
                let is_new = self.remote.is_some() && self.seen.take(number);
                if is_new {
                    self.mark_alive(now);
                }
                is_new
            }
            LinkPayload::Leave(_) | LinkPayload::Reliable { .. } | LinkPayload::Ack(_) => true,
        }
    }

    /// Handles a fresh hello or ack with our tag, which only the neighbour knows. `round_trip` is
    /// set for an ack. Returns whether the neighbour has started a new link.
    pub(crate) fn confirm(
        &mut self,
        body: HelloBody,
        round_trip: Option<Duration>,
        now: Instant,
    ) -> bool {
        let HelloBody { from: tag, leave_id, .. } = body;
        let before = self.remote;
        if let Some(round_trip) = round_trip {
            self.alive_until = (now + LIVENESS_TIMEOUT).checked_sub(round_trip).unwrap_or(now);
        }
        let round_trip = round_trip.or(before.map(|remote| remote.round_trip)).unwrap_or_default();
        self.remote = Some(RemoteEnd { tag, leave_id, round_trip });
        self.mark_alive(now);
        let is_new = before.is_none_or(|remote| remote.tag != tag);
        if is_new {
            self.received = ReceiveWindow::new();
            self.seen = ReplayWindow::default();
            self.window = SendWindow::default();
            // Its clock may have restarted, and it could not reply before it was introduced.
            self.peer_hello_time = None;
            self.hellos_since_ack = 0;
        }
        is_new
    }

    /// Records a fresh datagram with our tag as a sign of life.
    pub(crate) fn mark_alive(&mut self, now: Instant) {
        if now < self.alive_until {
            self.unanswered = 0;
            if self.hellos_since_ack == 0 {
                self.next_hello_at = self.last_hello_at + HELLO_INTERVAL;
            }
        }
    }

    /// Returns whether the link appears to be overloaded.
    pub(crate) fn is_congested(&self) -> bool {
        self.hellos_since_ack > CONGESTED_AFTER
    }

    /// Makes the next hello due immediately.
    pub(crate) fn send_hello_now(&mut self, now: Instant) {
        self.next_hello_at = now;
    }

    /// Starts the timeout anew, because the service has linked the two again. Hellos that went
    /// unanswered before that say nothing about the new link.
    pub(crate) fn reset_timeout(&mut self, now: Instant) {
        if self.remote.is_some() {
            self.unanswered = 0;
            self.next_hello_at = now;
        }
    }

    /// Advances the hello timer. The caller must send the hello if one is due.
    pub(crate) fn handle_timeout(&mut self, now: Instant) -> LinkTimer {
        if now < self.next_hello_at {
            return LinkTimer::Pending;
        }
        let (limit, interval) = match self.remote {
            Some(_) => (UNANSWERED_MAX, HELLO_RETRY_INTERVAL),
            None => (PUNCH_ATTEMPTS_MAX, PUNCH_INTERVAL),
        };
        // An early hello does not count, because the neighbour has had no time to reply.
        if self.counted_at.is_none_or(|at| now >= at + interval) {
            if self.unanswered == limit {
                return LinkTimer::Expired;
            }
            self.unanswered += 1;
            self.hellos_since_ack += 1;
            self.counted_at = Some(now);
        }
        self.last_hello_at = now;
        self.next_hello_at = now + interval;
        LinkTimer::SendHello
    }

    /// Returns when the next hello and the next retransmission are due.
    pub(crate) fn deadlines(&self) -> [Option<Instant>; 2] {
        [Some(self.next_hello_at), self.window.poll_timeout()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    /// The first hellos go unanswered, because the neighbour has not been introduced yet.
    #[test]
    fn a_neighbour_that_was_long_in_coming_is_told_the_first_message() {
        let mut now = clock::now();
        let peer = Arc::new(PeerInfo::from(SocketAddr::from(([127, 0, 0, 1], 2000))));
        let mut link = PeerLink::new(peer, Tag(1), &NodeKey::new([1; 32]), now);
        for _ in 0..10 {
            assert_eq!(link.handle_timeout(now), LinkTimer::SendHello);
            now += PUNCH_INTERVAL;
        }
        let body = HelloBody { from: Tag(2), leave_id: LeaveId(3), time: 4 };
        assert!(link.is_congested() && link.confirm(body, None, now));
        assert!(!link.is_congested());
    }
}
