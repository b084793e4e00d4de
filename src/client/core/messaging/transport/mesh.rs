//! The mesh of a small room, in which a sender *fans out* each small broadcast: it sends one copy
//! straight to every member, and no member forwards it. `proto-docs/protocol/mesh.md` has the
//! design.
//!
//! A node that takes part tells all its peers who its two neighbours are. From these reports a
//! sender learns which members exist, without asking the service, and so which members its own
//! links do not reach. It opens links to those members, and leaves them to the chain meanwhile.
//!
//! # Invariants
//!
//! A peer is sent the mesh's frames only while it reports its neighbours, so an older node never
//! gets them. A report that is stale or false cannot lose a reliable message, because the chain
//! still brings each entry to every member that does not say that it has the entry.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    super::{
        clock::{LinkClock, LocalTime},
        logs::SideMode,
        timing::REPAIR_TIME,
        trust::BatchProof,
    },
    MessageTransport,
};
use crate::{
    base::ids::{MemberId, Part, PartExt as _, Sides},
    client::{
        core::channel::{FrameLinks, LinkId},
        event::LinkPath,
    },
    wire::{
        mesh::{FanOutFrame, NeighbourReport, ReportedNeighbour, SMALL_ROOM_MAX},
        multicast::{EntryFrame, MessageLogId},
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
}

/// A peer to which a broadcast is fanned out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServedPeer {
    pub(crate) link: LinkId,
    pub(crate) member: MemberId,
    neighbours: Sides<ReportedNeighbour>,
}

/// Where a broadcast must enter the chain, in order to reach the unserved members on one side.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ChainStart {
    /// At the sender, because its own neighbour is unserved.
    Here,
    /// At the peer of this link, which is the last of an unbroken run of served members.
    At(LinkId),
}

/// The members that get one broadcast straight from this node.
#[derive(Debug, Default)]
pub(crate) struct FanOutPlan {
    served: BTreeMap<MessageLogId, ServedPeer>,
    unserved: Vec<MemberId>,
    /// This node's neighbours, or `None` if it does not fan out.
    own: NeighbourReport,
}

impl FanOutPlan {
    pub(crate) fn served(&self) -> impl Iterator<Item = &ServedPeer> {
        self.served.values()
    }

    /// Follows the reports along one side of the chain. Returns `None` if all members there are
    /// served.
    pub(crate) fn chain_start(&self, part: Part) -> Option<ChainStart> {
        let mut start = ChainStart::Here;
        let Some(mut neighbours) = self.own else { return Some(start) };
        // The walk is bounded, because stale reports can describe a ring.
        for _ in 0..SMALL_ROOM_MAX {
            let next = match neighbours[part] {
                ReportedNeighbour::Nobody => return None,
                ReportedNeighbour::Process(_, log) => self.served.get(&log),
                ReportedNeighbour::Legacy | ReportedNeighbour::Unidentified => None,
            };
            let Some(next) = next else { break };
            start = ChainStart::At(next.link);
            neighbours = next.neighbours;
        }
        Some(start)
    }

    /// Returns whether any known member is left to the chain or to the shortcuts.
    pub(crate) fn is_partial(&self) -> bool {
        !self.unserved.is_empty() || Part::BOTH.iter().any(|it| self.chain_start(*it).is_some())
    }
}

