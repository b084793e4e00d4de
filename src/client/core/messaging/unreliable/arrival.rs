//! Verifies, delivers and forwards the unreliable messages that arrive.

use std::{borrow::Cow, collections::VecDeque};

use super::{super::trust::DatagramVerdict, UnreliableTurn};
use crate::{
    base::{
        ids::{MemberId, Part},
        keys::MemberKey,
    },
    client::{
        core::channel::{LinkChannels, LinkDatagram, LinkId},
        node_event::NodeEvent,
    },
    wire::{
        frames::parse_unreliable,
        multicast::MessageKind,
        routed::{DatagramPiece, RoutedDatagram, SignedDatagram},
    },
};

/// The halves of a message are sent together, so few wait at a time.
const HALVES_MAX: usize = 64;

/// The broadcasts whose copy on another path is still expected.
const SINGLES_MAX: usize = 256;

/// A half's link, its sender, its message, and whether it is the first.
type HalfId = (LinkId, MemberId, u32, bool);

/// What the receiving of unreliable messages keeps.
#[derive(Debug, Default)]
pub(super) struct DatagramInbox {
    halves: VecDeque<(HalfId, Vec<u8>)>,
    /// The sender and checksum of each, and whether it took a shortcut.
    singles: VecDeque<(MemberId, u32, bool)>,
}

impl DatagramInbox {
    /// Returns the message that a piece completes.
    fn join<'a>(&mut self, id: LinkId, datagram: RoutedDatagram<'a>) -> Option<Cow<'a, [u8]>> {
        let piece = DatagramPiece::parse(datagram.bytes)?;
        let Some(is_first) = piece.is_first else { return Some(piece.bytes.into()) };
        let key = |is_first| (id, datagram.from, piece.id, is_first);
        let Some(at) = self.halves.iter().position(|(half, _)| *half == key(!is_first)) else {
            if self.halves.len() >= HALVES_MAX {
                self.halves.pop_front();
            }
            self.halves.push_back((key(is_first), piece.bytes.to_vec()));
            return None;
        };
        let (_, other) = self.halves.remove(at)?;
        Some(if is_first { [piece.bytes, &other] } else { [&other, piece.bytes] }.concat().into())
    }

    /// Returns whether a broadcast is the second of two copies. An older node strips the number
    /// from the chain's copy, so only the payload shows that a shortcut has brought it too.
    fn is_second_copy(&mut self, from: MemberId, bytes: &[u8], is_early: bool) -> bool {
        let [a, b, c, d, ..] = *blake3::hash(bytes).as_bytes();
        let checksum = u32::from_be_bytes([a, b, c, d]);
        if let Some(at) = self.singles.iter().position(|it| *it == (from, checksum, !is_early)) {
            self.singles.remove(at);
            return true;
        }
        if self.singles.len() >= SINGLES_MAX {
            self.singles.pop_front();
        }
        self.singles.push_back((from, checksum, is_early));
        false
    }
}

