//! Runs the parts of reliable end-to-end delivery in order, on the caller's clock and links.

use std::{sync::Arc, time::Duration};

use super::{
    carrier::Carrier,
    clock::{LinkClock, LocalTime, NodeClock},
    logs::{ChainLogs, LaneMode},
    receiving::IncomingMessages,
    sending::OutgoingMessages,
    timing::RETRY_INTERVAL,
    trust::Keyring,
};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, Sides},
    },
    client::core::{
        channel::{FrameLinks, LinkId, OutStream},
        keys::{Certified, NodeKeys},
        random::RandomSource,
    },
    wire::direct::ControlStreamFrame,
};

/// One node's reliable messages. [`Self::drive`] must precede each batch of calls.
pub(super) struct Courier {
    pub(super) net: Carrier,
    pub(super) sending: OutgoingMessages,
    pub(super) receiving: IncomingMessages,
    clock: NodeClock,
    /// When it has work that no input will bring.
    wake_at: Option<LocalTime>,
}

impl Courier {
    pub(super) fn new(
        keys: Arc<NodeKeys>,
        is_strict: bool,
        rng: RandomSource,
        now: Instant,
    ) -> Self {
        let (logs, keyring) =
            (ChainLogs::new(keys.public.log()), Keyring::new(keys, is_strict, rng));
        Self {
            net: Carrier { logs, keyring, peers: Default::default(), lookups: Default::default() },
            sending: OutgoingMessages::default(),
            receiving: IncomingMessages::default(),
            clock: NodeClock { started_at: now, suspended: Duration::ZERO },
            wake_at: None,
        }
    }

    /// Begins a session with the service, which may have assigned an id and certified it.
    pub(super) fn handle_welcome(
        &mut self,
        id: Option<MemberId>,
        has_presence: bool,
        certified: Option<Certified>,
    ) {
        let now = self.net.now();
        match certified {
            Some(certified) => {
                let requested_at = self.clock.local(certified.requested_at);
                self.net.keyring.certify(certified, requested_at, now);
                self.net.peers.identify_all(&mut self.net.keyring);
            }
            None if id != self.net.logs.id() => self.net.keyring.decertify(),
            None => {}
        }
        if self.net.logs.id().is_none() && id.is_some_and(|id| self.sending.has_logged_for(id)) {
            self.net.logs.miss_own();
        }
        self.net.logs.handle_welcome(id, has_presence);
        self.net.lookups.handle_welcome(now);
    }

    /// Advances the time, notes the state of both sides, and handles the timeouts that are due.
    pub(super) fn drive(&mut self, modes: Sides<LaneMode>, now: Instant) {
        let now = self.clock.local(now);
        self.net.logs.drive(modes, now);
        if let Some(time) = self.net.logs.take_forgotten() {
            self.net.keyring.forget_until(time, now);
        }
    }

    pub(super) fn set_time(&mut self, now: Instant) {
        self.net.logs.set_time(self.clock.local(now));
    }

    /// Ages all messages by a time in which the system was suspended.
    pub(super) fn handle_suspend(&mut self, time: Duration) {
        self.clock.suspended += time;
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        self.net.logs.check_invariants();
        self.sending.check_invariants();
        self.receiving.check_invariants();
    }

    /// Returns when [`Self::drive`] is next due.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = Option<Instant>> {
        let tick = self.net.now() + RETRY_INTERVAL;
        let ordering = self.receiving.is_ordering(&self.net).then_some(tick);
        let times = [ordering, self.wake_at, self.net.lookups.deadline()];
        let times = times.into_iter().chain(self.sending.deadlines(tick));
        self.net.logs.deadlines().chain(times).map(|time| Some(self.clock.instant(time?)))
    }

    /// Takes the entries and acknowledgements that have arrived.
    pub(super) fn receive(&mut self, links: &mut impl FrameLinks) {
        self.net.peers.update(links.open_links(), &mut self.net.logs);
        for id in self.net.peers.ids() {
            let Some(channel) = links.frames(id) else { continue };
            self.net.receive_entries(id, channel);
            while let Some(frame) = channel.poll_control() {
                match (frame, id) {
                    (ControlStreamFrame::Chain(frame), LinkId::Neighbour(part)) => {
                        self.net.logs.handle_control(part, frame);
                    }
                    (ControlStreamFrame::Chain(_), LinkId::Member(_)) => {}
                    (ControlStreamFrame::Hello(certificate), _) => {
                        self.net.peers.handle_hello(id, certificate, &mut self.net.keyring);
                    }
                    (ControlStreamFrame::Clock(uptime), _) => {
                        let Some(peer) = self.net.peers.get_mut(id) else { continue };
                        LinkClock::read(&mut peer.clock, uptime, self.net.logs.now());
                    }
                    (ControlStreamFrame::Ack(ack), _) => {
                        self.sending.handle_ack(&mut self.net, id, ack)
                    }
                }
            }
        }
    }

    /// Moves own messages on as far as they can go without a link's room.
    pub(super) fn admit(&mut self, links: &mut impl FrameLinks) {
        self.net.logs.admit();
        self.sending.route_all(&mut self.net, links);
        self.sending.dispatch(&mut self.net, links);
    }

    /// Hands the links as much as they take. `is_urgent` ignores the limit on acknowledgements.
    pub(super) fn send(&mut self, links: &mut impl FrameLinks, is_urgent: bool) {
        if self.net.peers.iter().next().is_some() {
            self.net.sign_and_flood();
        }
        self.sending.send_addressed(&mut self.net, links);
        for id in self.net.peers.ids() {
            let (Some(peer), Some(channel)) = (self.net.peers.get_mut(id), links.frames(id)) else {
                continue;
            };
            peer.send_own_frames(channel, self.net.keyring.own(), self.net.logs.now());
            let LinkId::Neighbour(part) = id else { continue };
            channel.send(OutStream::Control, &mut |out| {
                self.net.logs.poll_control(part, is_urgent).map(|it| it.encode(out)).is_some()
            });
            channel.send(OutStream::Entries, &mut |out| {
                peer.write_entry(out, self.net.logs.now(), || self.net.logs.poll_entry(part))
            });
        }
    }

    /// Notes the links that have ended in this turn. Their messages take another path in the next.
    pub(super) fn settle(&mut self, links: &mut impl FrameLinks) {
        let has_changed = self.net.peers.update(links.open_links(), &mut self.net.logs);
        self.wake_at = has_changed.then(|| self.net.now() + Duration::from_millis(1));
    }
}
