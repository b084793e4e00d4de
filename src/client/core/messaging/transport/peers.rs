//! Messaging's state for each link: who the peer is, its clock, and the link's rate limits.
//!
//! # Invariants
//!
//! The state belongs to one connection, and starts afresh when a link is replaced. A link is
//! attributed to a member only if the peer has presented a valid certificate for the key that the
//! QUIC handshake proved. Entry frames are sent in the order in which they were encoded, because
//! each relies on the signature and the clock frame before it.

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
        core::{
            bound::TableBound,
            channel::{FrameChannel, LinkId, OpenLink, OutStream},
        },
        event::{LinkPath, MemberPath},
    },
    wire::{
        certificate::MemberCertificate,
        delivery::{EntryFrame, MessageLogId},
        direct::{ControlStreamFrame, DirectAck, MessageNumber, MessageOrder},
        entry_stream::EntryStreamFrame,
        mesh::{FanOutFrame, NeighbourReport},
        tree::TreeFrame,
    },
};

/// The rate limit for reading frames that need verification from a member link, in frames per
/// second.
const READ_FRAMES: u64 = 2048;

/// The rate limit for writing such frames. It stays clear of the peer's limit, at which they would
/// wait.
const WRITE_FRAMES: u64 = READ_FRAMES * 3 / 4;

/// A link takes no further early entry while this many bytes of them wait for room in its stream.
const EARLY_BYTES_MAX: usize = 64 * 1024;

/// The same for the frames about trees.
const TREE_BYTES_MAX: usize = 16 * 1024;

/// The most senders for which a link remembers when their certificate was last sent in a datagram.
const INTRODUCED_MAX: TableBound = TableBound::new(1024, 3);

/// A token bucket that refills at `RATE` tokens per second, and holds two seconds' worth.
#[derive(Debug, Default)]
struct RateBudget<const RATE: u64> {
    /// How much of the bucket was used up at `updated_at`, in thousandths of a token.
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

/// The facts about a broadcast that decide which links can take a copy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BroadcastCopy {
    /// The bytes of the payload.
    pub(crate) length: usize,
    pub(crate) is_reliable: bool,
}

/// The addressed message that is being read from a link, or that waits there to be delivered.
#[derive(Debug, Default)]
pub(crate) struct InboundMessage {
    pub(crate) order: MessageOrder,
    pub(crate) length: usize,
    pub(crate) is_call: bool,
    pub(crate) received: usize,
    /// The payload so far. `None` if the message is being discarded, because it is too long for the
    /// application or its sender has stalled.
    pub(crate) bytes: Option<Vec<u8>>,
    /// Whether the message may be read further. A large message must first get buffer space.
    pub(crate) has_turn: bool,
    pub(crate) begun_at: LocalTime,
    /// When a piece of the message last arrived, or the message last waited for buffer space.
    pub(crate) active_at: LocalTime,
}

/// The receiving state of a link's direct stream, which carries the addressed messages.
#[derive(Debug, Default)]
pub(crate) struct InboundStream {
    pub(crate) message: Option<InboundMessage>,
    /// The number to acknowledge: the link's messages below it have been delivered or given up.
    pub(crate) next: MessageNumber,
    pub(crate) acked_at: LocalTime,
}

