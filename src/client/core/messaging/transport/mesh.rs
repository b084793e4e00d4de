//! The mesh of a small room, in which a sender *fans out* each small broadcast: it sends one copy
//! straight to every member, and no member forwards it. A sender whose uplink cannot carry so many
//! copies serves members at even distances along the chain, which takes the broadcast to the rest.
//!
//! A node that takes part tells all its peers who its two neighbours are. From these reports a
//! sender learns which members exist, without asking the service, and so which members its own
//! links do not reach. It opens links to those members, and leaves them to the chain meanwhile.
//!
//! # Invariants
//!
//! A peer is sent the mesh's frames only while it reports its neighbours. A report that is stale
//! or false cannot lose a reliable message, because the chain still brings each entry to every
//! member that does not say that it has the entry.

use std::time::Duration;

use super::{
    super::{
        clock::{LinkClock, LocalTime},
        timing::{REPAIR_TIME, TRANSIT_TIME},
        trust::BatchProof,
    },
    BroadcastCopy, MessageTransport, copy_of,
};
use crate::{
    base::ids::{MemberId, Part, PartExt as _, Sides},
    client::{
        core::channel::{FrameLinks, LinkId},
        event::LinkPath,
    },
    wire::{
        delivery::{EntryFrame, MessageLogId},
        mesh::{FanOutFrame, NeighbourReport, ReportedNeighbour, SMALL_ROOM_MAX},
    },
};

/// This node's own part in the mesh.
#[derive(Debug, Default)]
pub(crate) struct MeshState {
    /// Whether the service has last said that the room is small.
    is_small_room: bool,
    broadcast_at: Option<LocalTime>,
    /// Whether the node must request, or keep in use, a link to every member.
    are_links_due: bool,
    /// Since when the chain's length has contradicted the service's count, and when to ask again.
    doubt: Option<[LocalTime; 2]>,
}

/// A member that takes part in the mesh, and has a link to this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MeshPeer {
    pub(crate) link: LinkId,
    member: MemberId,
    log: MessageLogId,
    neighbours: Sides<ReportedNeighbour>,
    is_served: bool,
}

/// A run of unserved members, which get a broadcast along the chain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChainRun {
    pub(crate) part: Part,
    /// The link to the served member before the run, or `None` if the run begins at this node.
    pub(crate) start: Option<LinkId>,
    /// How many members follow the run's first member.
    pub(crate) hops: u16,
}

/// The paths of one broadcast in a small room.
#[derive(Debug, Default)]
pub(crate) struct FanOutPlan {
    /// The peers along the chain's tail side, then along its head side, and then all others.
    peers: Vec<MeshPeer>,
    /// For each side, how many of `peers` follow each other there, and whether the chain ends then.
    sides: Sides<(usize, bool)>,
    /// The known members that are not among `peers`.
    strangers: Vec<MemberId>,
}

impl FanOutPlan {
    pub(crate) fn served(&self) -> impl Iterator<Item = &MeshPeer> {
        self.peers.iter().filter(|peer| peer.is_served)
    }

    /// Returns the members whose path this plan decides, and that no tree needs to reach.
    pub(crate) fn members(&self) -> Vec<MemberId> {
        self.peers.iter().map(|peer| peer.member).collect()
    }

    pub(crate) fn has_strangers(&self) -> bool {
        !self.strangers.is_empty()
    }

    /// Orders the peers by following their reports outwards from this node's `own` neighbours.
    fn sort(&mut self, own: Sides<ReportedNeighbour>) {
        let mut sorted = 0;
        for part in Part::BOTH {
            let (first, mut next) = (sorted, own[part]);
            while let ReportedNeighbour::Process(_, log) = next
                && let Some(at) = self.peers[sorted..].iter().position(|peer| peer.log == log)
            {
                self.peers.swap(sorted, sorted + at);
                next = self.peers[sorted].neighbours[part];
                sorted += 1;
            }
            self.sides[part] = (sorted - first, next == ReportedNeighbour::Nobody);
        }
    }

    /// Leaves about `copies` of the peers served, at even distances. The neighbours stay served,
    /// because the chain would carry a copy to them anyway.
    fn thin_out(&mut self, copies: usize) {
        let (count, tail) = (self.peers.len(), self.sides[Part::Tail].0);
        for (at, peer) in self.peers.iter_mut().enumerate() {
            let distance = at.checked_sub(tail).unwrap_or(at);
            peer.is_served &= distance * copies % count < copies.max(usize::from(distance == 0));
        }
    }

