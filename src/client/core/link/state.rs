//! The link between one side of this node and its neighbour, from the service's word on: hellos
//! open the routers in between, find out whether the neighbour lives, and measure the way.

use std::{
    borrow::Cow,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    auth::{LinkKey, NodeKey},
    window::{ReceiveWindow, ReplayWindow},
};
use crate::{
    client::event::PeerInfo,
    wire::link::{Content, Datagram, Greeting, LeaveId, Tag},
};

/// Between two hellos to a neighbour that answers.
const HELLO_EVERY: Duration = Duration::from_millis(750);

/// Between two hellos to one that has not answered the last, and how many of them it may leave
/// unanswered. Hellos are counted, not seconds: a machine that slept has asked nothing meanwhile.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(250);
const UNANSWERED_MAX: u32 = 5;

/// The same for a neighbour that the service has just named. Routers on both sides drop the first
/// datagrams, until each has let one out; and the neighbour may hear of us a little later.
const GREET_AGAIN_AFTER: Duration = Duration::from_millis(100);
const UNGREETED_MAX: u32 = 40;

/// Unanswered hellos after which a new neighbour is reported. It is below the limit above, so that
/// both ends report before either has the service end the link.
const UNREACHABLE_AFTER: u32 = 30;

/// Behind more hellos in a row without an answer, messages that may be lost are held back until one
/// comes. If they are more than the neighbour can take, they take the room of the next hello, too.
const VAIN_MAX: u32 = 3;

/// The time for which the answer to a hello vouches for all that comes. What is on the way may hold
/// the words of a neighbour back, and let them go one by one when it is dead.
const ALIVE_FOR: Duration = Duration::from_secs(10);

/// The socket that the service named, and what is known of the neighbour behind it.
#[derive(Debug)]
pub(crate) struct Partner {
    pub(crate) peer: Arc<PeerInfo>,
    /// The tag that datagrams to us must have.
    pub(crate) mine: Tag,
    /// Its last greeting; `None` until it has proved that it reads what we send.
    pub(crate) known: Option<Introduction>,
    /// Proves the datagrams of this link, if both nodes have keys.
    pub(crate) link_key: Option<LinkKey>,
    pub(crate) received: ReceiveWindow,
    /// Messages that may be lost: those that it has sent, and how many we have.
    pub(crate) seen: ReplayWindow,
    sent: u64,
    /// The time in our last hello, in the latest one that it has answered, and in its last hello.
    stamp: u64,
    answered: Option<u64>,
    greeted: Option<u64>,
    pub(crate) since: Instant,
    /// When no word counts as a sign of life any more, unless it answers a later hello.
    alive_until: Instant,
    /// Hellos since the last one that was answered.
    in_vain: u32,
    unanswered: u32,
    /// When the last of these was said.
    counted_at: Option<Instant>,
    said_at: Instant,
    hello_at: Instant,
}

/// The words of a neighbour about itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Introduction {
    /// The tag that datagrams to it must have.
    pub(crate) tag: Tag,
    /// The id to ask with when it is gone.
    pub(crate) leave_id: LeaveId,
    pub(crate) round_trip: Duration,
}

/// The next thing to do for a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    Hello,
    Nothing,
    /// It does not answer.
    Silent,
}