impl MessageTransport {
    /// Returns the report that this node's peers should have.
    pub(crate) fn own_report(&self) -> NeighbourReport {
        let neighbour = |part: Part| match (self.peers.get(part.into()), self.logs.mode(part)) {
            (Some(peer), _) => {
                let certificate = peer.certificate.as_ref();
                let process = certificate.map(|it| ReportedNeighbour::Process(it.member, it.log));
                process.unwrap_or(ReportedNeighbour::Unidentified)
            }
            (None, SideMode::Bridged(_)) => ReportedNeighbour::Legacy,
            (None, _) => ReportedNeighbour::Nobody,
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
    pub(crate) fn drive_mesh(&mut self, links: &mut impl FrameLinks) {
        let size = links.room_size();
        self.mesh.is_small_room = size.is_some_and(|size| size <= SMALL_ROOM_MAX);
        if !self.mesh.is_small_room || !std::mem::take(&mut self.mesh.are_links_due) {
            return;
        }
        let others = self.known_processes();
        if Some(others.len()) >= size {
            links.refresh_room_size();
        }
        if self.may_fan_out(others.len()) {
            for member in others.into_values() {
                links.want(member);
            }
        }
    }

    /// Returns the neighbours of this node and of all its peers in the mesh.
    fn reported_neighbours(&self) -> impl Iterator<Item = ReportedNeighbour> {
        let reports = self.peers.iter().filter_map(|peer| peer.report).chain(self.own_report());
        reports.flat_map(|Sides(neighbours)| neighbours)
    }

    /// Returns the other processes that are linked to this node, or are named in a report.
    fn known_processes(&self) -> BTreeMap<MessageLogId, MemberId> {
        let linked = self.peers.iter().flat_map(|peer| &peer.certificate);
        let mut known = BTreeMap::from_iter(linked.map(|it| (it.log, it.member)));
        for neighbour in self.reported_neighbours() {
            if let ReportedNeighbour::Process(member, log) = neighbour
                && Some(member) != self.logs.id()
            {
                known.insert(log, member);
            }
        }
        known
    }

    /// Returns whether this node fans out, given the number of other processes that it knows.
    ///
    /// That number guards against a room that has grown since the service last gave its size. A
    /// room with a legacy node has no mesh: that node relies on getting each broadcast from the
    /// sender's side only, and passes it on hop by hop.
    fn may_fan_out(&self, others: usize) -> bool {
        self.mesh.is_small_room
            && others < SMALL_ROOM_MAX
            && self.reported_neighbours().all(|it| it != ReportedNeighbour::Legacy)
    }

    /// Chooses a link to each peer of the mesh that can take another broadcast now.
    pub(crate) fn plan_fan_out(&mut self) -> FanOutPlan {
        if !self.mesh.is_small_room {
            return FanOutPlan::default();
        }
        let mut others = self.known_processes();
        if !self.may_fan_out(others.len()) {
            return FanOutPlan::default();
        }
        let now = self.now();
        // A neighbour may have a member link too. The first direct link to a process is used.
        let mut peers = Vec::from_iter(self.peers.iter_mut());
        peers.sort_by_key(|peer| peer.link.path != LinkPath::Direct);
        let mut served = BTreeMap::new();
        for peer in peers {
            if let Some(neighbours) = peer.report
                && let Some(log) = peer.certificate.as_ref().map(|it| it.log)
                && peer.has_early_budget(now)
                && let Some(member) = others.remove(&log)
            {
                served.insert(log, ServedPeer { link: peer.link.id, member, neighbours });
            }
        }
        FanOutPlan { served, unserved: others.into_values().collect(), own: self.own_report() }
    }

    /// Fans out a batch of this node's log, if it suits that. Returns the members that were served.
    pub(super) fn fan_out(&mut self, entries: &[EntryFrame], proof: &BatchProof) -> Vec<MemberId> {
        let uptime = self.now().millis_since(LocalTime::START);
        let plan = self.plan_fan_out();
        if plan.served.is_empty() {
            return Vec::new();
        }
        let frame = FanOutFrame::pack(proof.signer.member, uptime, &proof.batch, entries);
        let Some(mut frame) = frame else { return Vec::new() };
        frame.unserved.clone_from(&plan.unserved);
        let mut bytes = Vec::new();
        frame.encode(&mut bytes);
        for served in plan.served() {
            if let Some(peer) = self.peers.get_mut(served.link) {
                peer.queue_early(&bytes);
            }
        }
        let sides = self.served_sides(&plan.unserved);
        self.logs.note_fanned_out(proof.batch.log, proof.batch.span.clone(), sides);
        plan.served().map(|peer| peer.member).collect()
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
        if peer.may_misdate(self.logs.resumed_at(), now) || !self.keyring.is_fresh(batch.time) {
            return;
        }
        // The link proves who sent the batch, so its signature is not verified here. It is kept for
        // any member that later gets the entries from this node, and that member verifies it.
        let proof = Arc::new(BatchProof { signer, batch });
        let sides = self.served_sides(&frame.unserved);
        for mut entry in entries {
            entry.age = self.logs.age_of(written_at.minus_millis(entry.age));
            self.logs.handle_early(&entry, &proof, Some(sides));
        }
    }

    /// Returns whether a log's sender is a peer in the mesh. Such a sender has served every member
    /// that it could, so flooding the chain's copy of its message would only add duplicates.
    pub(crate) fn is_mesh_peer(&self, log: MessageLogId) -> bool {
        let mut peers = self.peers.iter().filter(|peer| peer.report.is_some());
        self.mesh.is_small_room
            && peers.any(|peer| peer.certificate.as_ref().is_some_and(|it| it.log == log))
    }
}
