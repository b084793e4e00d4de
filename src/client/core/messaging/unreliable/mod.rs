//! Sends unreliable messages, which are neither acknowledged, retransmitted nor ordered.
//!
//! In a small room a broadcast goes straight to each member. For all members that it does not reach
//! in this way, it is signed, and travels along the chain or along its sender's tree. An addressed
//! message uses a link to its recipient, or else travels sealed along the chain. There each node
//! forwards it until it reaches the recipient or an end, so only the sender has to choose a side.
//!
//! Every buffer here has a fixed limit and drops data when it is full, so unreliable messages never
//! block the application.

mod arrival;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use self::arrival::DatagramInbox;
use super::{
    timing::{ANSWER_WAIT, TRANSIT_TIME},
    transport::{BroadcastCopy, Keying, MessageTransport},
};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, Part, PartExt as _, Sides},
    },
    client::{
        core::{
            bound::TableBound,
            channel::{LinkChannels, LinkId},
        },
        node_event::NodeEvent,
    },
    wire::{
        certificate::MemberCertificate,
        delivery::{ADDRESSEE_MAX, MessageKind},
        mesh::MeshDatagram,
        routed::{DatagramPiece, RoutedDatagram, SignedDatagram},
    },
};

const ROUTES_MAX: TableBound = TableBound::new(1024, 3);

/// The most unreliable messages that may wait for their recipients' keys. Any more are dropped.
const HELD_MAX: usize = 256;

/// The state of unreliable messaging that lasts from one turn to the next.
#[derive(Debug, Default)]
pub(super) struct UnreliableState {
    /// The side from which each member's last datagram came, and until when to rely on that.
    sides: BTreeMap<MemberId, (Part, Instant)>,
    held: VecDeque<(MemberId, Vec<u8>, Instant)>,
    /// A wrapping counter that gives each signed or sealed message an id, by which the receiver
    /// matches its halves if it needs two datagrams.
    cut: u32,
    inbox: DatagramInbox,
}

impl UnreliableState {
    fn learn(&mut self, member: MemberId, part: Part, now: Instant) {
        if self.sides.len() >= ROUTES_MAX.get() {
            self.sides.clear();
        }
        self.sides.insert(member, (part, now + 2 * TRANSIT_TIME));
    }

    fn side_of(&self, member: MemberId, now: Instant) -> Option<Part> {
        self.sides.get(&member).filter(|(_, until)| now < *until).map(|(part, _)| *part)
    }

    fn cut(&mut self, message: &[u8]) -> Vec<Vec<u8>> {
        self.cut = self.cut.wrapping_add(1);
        DatagramPiece::cut(self.cut, message)
    }
}

fn unreliable_copy(bytes: &[u8]) -> BroadcastCopy {
    BroadcastCopy { length: bytes.len(), is_reliable: false }
}

/// Borrows all that is needed to send and receive unreliable messages, for one operation.
pub(super) struct UnreliableTurn<'a, L> {
    pub(super) state: &'a mut UnreliableState,
    pub(super) transport: &'a mut MessageTransport,
    pub(super) links: &'a mut L,
    pub(super) now: Instant,
    /// The messages for this node that the operation has yielded. The caller delivers them.
    pub(super) arrived: Vec<NodeEvent>,
}

