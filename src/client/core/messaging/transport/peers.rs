//! The state of each encrypted link, and the member at its other end.

use std::{collections::BTreeMap, sync::Arc};

use super::super::{
    clock::{LinkClock, LocalTime},
    logs::{ChainLogs, ProvenEntry},
    timing::TRANSIT_TIME,
    trust::{BatchProof, Keyring, ProofReader, ProofWriter},
};
use crate::{
    base::{
        ids::{MemberId, Part},
        limits::ALONE_LINGER,
    },
    client::{
        core::channel::{FrameChannel, LinkId, OpenLink, OutStream},
        event::{LinkPath, MemberPath},
    },
    wire::{
        certificate::MemberCertificate,
        direct::{ControlStreamFrame, DirectAck, MessageNumber, MessageOrder},
        multicast::MessageLogId,
        signed::EntryStreamFrame,
    },
};

/// What a link may carry ahead of the chain in a second. Twice that may go at once.
const SHORTCUT_BYTES: u64 = 32 * 1024;

/// The frames that a further link may have verified in a second, more than any budget holds.
const READ_FRAMES: u64 = 2048;

/// The logs whose unreliable broadcasts a link remembers.
const INTRODUCED_MAX: usize = 1024;

/// A token bucket that holds two seconds of its rate.
#[derive(Debug, Default)]
struct RateBudget<const RATE: u64> {
    /// In thousandths, at `updated_at`.
    spent: u64,
    updated_at: LocalTime,
}

impl<const RATE: u64> RateBudget<RATE> {
    fn has_room(&mut self, now: LocalTime) -> bool {
        let elapsed = now.millis_since(self.updated_at);
        self.updated_at = now;
        self.spent = self.spent.saturating_sub(elapsed.min(2000) * RATE);
        self.spent < 2000 * RATE
    }

    fn spend(&mut self, amount: usize) {
        self.spent += 1000 * amount as u64;
    }
}

/// The message that a link is bringing.
#[derive(Debug, Default)]
pub(crate) struct InboundMessage {
    pub(crate) order: MessageOrder,
    pub(crate) length: usize,
    pub(crate) received: usize,
    /// `None` if this node does not keep the message.
    pub(crate) bytes: Option<Vec<u8>>,
    pub(crate) has_turn: bool,
    pub(crate) begun_at: LocalTime,
    /// When it last grew, or waited for its turn.
    pub(crate) active_at: LocalTime,
}

/// The state of a link's direct stream.
#[derive(Debug, Default)]
pub(crate) struct InboundStream {
    pub(crate) message: Option<InboundMessage>,
    /// The messages below this number are settled, and when the sender was last told so.
    pub(crate) next: MessageNumber,
    pub(crate) acked_at: LocalTime,
}

/// One encrypted link.
#[derive(Debug)]
pub(crate) struct PeerState {
    pub(crate) link: OpenLink,
    /// The certificate that the other end has presented, and the same once it is verified.
    presented: Option<MemberCertificate>,
    pub(crate) certificate: Option<Arc<MemberCertificate>>,
    /// The certificate that this end has presented.
    own: Option<Arc<MemberCertificate>>,
    pub(crate) reader: ProofReader,
    writer: ProofWriter,
    /// The peer's clock, and when it wrote the entries being read. Older ones have none.
    pub(crate) clock: Option<LinkClock>,
    pub(crate) written_at: Option<LocalTime>,
    /// The last time that the entry stream has been given.
    told_at: Option<LocalTime>,
    /// Encoded frames for the entry stream, which precede all later ones.
    early: Vec<u8>,
    pub(crate) inbound: InboundStream,
    /// Set while an acknowledgement is due: how many more messages are lost.
    ack: Option<u64>,
    send_budget: RateBudget<SHORTCUT_BYTES>,
    read_budget: RateBudget<READ_FRAMES>,
    /// When the link first and last had each log's certificate in a datagram.
    introduced: BTreeMap<MessageLogId, (LocalTime, LocalTime)>,
}

impl PeerState {
    fn new(link: OpenLink) -> Self {
        Self {
            link,
            presented: None,
            certificate: None,
            own: None,
            reader: ProofReader::default(),
            writer: ProofWriter::default(),
            clock: None,
            written_at: None,
            told_at: None,
            early: Vec::new(),
            inbound: InboundStream::default(),
            ack: None,
            send_budget: RateBudget::default(),
            read_budget: RateBudget::default(),
            introduced: BTreeMap::new(),
        }
    }