/// Messaging's state for one link, to a neighbour or to any other member.
#[derive(Debug)]
pub(crate) struct PeerState {
    pub(crate) link: OpenLink,
    pub(super) opened_at: LocalTime,
    /// The certificate that the peer has presented. It is kept even if it cannot be verified,
    /// because this node may learn the issuer's key later.
    presented: Option<MemberCertificate>,
    has_begun: bool,
    /// The peer's certificate, once it has been verified.
    pub(crate) certificate: Option<Arc<MemberCertificate>>,
    /// Whether the peer reads the messages of calls. It says so before its certificate.
    pub(crate) takes_calls: bool,
    /// The certificate that this node has last sent to the peer.
    own: Option<Arc<MemberCertificate>>,
    /// The peer's neighbours, while it takes part in the mesh.
    pub(crate) report: NeighbourReport,
    /// The report that this node has last sent to the peer.
    sent_report: NeighbourReport,
    /// The number of nodes beyond a neighbour, once it has reported that.
    pub(super) beyond: Option<u8>,
    sent_beyond: Option<TreeFrame>,
    /// Encoded frames about trees that wait for the control stream.
    tree_frames: Vec<u8>,
    pub(crate) reader: ProofReader,
    writer: ProofWriter,
    /// The estimate of the peer's clock. `None` until it sends a reading.
    pub(crate) clock: Option<LinkClock>,
    /// When the peer wrote the entries that are now being read. Their ages count from this time.
    pub(crate) written_at: Option<LocalTime>,
    /// The time in the last clock frame that this node wrote to the entry stream. Entries written
    /// in the same millisecond share that frame.
    told_at: Option<LocalTime>,
    /// Encoded early entries that wait for room on the entry stream. They are sent before any other
    /// entry, because `writer` assumes that the peer gets their signatures first.
    early: Vec<u8>,
    /// Whether the entry stream was full when entries were last written.
    pub(super) has_backlog: bool,
    pub(crate) inbound: InboundStream,
    /// `Some` while an acknowledgement of addressed messages is pending. It holds the number of
    /// messages that were lost since the previous acknowledgement.
    ack: Option<u64>,
    send_budget: RateBudget<WRITE_FRAMES>,
    read_budget: RateBudget<READ_FRAMES>,
    /// For each sender's log, when its certificate was first and last attached to an unreliable
    /// broadcast on this link.
    introduced: BTreeMap<MessageLogId, (LocalTime, LocalTime)>,
}