impl<L: LinkChannels> UnreliableTurn<'_, L> {
    /// Sends an unreliable message to one member, or to all.
    pub(super) fn send(&mut self, to: Option<MemberId>, bytes: &[u8]) {
        match (self.transport.logs.id(), to) {
            (Some(from), Some(to)) if to == from => {
                self.deliver(from, self.transport.keyring.own_key(), bytes, false, None);
            }
            (Some(_), Some(to)) => self.send_addressed(to.min(ADDRESSEE_MAX), bytes, self.now),
            (Some(_), None) => self.send_broadcast(bytes),
            // A node that has not joined has no link.
            (None, _) => {}
        }
    }

    /// Retries the messages that wait for their recipient's key, and drops any that have waited
    /// longer than [`ANSWER_WAIT`].
    pub(super) fn send_held(&mut self) {
        for (to, bytes, since) in std::mem::take(&mut self.state.held) {
            if self.now < since + ANSWER_WAIT {
                self.send_addressed(to, &bytes, since);
            }
        }
    }

    fn send_addressed(&mut self, to: MemberId, bytes: &[u8], since: Instant) {
        let Some(from) = self.transport.logs.id() else { return };
        let kind = MessageKind::Plain;
        let hops_left = u16::MAX;
        let plain = RoutedDatagram { from, to: Some(to), kind, hops_left, bytes };
        let link = self.transport.peers.links_to(to).next();
        if let Some(link) = link {
            if link.id == LinkId::Member(to) {
                self.links.want(to);
            }
            return self.send_datagram(link.id, plain);
        }
        match self.transport.keying(to) {
            Keying::Sealed => {
                let now = self.transport.now();
                let envelope = self.transport.keyring.seal_datagram(to, bytes, now);
                for bytes in &envelope.map_or_default(|it| self.state.cut(&it)) {
                    let kind = MessageKind::Sealed;
                    self.route_own(to, RoutedDatagram { kind, bytes, ..plain });
                }
            }
            Keying::Unknown(_) if self.state.held.len() < HELD_MAX => {
                self.state.held.push_back((to, bytes.to_vec(), since));
            }
            Keying::Keyless | Keying::Gone | Keying::Unknown(_) => return,
        }
        self.links.want(to);
    }

    /// Sends this node's addressed message along the chain: towards the recipient if its side is
    /// known, and otherwise to both sides.
    fn route_own(&mut self, to: MemberId, datagram: RoutedDatagram<'_>) {
        let toward = self.transport.logs.side_of_neighbour(to).or(self.state.side_of(to, self.now));
        for part in Part::BOTH.into_iter().filter(|part| toward.is_none_or(|it| it == *part)) {
            self.send_datagram(part.into(), datagram);
        }
    }

    fn send_broadcast(&mut self, bytes: &[u8]) {
        let now = self.transport.now();
        let Some(signer) = self.transport.keyring.own().cloned() else { return };
        let number = self.transport.keyring.next_datagram_number();
        self.transport.note_broadcast();
        self.transport.uplink.offer(bytes.len(), now);
        let Some(plan) = self.transport.plan_fan_out(unreliable_copy(bytes)) else {
            let signed = self.transport.keyring.sign_datagram(number, bytes, now);
            return signed.into_iter().for_each(|signed| self.start_tree(&signer, signed));
        };
        let runs = plan.runs();
        let direct = Bytes::from(MeshDatagram::Direct { number, bytes }.encode());
        for served in plan.served() {
            // A peer also delivers the copy that it is to pass on.
            if runs.iter().all(|run| run.start != Some(served.link)) {
                self.send_encoded(served.link, direct.clone());
            }
        }
        if runs.is_empty() && !plan.has_strangers() {
            return;
        }
        let Some(signed) = self.transport.keyring.sign_datagram(number, bytes, now) else { return };
        for run in runs {
            let Some(link) = run.start else {
                self.send_signed(run.part.into(), &signer, signed.clone(), run.hops);
                continue;
            };
            for bytes in &self.state.cut(&signed.encode()) {
                let (from, kind) = (signer.member, MessageKind::Signed);
                let piece = RoutedDatagram { from, to: None, kind, hops_left: run.hops, bytes };
                self.send_encoded(link, MeshDatagram::Onward(run.part, piece).encode().into());
                self.count_written(link);
            }
        }
        self.forward_signed(&signer, signed, plan.members(), Sides([true; 2]));
    }

    /// Sends this node's broadcast along its tree. On a side with a new link, whose nodes may not
    /// be part of the tree yet, it also takes the chain.
    fn start_tree(&mut self, signer: &MemberCertificate, signed: SignedDatagram<'_>) {
        let by_chain = Sides(Part::BOTH.map(|part| self.transport.count_side(part).is_none()));
        for part in Part::BOTH.into_iter().filter(|part| by_chain[*part]) {
            self.send_signed(part.into(), signer, signed.clone(), u16::MAX);
        }
        self.forward_signed(signer, signed, Vec::new(), by_chain);
    }

    /// Passes a signed broadcast on along its sender's tree, except to the members in `served`, and
    /// to the neighbours that the chain's copy reaches.
    fn forward_signed(
        &mut self,
        signer: &MemberCertificate,
        signed: SignedDatagram<'_>,
        mut served: Vec<MemberId>,
        by_chain: Sides<bool>,
    ) {
        served.push(signer.member);
        self.transport.announce(signer.log, signed.number);
        let copy = unreliable_copy(signed.bytes);
        for id in self.transport.choose_branches(signer.log, copy, &mut served, by_chain) {
            let served = Some(self.transport.served_list(&served));
            self.send_signed(id, signer, SignedDatagram { served, ..signed.clone() }, 0);
            self.count_written(id);
        }
    }

    fn count_written(&mut self, id: LinkId) {
        self.transport.peers.get_mut(id).into_iter().for_each(|peer| peer.count_written(1));
    }

    /// Sends a signed broadcast on one link.
    fn send_signed(
        &mut self,
        id: LinkId,
        signer: &MemberCertificate,
        signed: SignedDatagram<'_>,
        hops_left: u16,
    ) {
        let now = self.transport.now();
        let peer = self.transport.peers.get_mut(id);
        let is_due = peer.is_some_and(|it| it.take_certificate_turn(signed.log, now));
        let certificate = is_due.then(|| signer.clone());
        let message = SignedDatagram { certificate, ..signed }.encode();
        for bytes in &self.state.cut(&message) {
            let from = signer.member;
            let kind = MessageKind::Signed;
            self.send_datagram(id, RoutedDatagram { from, to: None, kind, hops_left, bytes });
        }
    }

    fn send_datagram(&mut self, id: LinkId, datagram: RoutedDatagram<'_>) {
        self.send_encoded(id, datagram.encode().into());
    }

    fn send_encoded(&mut self, id: LinkId, datagram: Bytes) {
        if let Some(channel) = self.links.frames(id) {
            channel.send_datagram(datagram, self.now);
        }
    }
}