    pub(crate) fn member(&self) -> Option<MemberId> {
        self.certificate.as_ref().map(|certificate| certificate.member)
    }

    /// QUIC has proved the link's key, so a certificate for that key names the member.
    fn identify(&mut self, keyring: &mut Keyring) {
        let presented = self.presented.clone().filter(|it| it.keys.signing == self.link.key);
        self.certificate = presented.and_then(|certificate| keyring.accept(certificate));
    }

    /// Any member can open a further link, so the work that it causes is bounded.
    pub(crate) fn may_be_read(&mut self, now: LocalTime) -> bool {
        matches!(self.link.id, LinkId::Neighbour(_)) || self.read_budget.has_room(now)
    }

    pub(crate) fn count_read(&mut self) {
        self.read_budget.spend(matches!(self.link.id, LinkId::Member(_)).into());
    }

    /// Returns whether the link takes one more message ahead of the chain.
    fn takes_early(&mut self, now: LocalTime) -> bool {
        self.link.path == LinkPath::Direct
            && self.early.len() < 2 * SHORTCUT_BYTES as usize
            && self.send_budget.has_room(now)
    }

    pub(crate) fn count_early(&mut self, bytes: usize) {
        self.send_budget.spend(bytes);
    }

    /// Returns whether a log's next datagram carries its certificate: all do at first, because any
    /// may be lost, and then one a second.
    pub(crate) fn take_certificate_turn(&mut self, log: MessageLogId, now: LocalTime) -> bool {
        if self.introduced.len() >= INTRODUCED_MAX {
            self.introduced.clear();
        }
        let (first, last) = self.introduced.entry(log).or_insert((now, now));
        let is_due = now < *first + TRANSIT_TIME || *last + TRANSIT_TIME <= now;
        if is_due {
            *last = now;
        }
        is_due
    }

    pub(crate) fn acknowledge(&mut self, lost: u64, now: LocalTime) {
        self.ack = Some(self.ack.unwrap_or(0) + lost);
        self.inbound.acked_at = now;
    }

    /// Sends the frames that are for this link alone.
    pub(crate) fn send_own_frames(
        &mut self,
        channel: &mut dyn FrameChannel,
        own: Option<&Arc<MemberCertificate>>,
        now: LocalTime,
    ) {
        let is_presented =
            self.own.as_ref() == own || own.is_none() || !self.link.has_direct_stream;
        if !is_presented || self.ack.is_some() {
            channel.send(OutStream::Control, &mut |out| {
                if let Some(own) = own.filter(|own| self.own.as_ref() != Some(own)) {
                    ControlStreamFrame::Clock(now.millis_since(LocalTime::START)).encode(out);
                    ControlStreamFrame::Hello((**own).clone()).encode(out);
                    self.own = Some(Arc::clone(own));
                }
                let Some(lost) = self.ack.take() else { return false };
                ControlStreamFrame::Ack(DirectAck { next: self.inbound.next, lost }).encode(out);
                true
            });
        }
        if !self.early.is_empty() {
            channel.send(OutStream::Entries, &mut |out| self.write_entry(out, now, || None));
        }
    }

    /// Appends the next frames of the entry stream, and returns whether there were any.
    pub(crate) fn write_entry(
        &mut self,
        out: &mut Vec<u8>,
        now: LocalTime,
        next: impl FnOnce() -> Option<ProvenEntry>,
    ) -> bool {
        if !self.early.is_empty() {
            out.append(&mut self.early);
            return true;
        }
        let Some((frame, proof)) = next() else { return false };
        let has_payload = frame.chunk.as_ref().is_some_and(|chunk| !chunk.is_received);
        if let Some(proof) = proof.filter(|_| has_payload && self.link.has_direct_stream) {
            self.writer.write(&proof, out);
        }
        self.tell_time(now, out);
        frame.encode(out);
        true
    }

    pub(crate) fn write_early(
        &mut self,
        frame: &EntryStreamFrame,
        proof: &Arc<BatchProof>,
        now: LocalTime,
    ) {
        let mut out = Vec::new();
        self.writer.write(proof, &mut out);
        self.tell_time(now, &mut out);
        frame.encode(&mut out);
        self.send_budget.spend(out.len());
        self.early.append(&mut out);
    }

    fn tell_time(&mut self, now: LocalTime, out: &mut Vec<u8>) {
        if self.link.has_direct_stream && self.told_at != Some(now) {
            self.told_at = Some(now);
            EntryStreamFrame::Clock(now.millis_since(LocalTime::START)).encode(out);
        }
    }
}