impl Partner {
    /// Begins a link. `key` is our own.
    pub(crate) fn new(peer: Arc<PeerInfo>, mine: Tag, key: &NodeKey, now: Instant) -> Self {
        Self {
            link_key: LinkKey::new(key, &peer.key.0),
            peer,
            mine,
            known: None,
            received: ReceiveWindow::new(),
            seen: ReplayWindow::default(),
            sent: 0,
            stamp: 0,
            answered: None,
            greeted: None,
            since: now,
            alive_until: now + ALIVE_FOR,
            in_vain: 0,
            unanswered: 0,
            counted_at: None,
            said_at: now,
            hello_at: now,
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
        self.known.is_none() && self.unanswered >= UNREACHABLE_AFTER
    }

    /// Returns a datagram as the neighbour wrote it; `None` if it is not the neighbour's.
    pub(crate) fn open<'a>(&self, bytes: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        match &self.link_key {
            Some(key) => key.open(bytes, self.tag(), [self.mine, Tag::UNKNOWN]).map(Cow::Owned),
            None => Some(Cow::Borrowed(bytes)),
        }
    }

    /// Returns the bytes to send it.
    pub(crate) fn close(&self, datagram: Datagram<'_>) -> Vec<u8> {
        let mut bytes = datagram.to_bytes();
        self.link_key.iter().for_each(|key| key.close(&mut bytes, self.mine));
        bytes
    }

    /// Returns the tag to write to it with.
    pub(crate) fn tag(&self) -> Tag {
        self.known.map_or(Tag::UNKNOWN, |known| known.tag)
    }

    /// Returns the number of the next message that may be lost.
    pub(crate) fn number(&mut self) -> u64 {
        self.sent += 1;
        self.sent
    }

    /// Returns the time for a hello, which rises from one to the next.
    pub(crate) fn stamp(&mut self, micros: u64) -> u64 {
        self.stamp = micros.max(self.stamp + 1);
        self.stamp
    }

    /// Returns whether a datagram with our tag says something new; one that was repeated on the way
    /// does not. Numbered messages are told apart by their window.
    pub(crate) fn is_new(&mut self, content: Content<'_>, now: Instant) -> bool {
        match content {
            // It has our own clock, so not even one of an older link can be late.
            Content::Alive(greeting) => {
                let is_new = Some(greeting.time) > self.answered && greeting.time <= self.stamp;
                if is_new {
                    (self.answered, self.in_vain) = (Some(greeting.time), 0);
                }
                is_new
            }
            // One with another tag may be from an older link.
            Content::Hello(greeting) => {
                let is_new = self.known.is_none_or(|known| known.tag == greeting.from)
                    && Some(greeting.time) > self.greeted;
                self.greeted = if is_new { Some(greeting.time) } else { self.greeted };
                is_new
            }
            Content::Plain { number, .. } => {
                let is_new = self.known.is_some() && self.seen.take(number);
                if is_new {
                    self.hear(now);
                }
                is_new
            }
            Content::Left(_) | Content::Numbered { .. } | Content::Taken(_) => true,
        }
    }

    /// Hears a new greeting with our tag, which nothing else can know; `round_trip` if it is an
    /// answer. Returns whether the link is new to the neighbour.
    pub(crate) fn learn(
        &mut self,
        greeting: Greeting,
        round_trip: Option<Duration>,
        now: Instant,
    ) -> bool {
        let Greeting { from: tag, leave_id, .. } = greeting;
        let before = self.known;
        if let Some(round_trip) = round_trip {
            self.alive_until = (now + ALIVE_FOR).checked_sub(round_trip).unwrap_or(now);
        }
        let round_trip = round_trip.or(before.map(|known| known.round_trip)).unwrap_or_default();
        self.known = Some(Introduction { tag, leave_id, round_trip });
        self.hear(now);
        let is_new = before.is_none_or(|known| known.tag != tag);
        if is_new {
            (self.received, self.seen) = (ReceiveWindow::new(), ReplayWindow::default());
            // It may have another clock now, and could not answer before it knew of us.
            (self.greeted, self.in_vain) = (None, 0);
        }
        is_new
    }

    /// Hears anything new with our tag.
    pub(crate) fn hear(&mut self, now: Instant) {
        if now < self.alive_until {
            self.unanswered = 0;
            if self.in_vain == 0 {
                self.hello_at = self.said_at + HELLO_EVERY;
            }
        }
    }

    /// Returns whether the neighbour seems to get more than it can take.
    pub(crate) fn is_pressed(&self) -> bool {
        self.in_vain > VAIN_MAX
    }

    /// Has the next hello said now.
    pub(crate) fn hurry(&mut self, now: Instant) {
        self.hello_at = now;
    }

    /// Starts the timeout anew, because the service has linked the two again. Hellos that went
    /// unanswered before that say nothing about the new link.
    pub(crate) fn reset_timeout(&mut self, now: Instant) {
        if self.known.is_some() {
            (self.unanswered, self.hello_at) = (0, now);
        }
    }

    /// Returns what is due; a hello counts as said.
    pub(crate) fn due(&mut self, now: Instant) -> Due {
        if now < self.hello_at {
            return Due::Nothing;
        }
        let (most, pause) = match self.known {
            Some(_) => (UNANSWERED_MAX, ASK_AGAIN_AFTER),
            None => (UNGREETED_MAX, GREET_AGAIN_AFTER),
        };
        // One that was hurried leaves the neighbour no time to answer, so it does not count.
        if self.counted_at.is_none_or(|at| now >= at + pause) {
            if self.unanswered == most {
                return Due::Silent;
            }
            self.unanswered += 1;
            self.in_vain += 1;
            self.counted_at = Some(now);
        }
        (self.said_at, self.hello_at) = (now, now + pause);
        Due::Hello
    }

    /// Returns when something will be due.
    pub(crate) fn wake_at(&self) -> Instant {
        self.hello_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    /// The first hellos are in vain, because the neighbour has not heard of us.
    #[test]
    fn a_neighbour_that_was_long_in_coming_is_told_the_first_message() {
        let mut now = clock::now();
        let peer = Arc::new(PeerInfo::from(SocketAddr::from(([127, 0, 0, 1], 2000))));
        let mut partner = Partner::new(peer, Tag(1), &NodeKey::new([1; 32]), now);
        for _ in 0..10 {
            assert_eq!(partner.due(now), Due::Hello);
            now += GREET_AGAIN_AFTER;
        }
        let greeting = Greeting { from: Tag(2), leave_id: LeaveId(3), time: 4 };
        assert!(partner.is_pressed() && partner.learn(greeting, None, now));
        assert!(!partner.is_pressed());
    }
}