impl<L: LinkChannels> UnreliableTurn<'_, L> {
    /// Takes and forwards what has arrived on a link. Returns what is for this node alone.
    pub(in super::super) fn receive(&mut self, id: LinkId) -> Vec<Vec<u8>> {
        let mut bare = Vec::new();
        while let Some(datagram) = self.links.poll_datagram(id) {
            match datagram {
                LinkDatagram::Bare(bytes) => bare.push(bytes),
                LinkDatagram::Framed(frame) => match RoutedDatagram::parse(&frame) {
                    Some(routed) => self.handle_routed(id, routed),
                    None => bare.extend(parse_unreliable(&frame).map(<[u8]>::to_vec)),
                },
            }
        }
        bare
    }

    fn handle_routed(&mut self, id: LinkId, datagram: RoutedDatagram<'_>) {
        let RoutedDatagram { from, to, kind, hops_left, bytes } = datagram;
        let own = self.transport.logs.id();
        let now = self.transport.now();
        if Some(from) == own {
            return;
        }
        let part = self.transport.logs.side_of_link(id, from);
        let is_on_chain = id == part.into();
        let peer = self.transport.peers.get(id).and_then(|peer| peer.certificate.as_ref());
        // The link vouches for a message that comes straight from its sender.
        let key = peer.filter(|peer| peer.member == from).map(|peer| peer.keys.signing);
        match kind {
            MessageKind::Signed => return self.handle_signed(id, part, datagram),
            _ if !is_on_chain && (key.is_none() || to != own || kind != MessageKind::Plain) => {
                return;
            }
            MessageKind::Plain if to.is_none() => {
                if !self.state.inbox.is_second_copy(from, bytes, false) {
                    self.deliver(from, key, bytes, true, Some(part));
                }
            }
            MessageKind::Plain if to == own => self.deliver(from, key, bytes, false, Some(part)),
            MessageKind::Sealed if to == own => {
                let keyring = &mut self.transport.keyring;
                let envelope = self.state.inbox.join(id, datagram);
                if let Some(opened) = envelope.and_then(|it| keyring.open_datagram(it.into(), now))
                {
                    let key =
                        keyring.is_fresh(opened.header.time).then_some(opened.sender.keys.signing);
                    self.deliver(opened.sender.member, key, &opened.bytes, false, Some(part));
                }
            }
            MessageKind::Plain | MessageKind::Sealed | MessageKind::Barrier => {}
        }
        if is_on_chain {
            self.state.learn(from, part, self.now);
            if let Some(hops_left) = hops_left.checked_sub(1).filter(|_| to.is_none() || to != own)
            {
                self.route(part.opposite(), RoutedDatagram { hops_left, ..datagram });
            }
        }
    }

    /// The chain's copy always travels on, so that shortcuts only add to what arrives.
    fn handle_signed(&mut self, id: LinkId, part: Part, datagram: RoutedDatagram<'_>) {
        let from = datagram.from;
        let now = self.transport.now();
        let Some(message) = self.state.inbox.join(id, datagram) else { return };
        let Some(signed) = SignedDatagram::parse(&message) else { return };
        let Some(peer) = self.transport.peers.get_mut(id) else { return };
        let neighbour = peer.certificate.clone();
        let is_on_chain = signed.served.is_none() && id == part.into();
        if !is_on_chain && (signed.served.is_none() || !peer.may_be_read(now)) {
            return;
        }
        peer.count_read();
        let onward = datagram.hops_left.checked_sub(1).filter(|_| is_on_chain);
        let signer =
            match self.transport.keyring.check_datagram(from, &signed, neighbour.as_ref(), now) {
                DatagramVerdict::Verified(signer) => {
                    if is_on_chain
                        || !self.state.inbox.is_second_copy(from, signed.bytes, true)
                        || self.transport.keyring.is_strict
                    {
                        let key = Some(signer.keys.signing);
                        self.deliver(signer.member, key, signed.bytes, true, Some(part));
                    }
                    let mut served = signed.served.clone().unwrap_or_default();
                    served.extend(neighbour.map(|neighbour| neighbour.member));
                    self.flood_signed(&signer, signed.clone(), served, is_on_chain);
                    signer
                }
                DatagramVerdict::Repeated(signer) => signer,
                DatagramVerdict::Unverified if is_on_chain => {
                    let kind = MessageKind::Plain;
                    let bytes = signed.bytes;
                    return self.handle_routed(id, RoutedDatagram { kind, bytes, ..datagram });
                }
                DatagramVerdict::Unverified | DatagramVerdict::Forged => return,
            };
        if let Some(hops_left) = onward {
            self.state.learn(signer.member, part, self.now);
            self.route_signed(part.opposite(), &signer, &signed, hops_left);
        }
    }

    pub(super) fn deliver(
        &mut self,
        from: MemberId,
        key: Option<MemberKey>,
        bytes: &[u8],
        is_broadcast: bool,
        part: Option<Part>,
    ) {
        let from = Some(from);
        let bytes = bytes.to_vec();
        self.arrived.push(NodeEvent::Message { from, key, bytes, is_broadcast, part });
    }
}