/// All encrypted links that are up.
#[derive(Debug, Default)]
pub(crate) struct PeerStates {
    links: BTreeMap<LinkId, PeerState>,
    has_new_paths: bool,
}

impl PeerStates {
    /// Follows the links, and returns whether any has changed.
    pub(crate) fn update(&mut self, open: Vec<OpenLink>, logs: &mut ChainLogs) -> bool {
        if self.links.values().map(|peer| &peer.link).eq(&open) {
            return false;
        }
        self.iter()
            .flat_map(|peer| &peer.certificate)
            .for_each(|it| logs.note_member(it, ALONE_LINGER));
        let mut old = std::mem::take(&mut self.links);
        for link in open {
            let known = old.remove(&link.id).filter(|peer| peer.link.serial == link.serial);
            let peer = known.unwrap_or_else(|| PeerState::new(link));
            self.links.insert(link.id, PeerState { link, ..peer });
        }
        self.has_new_paths = true;
        true
    }

    pub(crate) fn handle_hello(
        &mut self,
        id: LinkId,
        certificate: MemberCertificate,
        keyring: &mut Keyring,
    ) {
        let Some(peer) = self.links.get_mut(&id) else { return };
        // Each costs a verification, and an honest peer repeats it only with a new id.
        if peer.presented.is_none() || peer.read_budget.spent < 2000 * READ_FRAMES {
            peer.read_budget.spend(READ_FRAMES as usize / 8);
            peer.presented = Some(certificate);
            peer.identify(keyring);
            self.has_new_paths = true;
        }
    }

    /// Verifies the certificates again, because the issuer may be new.
    pub(crate) fn identify_all(&mut self, keyring: &mut Keyring) {
        self.links.values_mut().for_each(|peer| peer.identify(keyring));
        self.has_new_paths = true;
    }

    pub(crate) fn ids(&self) -> Vec<LinkId> {
        self.links.keys().copied().collect()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &PeerState> {
        self.links.values()
    }

    pub(crate) fn get(&self, id: LinkId) -> Option<&PeerState> {
        self.links.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: LinkId) -> Option<&mut PeerState> {
        self.links.get_mut(&id)
    }

    /// Returns the links on which a member has proved who it is, the best first.
    pub(crate) fn links_to(&self, member: MemberId) -> impl Iterator<Item = OpenLink> {
        let ids = [Part::Tail.into(), Part::Head.into(), LinkId::Member(member)];
        let mut links = ids.map(|id| {
            let peer = self.links.get(&id).filter(|peer| peer.member() == Some(member));
            peer.map(|peer| peer.link).filter(|link| link.has_direct_stream)
        });
        links.sort_by_key(|link| link.is_none_or(|link| link.path != LinkPath::Direct));
        links.into_iter().flatten()
    }

    /// Returns the links that are to carry a message ahead of the chain, and adds their members to
    /// `served`. Neighbours count as served if the chain is about to bring them the message.
    pub(crate) fn choose_shortcuts(
        &mut self,
        served: &mut Vec<MemberId>,
        is_on_chain: bool,
        now: LocalTime,
    ) -> Vec<LinkId> {
        let known = std::mem::take(served);
        let mut chosen = Vec::new();
        for (id, peer) in &mut self.links {
            let is_neighbour = matches!(id, LinkId::Neighbour(_));
            let Some(member) = peer.member().filter(|_| is_neighbour || peer.link.is_shortcut)
            else {
                continue;
            };
            if known.contains(&member) || served.contains(&member) {
                continue;
            }
            if is_neighbour && is_on_chain {
                served.push(member);
            } else if peer.takes_early(now) {
                served.push(member);
                chosen.push(*id);
            }
        }
        served.extend(known);
        chosen
    }

    pub(crate) fn has_shortcuts(&self) -> bool {
        self.iter().any(|peer| peer.link.is_shortcut)
    }

    pub(crate) fn take_paths(&mut self) -> Option<BTreeMap<MemberId, MemberPath>> {
        if !self.has_new_paths {
            return None;
        }
        self.has_new_paths = false;
        let paths = self.iter().filter_map(PeerState::member).filter_map(|member| {
            let is_direct = self.links_to(member).next()?.path == LinkPath::Direct;
            Some((member, if is_direct { MemberPath::Direct } else { MemberPath::Relayed }))
        });
        Some(paths.collect())
    }
}