    /// Returns the runs of unserved members. A side's last run has no limit, because it may have
    /// members that this node does not know yet.
    pub(crate) fn runs(&self) -> Vec<ChainRun> {
        let mut runs = Vec::new();
        let mut peers = self.peers.iter();
        for part in Part::BOTH {
            let (count, is_whole) = self.sides[part];
            let (mut start, mut length) = (None, 0_u16);
            for peer in peers.by_ref().take(count) {
                if peer.is_served {
                    runs.extend(length.checked_sub(1).map(|hops| ChainRun { part, start, hops }));
                    (start, length) = (Some(peer.link), 0);
                } else {
                    length += 1;
                }
            }
            if length > 0 || !is_whole {
                runs.push(ChainRun { part, start, hops: u16::MAX });
            }
        }
        runs
    }
}

impl MessageTransport {
    pub(super) fn is_small_room(&self) -> bool {
        self.mesh.is_small_room
    }

    /// Returns the report that this node's peers should have.
    pub(crate) fn own_report(&self) -> NeighbourReport {
        let neighbour = |part: Part| match self.peers.get(part.into()) {
            Some(peer) => {
                let certificate = peer.certificate.as_ref();
                let process = certificate.map(|it| ReportedNeighbour::Process(it.member, it.log));
                process.unwrap_or(ReportedNeighbour::Unidentified)
            }
            None => ReportedNeighbour::Nobody,
        };
        self.mesh.is_small_room.then(|| Sides(Part::BOTH.map(neighbour)))
    }

    pub(crate) fn handle_report(&mut self, id: LinkId, report: NeighbourReport) {
        let Some(peer) = self.peers.get_mut(id) else { return };
        peer.report = report;
        // Each new link may reveal a further member. The search goes on for a while after a
        // broadcast, so that a program that broadcasts rarely gets a complete mesh too.
        let now = self.now();
        self.mesh.are_links_due |= self.mesh.broadcast_at.is_some_and(|at| now < at + REPAIR_TIME);
    }

    /// Notes that the application has sent a broadcast, and so is likely to send more.
    pub(crate) fn note_broadcast(&mut self) {
        self.mesh.broadcast_at = Some(self.now());
        self.mesh.are_links_due = true;
    }

    /// Follows the size of the room, and requests the links that this node's broadcasts need.
    ///
    /// Links that exist are requested too. A link that is in use detects a failure within seconds,
    /// whereas an idle link would swallow unreliable broadcasts for over half a minute.
    pub(super) fn drive_mesh(&mut self, links: &mut impl FrameLinks) {
        let size = links.room_size();
        self.mesh.is_small_room = size.is_some_and(|size| size <= SMALL_ROOM_MAX);
        if size.is_some() && self.is_count_due() {
            links.refresh_room_size();
        }
        if !self.mesh.is_small_room || !std::mem::take(&mut self.mesh.are_links_due) {
            return;
        }
        let others = self.known_processes();
        if Some(others.len()) >= size {
            links.refresh_room_size();
        }
        if self.may_fan_out(others.len()) {
            for (_, member) in others {
                links.want(member);
            }
        }
    }

    /// Returns whether to ask the service for the room's size, because the chain's length says that
    /// the room has become small or large.
    ///
    /// The length alone cannot decide that, since a broken chain looks short. The service counts an
    /// absent member until it leaves, so the question is repeated, at growing intervals.
    fn is_count_due(&mut self) -> bool {
        let now = self.now();
        let is_small = self.count_chain().map(|length| length <= SMALL_ROOM_MAX);
        if is_small != Some(!self.mesh.is_small_room) {
            self.mesh.doubt = None;
            return false;
        }
        let [since, ask_at] = self.mesh.doubt.get_or_insert([now; 2]);
        let is_due = *ask_at <= now;
        if is_due {
            *ask_at = now + TRANSIT_TIME.max(Duration::from_millis(now.millis_since(*since) / 3));
        }
        is_due
    }

    /// Returns the neighbours of this node and of all its peers in the mesh.
    fn reported_neighbours(&self) -> impl Iterator<Item = ReportedNeighbour> {
        let reports = self.peers.iter().filter_map(|peer| peer.report).chain(self.own_report());
        reports.flat_map(|Sides(neighbours)| neighbours)
    }

    /// Returns the other processes that are linked to this node, or are named in a report.
    fn known_processes(&self) -> Vec<(MessageLogId, MemberId)> {
        let linked = self.peers.iter().flat_map(|peer| &peer.certificate);
        let linked = linked.map(|it| ReportedNeighbour::Process(it.member, it.log));
        let mut known = Vec::<(MessageLogId, MemberId)>::new();
        for process in linked.chain(self.reported_neighbours()) {
            // One process more than a small room has is enough to show that the room is large.
            if let ReportedNeighbour::Process(member, log) = process
                && Some(member) != self.logs.id()
                && known.len() < SMALL_ROOM_MAX
                && known.iter().all(|it| it.0 != log)
            {
                known.push((log, member));
            }
        }
        known
    }

    /// Returns whether this node fans out, given the number of other processes that it knows.
    ///
    /// That number guards against a room that has grown since the service last gave its size.
    fn may_fan_out(&self, others: usize) -> bool {
        self.mesh.is_small_room && others < SMALL_ROOM_MAX
    }

