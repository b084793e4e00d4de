//! Sends unreliable messages. An addressed one takes its member's link, or else the chain. There
//! each node passes it on until it reaches its addressee or an end, so only the sender has to
//! choose a side.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use super::Messaging;
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, Part},
    },
    client::core::{
        channel::{LinkChannels, LinkId},
        delivery::Keying,
        multicast::LaneMode,
    },
    wire::{
        certificate::MemberCertificate,
        multicast::{ADDRESSEE_MAX, MessageKind},
        routed::{DatagramPiece, RoutedDatagram, SignedDatagram},
    },
};

/// How long a member is presumed to stay on the side that it was heard on. A repair, which can move
/// it, takes longer.
const ROUTE_TIME: Duration = Duration::from_secs(2);

const ROUTES_MAX: usize = 1024;

/// The messages that may wait for their addressee's key, and for how long. That outlasts the wait
/// for a service that is down, after which they go unsealed.
const HELD_MAX: usize = 256;
const HOLD_TIME: Duration = Duration::from_secs(3);

/// What the sending of unreliable messages keeps.
#[derive(Debug, Default)]
pub(super) struct MemberRoutes {
    /// The side on which each member was last heard.
    sides: BTreeMap<MemberId, (Part, Instant)>,
    held: VecDeque<(MemberId, Vec<u8>, Instant)>,
    /// The number of messages that were cut into pieces, which wraps.
    cut: u32,
}

impl MemberRoutes {
    pub(super) fn learn(&mut self, member: MemberId, part: Part, now: Instant) {
        if self.sides.len() >= ROUTES_MAX {
            self.sides.clear();
        }
        self.sides.insert(member, (part, now + ROUTE_TIME));
    }

    fn side_of(&self, member: MemberId, now: Instant) -> Option<Part> {
        self.sides.get(&member).filter(|(_, until)| now < *until).map(|(part, _)| *part)
    }

    fn cut(&mut self, message: &[u8]) -> Vec<Vec<u8>> {
        self.cut = self.cut.wrapping_add(1);
        DatagramPiece::cut(self.cut, message)
    }
}

impl Messaging {
    /// Sends an unreliable message to one member, or to all.
    pub(crate) fn send_routed(
        &mut self,
        to: Option<MemberId>,
        bytes: &[u8],
        links: &mut impl LinkChannels,
    ) {
        self.courier.multicast.set_time(self.now);
        match (self.courier.multicast.id(), to) {
            (Some(from), Some(to)) if to == from => {
                let key = Some(self.courier.keyring.own_key());
                self.deliver_unreliable(from, key, bytes, false, None);
            }
            (Some(_), Some(to)) => {
                self.send_addressed(to.min(ADDRESSEE_MAX), bytes, self.now, links)
            }
            (Some(from), None) => self.send_broadcast(from, bytes, links),
            (None, None) => {
                Part::BOTH.into_iter().for_each(|it| links.send_unreliable(it.into(), bytes))
            }
            (None, Some(_)) => {}
        }
    }

    /// Sends the messages whose addressee's key has become known.
    pub(super) fn send_held(&mut self, links: &mut impl LinkChannels) {
        for (to, bytes, since) in std::mem::take(&mut self.routes.held) {
            if self.now < since + HOLD_TIME {
                self.send_addressed(to, &bytes, since, links);
            }
        }
    }

    fn send_addressed(
        &mut self,
        to: MemberId,
        bytes: &[u8],
        since: Instant,
        links: &mut impl LinkChannels,
    ) {
        let Some(from) = self.courier.multicast.id() else { return };
        let plain = RoutedDatagram {
            from,
            to: Some(to),
            kind: MessageKind::Plain,
            hops_left: u16::MAX,
            bytes,
        };
        if let Some(link) = self.courier.peers.links_to(to).next() {
            if link.id == LinkId::Member(to) {
                links.want(to);
            }
            return self.send_datagram(link.id, plain, links);
        }
        match self.courier.keying(to) {
            Keying::Sealed => {
                let now = self.courier.multicast.millis();
                let envelope = self.courier.keyring.seal_datagram(to, bytes, now);
                for bytes in &envelope.map(|it| self.routes.cut(&it)).unwrap_or_default() {
                    self.route_own(
                        to,
                        RoutedDatagram { kind: MessageKind::Sealed, bytes, ..plain },
                        links,
                    );
                }
            }
            Keying::Unknown(_) if self.routes.held.len() < HELD_MAX => {
                self.routes.held.push_back((to, bytes.to_vec(), since));
            }
            Keying::Plain if !self.courier.keyring.is_strict => {
                return self.route_own(to, plain, links);
            }
            Keying::Plain | Keying::Gone | Keying::Unknown(_) => return,
        }
        links.want(to);
    }

