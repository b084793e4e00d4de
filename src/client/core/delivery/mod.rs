//! Reliable messages between members, over whichever path serves them best, as a sans-IO state
//! machine. `proto-docs/protocol/delivery.md` has the protocol.
//!
//! The chain, [`Multicast`], keeps the guarantees. All else only makes messages arrive sooner.
//!
//! - `peers`: the state of each encrypted link, and who is at its other end.
//! - `dispatch`: own messages, in the order of sending; `addressee`: those for one member.
//! - `lookup`: the keys of addressees.
//! - `inbound`: addressed messages that arrive on a link.
//! - `arrival`: checks those and what the logs bring; `order`: merges the two.
//! - `shortcuts`: floods small entries ahead of the chain.

mod addressee;
mod arrival;
mod dispatch;
mod inbound;
mod lookup;
mod order;
mod peers;
mod shortcuts;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use self::{
    dispatch::OutgoingMessages, lookup::KeyLookups, order::SenderOrders, peers::PeerStates,
};
pub(super) use self::{
    lookup::Keying,
    order::{ArrivedMessage, ReaderEvent},
};
use super::{
    channel::{FrameChannel, FrameLinks, LinkId, OutStream},
    keys::{Certified, NodeKeys},
    multicast::{LaneMode, Multicast, TICK_INTERVAL, to_millis},
    random::RandomSource,
    trust::{CheckedFrame, Keyring},
};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, Sides},
    },
    client::event::MemberPath,
    wire::direct::ControlStreamFrame,
};

/// One node's reliable messages. [`Self::drive`] must precede each batch of calls.
pub(super) struct Courier {
    pub(super) multicast: Multicast,
    pub(super) keyring: Keyring,
    pub(super) peers: PeerStates,
    lookups: KeyLookups,
    dispatcher: OutgoingMessages,
    orders: SenderOrders,
    /// When it was last driven, and when it has work that no input will bring.
    driven_at: i64,
    wake_at: Option<i64>,
}

impl Courier {
    pub(super) fn new(
        keys: Arc<NodeKeys>,
        is_strict: bool,
        rng: RandomSource,
        now: Instant,
    ) -> Self {
        Self {
            multicast: Multicast::new(keys.public.log(), now),
            keyring: Keyring::new(keys, is_strict, rng),
            peers: PeerStates::default(),
            lookups: KeyLookups::default(),
            dispatcher: OutgoingMessages::default(),
            orders: SenderOrders::default(),
            driven_at: 0,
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
        let now = self.now();
        match certified {
            Some(certified) => {
                let requested_at = self.multicast.millis_of(certified.requested_at);
                self.keyring.certify(certified, requested_at, now);
                self.peers.identify_all(&mut self.keyring);
            }
            None if id != self.multicast.id() => self.keyring.decertify(),
            None => {}
        }
        self.multicast.handle_welcome(id, has_presence);
        self.lookups.handle_welcome(now);
    }

    /// Advances the time, notes the state of both sides, and handles the timeouts that are due.
    pub(super) fn drive(&mut self, modes: Sides<LaneMode>, now: Instant) {
        self.multicast.drive(modes, now);
        let now = self.now();
        // The others are not to blame for a pause of this process, so their time starts anew.
        if now >= std::mem::replace(&mut self.driven_at, now) + 2 * to_millis(TICK_INTERVAL) {
            self.dispatcher.resumed_at = now;
            self.orders.resumed_at = now;
        }
        if let Some(time) = self.multicast.take_forgotten() {
            self.keyring.forget_until(time, now);
        }
    }

    /// Returns when [`Self::drive`] is next due.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = Option<Instant>> {
        let is_waiting = self.is_dispatching() || self.is_ordering();
        let tick = is_waiting.then(|| self.now() + to_millis(TICK_INTERVAL) / 2);
        let times = [tick, self.wake_at, self.lookups.deadline(), self.multicast.receipts_due()];
        let times = times.into_iter().chain(self.dispatch_deadlines());
        let times = times.map(|time| time.map(|time| self.multicast.instant_of(time)));
        self.multicast.deadlines().chain(times)
    }

    /// Takes the entries and acknowledgements that have arrived. [`Self::poll_arrival`] follows.
    pub(super) fn receive(&mut self, links: &mut impl FrameLinks) {
        self.peers.update(links.open_links(), self.now());
        for id in self.peers.ids() {
            let Some(channel) = links.frames(id) else { continue };
            self.receive_entries(id, channel);
            while let Some(frame) = channel.poll_control() {
                match (frame, id) {
                    (ControlStreamFrame::Chain(frame), LinkId::Neighbour(part)) => {
                        self.multicast.handle_control(part, frame);
                    }
                    (ControlStreamFrame::Chain(_), LinkId::Member(_)) => {}
                    (ControlStreamFrame::Hello(certificate), _) => {
                        self.peers.handle_hello(id, certificate, &mut self.keyring);
                    }
                    (ControlStreamFrame::Ack(ack), _) => self.handle_ack(id, ack),
                }
            }
        }
    }

    fn receive_entries(&mut self, id: LinkId, channel: &mut dyn FrameChannel) {
        let now = self.now();
        while let Some(peer) = self.peers.get_mut(id)
            && peer.may_be_read(now)
            && let Some(frame) = channel.poll_entry()
        {
            peer.count_read();
            match (peer.reader.read(frame, &mut self.keyring), id) {
                (Some(CheckedFrame { frame, proof: Some(proof), served: Some(served) }), _) => {
                    self.handle_early(id, &frame, &proof, served);
                }
                (Some(CheckedFrame { frame, proof, served: None }), LinkId::Neighbour(part)) => {
                    proof.iter().for_each(|proof| self.flood_from_chain(&frame, proof));
                    self.multicast.handle_entry(part, frame, proof);
                }
                (Some(_) | None, _) => {}
            }
        }
    }

    /// Moves own messages on as far as they can go without a link's room.
    pub(super) fn admit(&mut self, links: &mut impl FrameLinks) {
        self.multicast.admit();
        self.route_all(links);
        self.dispatch(links);
    }

    /// Hands the links as much as they take. `is_urgent` ignores the limit on acknowledgements.
    pub(super) fn send(&mut self, links: &mut impl FrameLinks, is_urgent: bool) {
        if !self.peers.is_empty() {
            self.sign_and_flood();
        }
        self.send_addressed(links);
        for id in self.peers.ids() {
            let (Some(peer), Some(channel)) = (self.peers.get_mut(id), links.frames(id)) else {
                continue;
            };
            peer.send_own_frames(channel, self.keyring.own());
            let LinkId::Neighbour(part) = id else { continue };
            channel.send(OutStream::Control, &mut |out| {
                self.multicast.poll_control(part, is_urgent).map(|it| it.encode(out)).is_some()
            });
            channel.send(OutStream::Entries, &mut |out| {
                peer.write_entry(out, || self.multicast.poll_entry(part))
            });
        }
    }

    /// Notes the links that have ended in this turn. Their messages take another path in the next.
    pub(super) fn settle(&mut self, links: &mut impl FrameLinks) {
        let now = self.now();
        self.wake_at = self.peers.update(links.open_links(), now).then_some(now + 1);
    }

    /// Returns the members that have a link of their own, if that has changed.
    pub(super) fn take_member_paths(&mut self) -> Option<BTreeMap<MemberId, MemberPath>> {
        self.peers.take_paths()
    }

    fn now(&self) -> i64 {
        self.multicast.millis()
    }
}