    /// Chooses the members that get the last offered broadcast straight from this node. Returns
    /// `None` if the room has no mesh.
    pub(crate) fn plan_fan_out(&mut self, copy: BroadcastCopy) -> Option<FanOutPlan> {
        let own = self.own_report()?;
        let mut others = self.known_processes();
        if !self.may_fan_out(others.len()) {
            return None;
        }
        let now = self.now();
        let mut plan = FanOutPlan::default();
        // A neighbour may have a member link too. The first direct link to a process is used.
        for is_direct in [true, false] {
            for peer in self.peers.iter_mut() {
                if (peer.link.path == LinkPath::Direct) == is_direct
                    && let Some(neighbours) = peer.report
                    && let Some(log) = peer.certificate.as_ref().map(|it| it.log)
                    && let Some(at) = others.iter().position(|it| it.0 == log)
                {
                    let (link, member) = (peer.link.id, others.swap_remove(at).1);
                    let is_served = peer.takes(copy, now);
                    plan.peers.push(MeshPeer { link, member, log, neighbours, is_served });
                }
            }
        }
        plan.strangers = others.into_iter().map(|(_, member)| member).collect();
        plan.sort(own);
        plan.thin_out(self.uplink.allow(plan.peers.len()));
        Some(plan)
    }

    /// Fans out a batch of this node's log, if it suits that. Returns the members that no tree
    /// needs to reach.
    pub(super) fn fan_out(&mut self, entries: &[EntryFrame], proof: &BatchProof) -> Vec<MemberId> {
        let longest = entries.iter().map(copy_of).max_by_key(|copy| copy.length);
        let Some(plan) = longest.and_then(|copy| self.plan_fan_out(copy)) else {
            return Vec::new();
        };
        // Without room for a single copy, the stream is a transfer, which the chain carries best.
        if self.uplink.allow(1) == 0 {
            return plan.members();
        }
        let uptime = self.now().millis_since(LocalTime::START);
        let frame = FanOutFrame::pack(proof.signer.member, uptime, &proof.batch, entries);
        let Some(mut frame) = frame else { return Vec::new() };
        let unserved = plan.peers.iter().filter(|peer| !peer.is_served).map(|peer| peer.member);
        frame.unserved = unserved.chain(plan.strangers.iter().copied()).collect();
        let mut bytes = Vec::new();
        frame.encode(&mut bytes);
        for served in plan.served() {
            if let Some(peer) = self.peers.get_mut(served.link) {
                peer.queue_fan_out(&bytes);
            }
        }
        let sides = self.served_sides(&frame.unserved);
        self.logs.note_served(proof.batch.log, proof.batch.span.clone(), sides);
        plan.members()
    }

    /// Returns for each side whether the neighbour there gets a batch straight from its sender.
    fn served_sides(&self, unserved: &[MemberId]) -> Sides<bool> {
        Sides(Part::BOTH.map(|part| {
            let peer = self.peers.get(part.into()).filter(|peer| peer.report.is_some());
            peer.and_then(|peer| peer.member()).is_some_and(|member| !unserved.contains(&member))
        }))
    }

    /// Takes a batch that a link's peer has fanned out. A batch that is ignored here is not lost,
    /// because a neighbour sends it when this node fails to report it.
    pub(super) fn handle_fan_out(&mut self, id: LinkId, frame: &FanOutFrame) {
        let now = self.now();
        let Some(peer) = self.peers.get_mut(id) else { return };
        // The ids differ for a moment if the service has just given the peer a new id.
        let signer = peer.certificate.clone().filter(|it| it.member == frame.sender);
        let Some(signer) = signer else { return };
        let written_at = LinkClock::read(&mut peer.clock, frame.uptime, now);
        let (batch, entries) = frame.unpack(signer.log);
        // The link proves who sent the batch, so its signature is not verified here. It is kept for
        // any member that later gets the entries from this node, and that member verifies it.
        let proof = self.keyring.prove(signer, batch, true);
        if !self.takes_early(id, &proof) {
            return;
        }
        let sides = self.served_sides(&frame.unserved);
        for mut entry in entries {
            entry.age = self.logs.age_of(written_at.minus_millis(entry.age));
            self.logs.handle_early(&entry, &proof, Some(sides));
        }
    }

    /// Returns whether a log's sender is a peer in the mesh. Such a sender has chosen a path to
    /// every member, so a tree would only add duplicates of the chain's copy.
    pub(crate) fn is_mesh_peer(&self, log: MessageLogId) -> bool {
        let mut peers = self.peers.iter().filter(|peer| peer.report.is_some());
        self.mesh.is_small_room
            && peers.any(|peer| peer.certificate.as_ref().is_some_and(|it| it.log == log))
    }
}