    fn route_own(
        &mut self,
        to: MemberId,
        datagram: RoutedDatagram<'_>,
        links: &mut impl LinkChannels,
    ) {
        let toward =
            self.courier.multicast.side_of_neighbour(to).or(self.routes.side_of(to, self.now));
        for part in Part::BOTH.into_iter().filter(|part| toward.is_none_or(|it| it == *part)) {
            self.route(part, datagram, links);
        }
    }

    fn send_broadcast(&mut self, from: MemberId, bytes: &[u8], links: &mut impl LinkChannels) {
        let plain =
            RoutedDatagram { from, to: None, kind: MessageKind::Plain, hops_left: u16::MAX, bytes };
        let (now, keyring) = (self.courier.multicast.millis(), &mut self.courier.keyring);
        let Some((signer, signed)) = keyring.own().cloned().zip(keyring.sign_datagram(bytes, now))
        else {
            return Part::BOTH.into_iter().for_each(|part| self.route(part, plain, links));
        };
        for part in Part::BOTH {
            self.route_signed(part, &signer, &signed, u16::MAX, links);
        }
        self.flood_signed(&signer, signed, Vec::new(), true, links);
    }

    /// Passes a signed broadcast along the chain. An older neighbour gets it without the signature.
    pub(super) fn route_signed(
        &mut self,
        part: Part,
        signer: &MemberCertificate,
        signed: &SignedDatagram<'_>,
        hops_left: u16,
        links: &mut impl LinkChannels,
    ) {
        if self.courier.peers.get(part.into()).is_some_and(|peer| peer.link.has_direct_stream) {
            self.send_signed(part.into(), signer, signed.clone(), hops_left, links);
        } else {
            let (from, kind, bytes) = (signer.member, MessageKind::Plain, signed.bytes);
            self.route(part, RoutedDatagram { from, to: None, kind, hops_left, bytes }, links);
        }
    }

    /// Passes a signed broadcast on over the shortcuts.
    pub(super) fn flood_signed(
        &mut self,
        signer: &MemberCertificate,
        signed: SignedDatagram<'_>,
        mut served: Vec<MemberId>,
        is_on_chain: bool,
        links: &mut impl LinkChannels,
    ) {
        served.push(signer.member);
        let now = self.courier.multicast.millis();
        let chosen = self.courier.peers.choose_shortcuts(&mut served, is_on_chain, now);
        let signed = SignedDatagram { served: Some(served), ..signed };
        for id in chosen {
            let length = self.send_signed(id, signer, signed.clone(), 0, links);
            self.courier.peers.get_mut(id).into_iter().for_each(|peer| peer.count_early(length));
        }
    }

    /// Returns the length of what it has sent.
    fn send_signed(
        &mut self,
        id: LinkId,
        signer: &MemberCertificate,
        signed: SignedDatagram<'_>,
        hops_left: u16,
        links: &mut impl LinkChannels,
    ) -> usize {
        let now = self.courier.multicast.millis();
        let peer = self.courier.peers.get_mut(id);
        let certificate =
            peer.is_some_and(|it| it.needs_certificate(signed.log, now)).then(|| signer.clone());
        let message = SignedDatagram { certificate, ..signed }.encode();
        for bytes in &self.routes.cut(&message) {
            let (from, kind) = (signer.member, MessageKind::Signed);
            self.send_datagram(
                id,
                RoutedDatagram { from, to: None, kind, hops_left, bytes },
                links,
            );
        }
        message.len()
    }

    pub(super) fn route(
        &self,
        part: Part,
        datagram: RoutedDatagram<'_>,
        links: &mut impl LinkChannels,
    ) {
        let multicast = &self.courier.multicast;
        let LaneMode::Bridged(neighbour) = multicast.mode(part) else {
            return self.send_datagram(part.into(), datagram, links);
        };
        // An older client takes it for a message from its neighbour, and passes it on to nobody.
        let is_own = Some(datagram.from) == multicast.id() && datagram.kind == MessageKind::Plain;
        if is_own && (datagram.to.is_none() || datagram.to == neighbour) {
            links.send_unreliable(part.into(), datagram.bytes);
        }
    }

    fn send_datagram(
        &self,
        id: LinkId,
        datagram: RoutedDatagram<'_>,
        links: &mut impl LinkChannels,
    ) {
        if let Some(channel) = links.frames(id) {
            channel.send_datagram(datagram.encode().into(), self.now);
        }
    }
}