impl PeerState {
    fn new(link: OpenLink, now: LocalTime) -> Self {
        Self {
            link,
            opened_at: now,
            beyond: None,
            sent_beyond: None,
            tree_frames: Vec::new(),
            has_backlog: false,
            presented: None,
            has_begun: false,
            certificate: None,
            takes_calls: false,
            own: None,
            report: None,
            sent_report: None,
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

    /// Establishes which member the peer is. The QUIC handshake has proved that the peer owns the
    /// link's key, so a valid certificate for that same key identifies it.
    fn identify(&mut self, keyring: &mut Keyring) {
        let presented = self.presented.clone().filter(|it| it.keys.signing == self.link.key);
        self.certificate = presented.and_then(|certificate| keyring.accept(certificate));
    }

    /// Returns whether the peer's certificate has arrived, valid or not.
    pub(crate) fn has_presented(&self) -> bool {
        self.presented.is_some()
    }

    /// Notes a frame of the control stream, and returns whether it is the first.
    pub(crate) fn begin(&mut self) -> bool {
        !std::mem::replace(&mut self.has_begun, true)
    }

    /// Returns whether another frame may be read from the link. Any member can open a member link,
    /// so those are rate-limited to bound the CPU time spent on verification. A neighbour's frames
    /// wait only for the start of its control stream, whose certificate shows which are its own.
    pub(crate) fn may_be_read(&mut self, now: LocalTime) -> bool {
        match self.link.id {
            LinkId::Neighbour(_) => self.has_begun,
            LinkId::Member(_) => self.read_budget.has_room(now),
        }
    }

    pub(crate) fn count_read(&mut self) {
        self.read_budget.spend(matches!(self.link.id, LinkId::Member(_)).into());
    }

    /// Returns whether the link can take a copy of a broadcast ahead of the chain.
    pub(super) fn takes(&mut self, copy: BroadcastCopy, now: LocalTime) -> bool {
        (!copy.is_reliable || self.early.len() < EARLY_BYTES_MAX) && self.send_budget.has_room(now)
    }

    /// Counts frames that the peer will count against its limit for reading.
    pub(crate) fn count_written(&mut self, frames: usize) {
        self.send_budget.spend(if matches!(self.link.id, LinkId::Member(_)) { frames } else { 0 });
    }

    /// Returns whether the link is of a kind that trees are made of.
    pub(super) fn is_tree_link(&self) -> bool {
        matches!(self.link.id, LinkId::Neighbour(_)) || self.link.is_shortcut
    }

    /// Queues a frame about trees, and returns whether it has. GRAFT is never refused, and needs no
    /// limit because each follows a PRUNE.
    pub(super) fn queue_tree_frame(&mut self, frame: TreeFrame) -> bool {
        let has_room =
            self.tree_frames.len() < TREE_BYTES_MAX || matches!(frame, TreeFrame::Graft(_));
        if has_room {
            frame.encode(&mut self.tree_frames);
        }
        has_room
    }

    /// Queues a BEYOND frame if the count has changed. If `may_wait`, only the first is queued.
    pub(super) fn report_beyond(&mut self, count: Option<u8>, may_wait: bool) {
        let frame = TreeFrame::Beyond(count);
        let is_due = self.sent_beyond.is_none_or(|sent| sent != frame && !may_wait);
        if is_due && self.certificate.is_some() && self.tree_frames.len() < TREE_BYTES_MAX {
            frame.encode(&mut self.tree_frames);
            self.sent_beyond = Some(frame);
        }
    }

    /// Returns whether a sender's next unreliable broadcast on this link must carry its
    /// certificate, and records it if so. All broadcasts of the first second do, because any of
    /// them may be lost. After that, one broadcast a second does.
    pub(crate) fn take_certificate_turn(&mut self, log: MessageLogId, now: LocalTime) -> bool {
        if self.introduced.len() >= INTRODUCED_MAX.get() {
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

    /// Sends the frames that are pending in this link's own state: this node's clock and
    /// certificate, the frames about trees, and the acknowledgement of addressed messages.
    pub(crate) fn send_own_frames(
        &mut self,
        channel: &mut dyn FrameChannel,
        own: Option<&Arc<MemberCertificate>>,
        takes_calls: bool,
        now: LocalTime,
    ) {
        let is_presented = self.own.as_ref() == own || own.is_none();
        if !is_presented || self.ack.is_some() || !self.tree_frames.is_empty() {
            channel.send(OutStream::Control, &mut |out| {
                if let Some(own) = own.filter(|own| self.own.as_ref() != Some(own)) {
                    ControlStreamFrame::Clock(now.millis_since(LocalTime::START)).encode(out);
                    if takes_calls {
                        ControlStreamFrame::Calls.encode(out);
                    }
                    ControlStreamFrame::Hello((**own).clone()).encode(out);
                    self.own = Some(Arc::clone(own));
                }
                out.append(&mut self.tree_frames);
                let Some(lost) = self.ack.take() else { return false };
                ControlStreamFrame::Ack(DirectAck { next: self.inbound.next, lost }).encode(out);
                true
            });
        }
    }

    /// Sends this node's neighbours to the peer, if they have changed. The first report invites the
    /// peer to fan out, so it waits until this node can attribute the peer's entries.
    pub(crate) fn send_report(&mut self, channel: &mut dyn FrameChannel, report: NeighbourReport) {
        if report != self.sent_report && (self.certificate.is_some() || self.sent_report.is_some())
        {
            channel.send(OutStream::Control, &mut |out| {
                ControlStreamFrame::Neighbours(report).encode(out);
                self.sent_report = report;
                false
            });
        }
    }

    /// Writes the buffered early entries, and then the entries that `next` returns, as far as the
    /// stream has room.
    pub(crate) fn send_entries(
        &mut self,
        channel: &mut dyn FrameChannel,
        now: LocalTime,
        next: &mut dyn FnMut() -> Option<ProvenEntry>,
    ) {
        self.has_backlog = matches!(self.link.id, LinkId::Neighbour(_)) || !self.early.is_empty();
        if !self.has_backlog {
            return;
        }
        channel.send(OutStream::Entries, &mut |out| {
            if !self.early.is_empty() {
                out.append(&mut self.early);
            } else if let Some((frame, proof)) = next() {
                self.write_entry(frame, proof.as_ref(), None, now, out);
            } else {
                self.has_backlog = false;
            }
            self.has_backlog
        });
    }

    /// Queues an entry that bypasses the chain, with the members that have been sent it too.
    pub(super) fn write_early(
        &mut self,
        frame: EntryFrame,
        proof: &Arc<BatchProof>,
        served: Vec<MemberId>,
        now: LocalTime,
    ) {
        let mut out = std::mem::take(&mut self.early);
        let frames = self.write_entry(frame, Some(proof), Some(served), now, &mut out);
        self.count_written(frames);
        self.early = out;
    }

    /// Queues an encoded FAN-OUT frame.
    pub(super) fn queue_fan_out(&mut self, frame: &[u8]) {
        self.count_written(1);
        self.early.extend_from_slice(frame);
    }

    /// Appends an entry to `out`, with any certificate, signature and clock frame that it needs. It
    /// is an early entry if `served` is set. Returns about how many frames that has taken.
    fn write_entry(
        &mut self,
        frame: EntryFrame,
        proof: Option<&Arc<BatchProof>>,
        served: Option<Vec<MemberId>>,
        now: LocalTime,
        out: &mut Vec<u8>,
    ) -> usize {
        let has_payload = frame.chunk.as_ref().is_some_and(|chunk| !chunk.is_received);
        if let Some(proof) = proof.filter(|_| has_payload) {
            let uptime = now.millis_since(LocalTime::START);
            let entries = std::slice::from_ref(&frame);
            if !frame.is_fetched
                && served.as_ref().is_none_or(Vec::is_empty)
                && let Some(short) =
                    FanOutFrame::pack(proof.signer.member, uptime, &proof.batch, entries)
            {
                self.writer.write_certificate(proof, out);
                self.told_at = Some(now);
                let is_early = served.is_some();
                EntryStreamFrame::Short { log: frame.log, is_early, frame: short }.encode(out);
                return 1;
            }
            self.writer.write(proof, out);
        }
        self.tell_time(now, out);
        match served {
            Some(served) => EntryStreamFrame::Early(frame, served).encode(out),
            None => frame.encode(out),
        }
        3
    }

    fn tell_time(&mut self, now: LocalTime, out: &mut Vec<u8>) {
        if self.told_at != Some(now) {
            self.told_at = Some(now);
            EntryStreamFrame::Clock(now.millis_since(LocalTime::START)).encode(out);
        }
    }
}

/// All links that are up.
#[derive(Debug, Default)]
pub(crate) struct PeerStates {
    links: BTreeMap<LinkId, PeerState>,
    has_new_paths: bool,
}

impl PeerStates {
    /// Creates and drops state to match the links that are open, and returns whether any changed.
    pub(crate) fn update(
        &mut self,
        open: Vec<OpenLink>,
        logs: &mut ChainLogs,
        keyring: &mut Keyring,
    ) -> bool {
        if self.links.values().map(|peer| &peer.link).eq(&open) {
            return false;
        }
        // The linked members were present until now. If one is leaving, the application cannot know
        // that yet, so messages to it in the next moments fail as expected errors.
        self.iter()
            .flat_map(|peer| &peer.certificate)
            .for_each(|it| logs.note_member(it, ALONE_LINGER));
        // The messages of a link that has ended are sealed for the chain, so the keyring needs that
        // certificate, even if newcomers have pushed it out.
        let ended = self.iter().filter(|peer| open.iter().all(|it| it.serial != peer.link.serial));
        for certificate in ended.flat_map(|peer| &peer.certificate) {
            keyring.accept((**certificate).clone());
        }
        let mut old = std::mem::take(&mut self.links);
        for link in open {
            let known = old.remove(&link.id).filter(|peer| peer.link.serial == link.serial);
            let peer = known.unwrap_or_else(|| PeerState::new(link, logs.now()));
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
        // Repeated certificates are rate-limited, because each costs a signature verification. An
        // honest peer sends another certificate only when it has been given a new id.
        if peer.presented.is_none() || peer.read_budget.spent < 2000 * READ_FRAMES {
            peer.read_budget.spend(READ_FRAMES as usize / 8);
            peer.presented = Some(certificate);
            peer.identify(keyring);
            self.has_new_paths = true;
        }
    }

    /// Verifies all peers' certificates again, because this node may just have learnt the key of
    /// the service that issued them.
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

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut PeerState> {
        self.links.values_mut()
    }

    pub(crate) fn get(&self, id: LinkId) -> Option<&PeerState> {
        self.links.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: LinkId) -> Option<&mut PeerState> {
        self.links.get_mut(&id)
    }

    /// Returns the links that can carry addressed messages to a member whose identity is verified.
    /// Direct links come before relayed links.
    pub(crate) fn links_to(&self, member: MemberId) -> impl Iterator<Item = OpenLink> {
        let ids = [Part::Tail.into(), Part::Head.into(), LinkId::Member(member)];
        let mut links = ids.map(|id| {
            let peer = self.links.get(&id).filter(|peer| peer.member() == Some(member));
            peer.map(|peer| peer.link)
        });
        links.sort_by_key(|link| link.is_none_or(|link| link.path != LinkPath::Direct));
        links.into_iter().flatten()
    }

    pub(crate) fn takes_calls(&self, link: &OpenLink) -> bool {
        self.get(link.id).is_some_and(|peer| peer.takes_calls)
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
