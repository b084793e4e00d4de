//! Verifies, delivers and forwards the unreliable messages that arrive.

use std::{borrow::Cow, collections::VecDeque, sync::Arc};

use super::{super::trust::DatagramVerdict, UnreliableTurn};
use crate::{
    base::{
        ids::{MemberId, Part, Sides},
        keys::MemberKey,
    },
    client::{
        core::channel::{LinkChannels, LinkDatagram, LinkId},
        node_event::NodeEvent,
    },
    wire::{
        certificate::MemberCertificate,
        frames::parse_unreliable,
        mesh::MeshDatagram,
        multicast::MessageKind,
        routed::{DatagramPiece, RoutedDatagram, SignedDatagram},
    },
};

/// The most half messages that may wait for their other half. A small limit is enough, because both
/// halves are sent together.
const HALVES_MAX: usize = 64;

/// The most broadcasts that are remembered in order to recognise their copy from another path.
const SINGLES_MAX: usize = 256;

/// Identifies half of a message: the link, the sender, the message's id, and whether it is the
/// first half.
type HalfId = (LinkId, MemberId, u32, bool);

/// The buffers for reassembling and deduplicating the unreliable messages that arrive.
#[derive(Debug, Default)]
pub(super) struct DatagramInbox {
    halves: VecDeque<(HalfId, Vec<u8>)>,
    /// The broadcasts of which only one copy has arrived: the sender, a checksum of the payload,
    /// and whether that copy came by a shortcut.
    singles: VecDeque<(MemberId, u32, bool)>,
}

impl DatagramInbox {
    /// Returns the whole message if the datagram contains it, or contains its missing half.
    /// Otherwise the half is stored, and the result is `None`.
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

    /// Returns whether a broadcast has already arrived by the other path, chain or shortcut, and
    /// remembers it if not. The payloads are compared, because the chain's copy loses its signature
    /// and sequence number when it passes an older node.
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
    /// Handles and forwards the datagrams that have arrived on a link. Returns the payloads that
    /// have no routing header, which a neighbour has sent to this node alone.
    pub(in super::super) fn receive(&mut self, id: LinkId) -> Vec<Vec<u8>> {
        let mut bare = Vec::new();
        while let Some(datagram) = self.links.poll_datagram(id) {
            match datagram {
                LinkDatagram::Bare(bytes) => bare.push(bytes),
                LinkDatagram::Framed(frame) => {
                    if let Some(datagram) = MeshDatagram::parse(&frame) {
                        self.handle_mesh(id, datagram);
                    } else if let Some(routed) = RoutedDatagram::parse(&frame) {
                        self.handle_routed(id, routed);
                    } else {
                        bare.extend(parse_unreliable(&frame).map(<[u8]>::to_vec));
                    }
                }
            }
        }
        bare
    }

    /// Handles a broadcast of the link's own peer. The link has authenticated that peer, so the
    /// message counts as verified without a signature.
    fn handle_mesh(&mut self, id: LinkId, datagram: MeshDatagram<'_>) {
        let now = self.transport.now();
        let Some(peer) = self.transport.peers.get_mut(id) else { return };
        let Some(sender) = peer.certificate.clone() else { return };
        match datagram {
            MeshDatagram::Direct { number, bytes } => {
                self.accept_direct(id, &sender, number, bytes)
            }
            // The rate is limited here, because the neighbour will verify each signature.
            MeshDatagram::Onward(part, piece) if peer.may_be_read(now) => {
                peer.count_read();
                let Some(message) = self.state.inbox.join(id, piece) else { return };
                if let Some(signed) =
                    SignedDatagram::parse(&message).filter(|it| it.log == sender.log)
                {
                    self.accept_direct(id, &sender, signed.number, signed.bytes);
                    self.route_signed(part, &sender, &signed, piece.hops_left);
                }
            }
            MeshDatagram::Onward(..) => {}
        }
    }

    fn accept_direct(
        &mut self,
        id: LinkId,
        sender: &Arc<MemberCertificate>,
        number: u64,
        bytes: &[u8],
    ) {
        let now = self.transport.now();
        if self.transport.keyring.accept_direct_datagram(sender, number, now)
            && self.is_first_early_copy(sender.member, bytes)
        {
            let part = self.transport.logs.side_of_link(id, sender.member);
            self.deliver(sender.member, Some(sender.keys.signing), bytes, true, Some(part));
        }
    }

    /// Returns whether to deliver a verified broadcast that has bypassed the chain. The chain may
    /// already have brought an unsigned copy, which counts unless strict mode has refused it.
    fn is_first_early_copy(&mut self, from: MemberId, bytes: &[u8]) -> bool {
        !self.state.inbox.is_second_copy(from, bytes, true) || self.transport.keyring.is_strict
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
        // A message that comes straight from its sender needs no signature to count as verified,
        // because the link has authenticated the peer.
        let key = peer.filter(|peer| peer.member == from).map(|peer| peer.keys.signing);
        match kind {
            MessageKind::Signed => return self.handle_signed(id, part, datagram),
            // Apart from signed broadcasts, a member link may carry only the peer's own messages to
            // this node.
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
                    let key = keyring
                        .is_fresh_datagram(opened.header.time)
                        .then_some(opened.sender.keys.signing);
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

    /// Verifies, delivers and forwards a signed broadcast. The copy that comes along the chain is
    /// forwarded even if a tree has delivered the message already, because the sender has started
    /// that copy for nodes that depend on it.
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
                    if is_on_chain || self.is_first_early_copy(from, signed.bytes) {
                        let key = Some(signer.keys.signing);
                        self.deliver(signer.member, key, signed.bytes, true, Some(part));
                    }
                    if !is_on_chain || !self.transport.is_mesh_peer(signer.log) {
                        let mut served = signed.served.clone().unwrap_or_default();
                        served.extend(neighbour.map(|neighbour| neighbour.member));
                        self.transport.note_first_copy(signer.log, id);
                        let by_chain = Sides([is_on_chain; 2]);
                        self.forward_signed(&signer, signed.clone(), served, by_chain);
                    }
                    signer
                }
                DatagramVerdict::Repeated(signer) if is_on_chain => signer,
                DatagramVerdict::Repeated(_) => {
                    return self.transport.note_duplicate(signed.log, id);
                }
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
        let is_reliable = false;
        self.arrived.push(NodeEvent::Message { from, key, bytes, is_broadcast, is_reliable, part });
    }
}
