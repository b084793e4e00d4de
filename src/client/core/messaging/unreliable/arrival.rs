//! Verifies, delivers and forwards the unreliable messages that arrive.

use std::{borrow::Cow, collections::VecDeque, sync::Arc};

use super::{super::trust::DatagramVerdict, UnreliableTurn};
use crate::{
    base::{
        ids::{MemberId, Part, Sides},
        keys::MemberKey,
    },
    client::{
        core::channel::{LinkChannels, LinkId},
        node_event::NodeEvent,
    },
    wire::{
        certificate::MemberCertificate,
        delivery::MessageKind,
        mesh::MeshDatagram,
        routed::{DatagramPiece, RoutedDatagram, SignedDatagram},
    },
};

/// The most half messages that may wait for their other half. A small limit is enough, because both
/// halves are sent together.
const HALVES_MAX: usize = 64;

/// Identifies half of a message: the link, the sender, the message's id, and whether it is the
/// first half.
type HalfId = (LinkId, MemberId, u32, bool);

/// The buffer for reassembling the unreliable messages that arrive.
#[derive(Debug, Default)]
pub(super) struct DatagramInbox {
    halves: VecDeque<(HalfId, Vec<u8>)>,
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
}

impl<L: LinkChannels> UnreliableTurn<'_, L> {
    /// Handles and forwards the datagrams that have arrived on a link.
    pub(in super::super) fn receive(&mut self, id: LinkId) {
        while let Some(frame) = self.links.poll_datagram(id) {
            if let Some(datagram) = MeshDatagram::parse(&frame) {
                self.handle_mesh(id, datagram);
            } else if let Some(routed) = RoutedDatagram::parse(&frame) {
                self.handle_routed(id, routed);
            }
        }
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
                    self.send_signed(part.into(), &sender, signed, piece.hops_left);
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
        if self.transport.keyring.accept_direct_datagram(sender, number, now) {
            let part = self.transport.logs.side_of_link(id, sender.member);
            self.deliver(sender.member, sender.keys.signing, bytes, true, Some(part));
        }
    }

    fn handle_routed(&mut self, id: LinkId, datagram: RoutedDatagram<'_>) {
        let RoutedDatagram { from, to, kind, hops_left, bytes } = datagram;
        let own = self.transport.logs.id();
        let now = self.transport.now();
        if Some(from) == own {
            return;
        }
        let part = self.transport.logs.side_of_link(id, from);
        if kind == MessageKind::Signed {
            return self.handle_signed(id, part, datagram);
        }
        // Only a signed message can be a broadcast.
        let Some(to) = to else { return };
        if id == part.into() {
            self.state.learn(from, part, self.now);
            if let Some(hops_left) = hops_left.checked_sub(1).filter(|_| Some(to) != own) {
                let onward = RoutedDatagram { hops_left, ..datagram };
                self.send_datagram(part.opposite().into(), onward);
            }
        }
        if Some(to) != own {
            return;
        }
        if kind == MessageKind::Plain {
            // A message that comes straight from its sender needs no seal, because the link has
            // authenticated the peer.
            let peer = self.transport.peers.get(id).and_then(|peer| peer.certificate.as_ref());
            if let Some(key) = peer.filter(|it| it.member == from).map(|it| it.keys.signing) {
                self.deliver(from, key, bytes, false, Some(part));
            }
        } else if id == part.into()
            && let Some(envelope) = self.state.inbox.join(id, datagram)
            && let Some(opened) = self.transport.keyring.open_datagram(envelope.into(), now)
            && self.transport.keyring.is_fresh_datagram(opened.header.time)
        {
            let sender = opened.sender;
            self.deliver(sender.member, sender.keys.signing, &opened.bytes, false, Some(part));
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
                    self.deliver(
                        signer.member,
                        signer.keys.signing,
                        signed.bytes,
                        true,
                        Some(part),
                    );
                    if !is_on_chain || !self.transport.is_mesh_peer(signer.log) {
                        let mut served = signed.served.clone().unwrap_or_default();
                        served.extend(neighbour.map(|neighbour| neighbour.member));
                        self.transport.note_first_copy(signer.log, id);
                        let by_chain = Sides([is_on_chain; 2]);
                        self.forward_signed(&signer, signed.clone(), served, by_chain);
                    }
                    signer
                }
                // A message that is too old for this node may be fresh for the nodes beyond it.
                DatagramVerdict::Repeated(signer) | DatagramVerdict::Stale(signer)
                    if is_on_chain =>
                {
                    signer
                }
                DatagramVerdict::Repeated(_) => {
                    return self.transport.note_duplicate(signed.log, id);
                }
                DatagramVerdict::Stale(_) | DatagramVerdict::Unverified => return,
            };
        if let Some(hops_left) = onward {
            self.state.learn(signer.member, part, self.now);
            self.send_signed(part.opposite().into(), &signer, signed, hops_left);
        }
    }

    pub(super) fn deliver(
        &mut self,
        from: MemberId,
        key: MemberKey,
        bytes: &[u8],
        is_broadcast: bool,
        part: Option<Part>,
    ) {
        let (from, key) = (Some(from), Some(key));
        let bytes = bytes.to_vec();
        let is_reliable = false;
        self.arrived.push(NodeEvent::Message { from, key, bytes, is_broadcast, is_reliable, part });
    }
}
